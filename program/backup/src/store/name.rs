//! Decides whether the name of a store means a folder or a bucket, and refuses mistyped URLs.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::setting::oddity;

const FORMS: &str = "name a folder, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

/// The company whose protocol a bucket speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    S3,
    Google,
    Azure,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct BucketLocation {
    pub(super) service: Service,
    pub(super) bucket: String,
    /// The beginning of all object names: empty, or with a final slash.
    pub(super) prefix: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Location {
    Folder(String),
    Bucket(BucketLocation),
}

impl Location {
    pub(super) fn parse(name: &str) -> Result<Self> {
        match name.split_once("://") {
            Some((scheme, rest)) => parse_url(scheme, rest).map(Self::Bucket),
            None if name.is_empty() => Err(Failure::new(format!(
                "\"\" is no store: it is empty. What to do: {FORMS}"
            ))),
            None => Ok(Self::Folder(name.to_owned())),
        }
    }
}

/// Quotes a name for a message, unless it may contain a password or a token.
fn quoted(name: &str) -> String {
    if name.contains(['@', '?']) {
        "the name".to_owned()
    } else {
        format!("\"{name}\"")
    }
}

/// Returns the error for a bucket's URL whose prefix was probably not meant as one. A final slash says that it was.
pub(super) fn mistaken_prefix(name: &str) -> Option<Failure> {
    let mistake = match name.contains('?') {
        true => "a query, which would become a part of the prefix",
        false => oddity(name).filter(|_| !name.ends_with('/'))?,
    };
    Some(Failure::new(format!(
        "{} is no store: it has {mistake}. What to do: remove that. Variables such as AWS_REGION and AWS_ENDPOINT_URL hold \
         the store's settings",
        quoted(name)
    )))
}

fn parse_url(scheme: &str, rest: &str) -> Result<BucketLocation> {
    let name = quoted(&format!("{scheme}://{rest}"));
    let service = match scheme {
        "s3" => Service::S3,
        "gs" => Service::Google,
        "az" => Service::Azure,
        _ => return Err(Failure::new(format!("{name} is no store. What to do: {FORMS}"))),
    };
    // 0.2 has accepted a question mark in a prefix at S3.
    if service != Service::S3 && rest.contains('?') {
        return Err(Failure::new(format!(
            "the name of a store at {scheme}:// must not contain \"?\". What to do: remove the query, and give keys in \
             environment variables, such as AZURE_STORAGE_SAS_TOKEN or GOOGLE_APPLICATION_CREDENTIALS"
        )));
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let folders: Vec<&str> = prefix.split('/').filter(|folder| !folder.is_empty()).collect();
    let is_bucket = !bucket.is_empty() && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._~".contains(c));
    if !is_bucket || prefix.contains(char::is_control) || folders.iter().any(|folder| matches!(*folder, "." | "..")) {
        return Err(Failure::new(format!(
            "{name} does not have the form {scheme}://BUCKET/PREFIX"
        )));
    }
    Ok(BucketLocation {
        service,
        bucket: bucket.to_owned(),
        prefix: folders.iter().map(|folder| format!("{folder}/")).collect(),
    })
}
