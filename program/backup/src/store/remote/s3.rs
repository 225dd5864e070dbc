//! Configures the client for S3 and compatible services, from the `AWS_*` variables and the profile.

use std::sync::Arc;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::setting::with_home;
use object_store::ObjectStore;
use object_store::aws::{AmazonS3Builder, Checksum};

use super::aws_keys::{self, Finder};
use super::aws_profile::Profile;
use super::keys::Provider;
use super::network::{Network, endpoint};
use super::transport::{Transport, no_retries};
use super::variables::variable;

/// Returns two clients for a bucket. The second one sends a checksum with each upload.
pub(super) fn clients(bucket: &str) -> Result<(Arc<dyn ObjectStore>, Arc<dyn ObjectStore>)> {
    // A profile's region or endpoint belongs to its own keys, and must not send these backups elsewhere.
    let profile = match aws_keys::are_in_environment() {
        true => Profile::default(),
        false => Profile::selected()?,
    };
    let setting = |variables: &[&str], key| variable(variables).or_else(|| profile.get(key));
    let region = setting(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region").unwrap_or_else(|| "us-east-1".to_owned());
    if !region.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        return Err(Failure::new(format!("{region:?} is not the name of a region")));
    }
    let attempts = setting(&["AWS_MAX_ATTEMPTS"], "max_attempts").map(|text| text.parse().ok().filter(|n| *n > 0));
    let attempts = attempts.map(|n| n.ok_or_else(|| Failure::new("AWS_MAX_ATTEMPTS must be a number above 0")));
    let network = Network::new(setting(&["AWS_CA_BUNDLE"], "ca_bundle").as_deref().map(with_home))?;
    let url_of = |name, service| {
        variable(&[name, "AWS_ENDPOINT_URL"]).map_or_else(|| profile.endpoint(service), |url| Ok(Some(url)))
    };
    let finder = Finder {
        transport: Transport::new(network, attempts.transpose()?),
        region,
        token_service: url_of("AWS_ENDPOINT_URL_STS", "sts")?,
    };
    let service = url_of("AWS_ENDPOINT_URL_S3", "s3")?;
    let style = setting(&["AWS_S3_ADDRESSING_STYLE"], "s3.addressing_style");
    let url = bucket_url(bucket, &finder.region, service.as_deref(), style.as_deref())?;
    let builder = AmazonS3Builder::new()
        .with_credentials(Provider::new(finder.source(&profile)?))
        .with_bucket_name(bucket)
        .with_region(finder.region)
        // With this setting the crate uses the URL as it is, and does not append the bucket.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(url)
        // Several services lack the request that deletes many objects.
        .with_disable_bulk_delete(true)
        .with_http_connector(finder.transport)
        .with_retry(no_retries());
    let build = |builder: AmazonS3Builder| builder.build().map_err(|error| Failure::new(error.to_string()));
    let with_checksums = build(builder.clone().with_checksum_algorithm(Checksum::SHA256))?;
    Ok((Arc::new(build(builder)?), Arc::new(with_checksums)))
}

/// Returns the URL below which a bucket's objects are. By default only AWS itself gets the bucket as part of the host name.
fn bucket_url(bucket: &str, region: &str, service: Option<&str>, style: Option<&str>) -> Result<String> {
    let is_in_host = match style {
        // The wildcard in AWS's certificate covers no name with dots.
        None | Some("auto") => service.is_none() && !bucket.contains('.'),
        Some("virtual") => true,
        Some("path") => false,
        Some(_) => {
            return Err(Failure::new(
                "AWS_S3_ADDRESSING_STYLE or addressing_style must be auto, path or virtual",
            ));
        }
    };
    let service = match service {
        Some(url) => endpoint("AWS_ENDPOINT_URL", url)?,
        None => format!("https://s3.{region}.{}", aws_keys::domain(region)),
    };
    // An IP address has no subdomains.
    let url = match is_in_host && url::Url::parse(&service).is_ok_and(|url| url.domain().is_some()) {
        true => service.replacen("://", &format!("://{bucket}."), 1),
        false => format!("{service}/{bucket}"),
    };
    endpoint("the bucket's URL", &url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_aws_gets_the_bucket_in_the_host() {
        let url = |bucket, service| bucket_url(bucket, "r", service, None).ok();
        assert_eq!(url("b", None).as_deref(), Some("https://b.s3.r.amazonaws.com"));
        assert_eq!(url("b.c", None).as_deref(), Some("https://s3.r.amazonaws.com/b.c"));
        assert_eq!(
            url("b", Some("http://127.0.0.1:1/")).as_deref(),
            Some("http://127.0.0.1:1/b")
        );
        assert_eq!(url("b", Some("127.0.0.1:1")), None);
    }
}
