//! A store in a bucket of an S3-compatible service, configured by the usual `AWS_*` variables.

use std::io::{self, Read, Seek, Write};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, thread};

use roxmltree::{Document, Node};
use tempfile::SpooledTempFile;
use ureq::http::{self, Response, Uri};
use ureq::tls::{PemItem, RootCerts, TlsConfig};
use ureq::{Agent, Body};

use super::interface::{Listing, PARALLEL, Store, Upload};
use super::signature::{Credentials, Request, encode};
use crate::commands::backup::clock::Time;
use crate::failure::{Failure, Result};

/// Larger files are uploaded in parts of this size, or in `MOST_PARTS` larger ones.
const PART: u64 = 16 << 20;
const MOST_PARTS: u64 = 10_000;
/// Larger files wait for their upload in a temporary file.
const IN_MEMORY: usize = 1 << 20;
/// The pauses before the repetitions of a request that may succeed later.
const PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(700)];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Bucket {
    name: String,
    agent: Agent,
    credentials: Credentials,
    scheme: String,
    host: String,
    /// The URL's path up to the keys, without a final slash.
    base: String,
    /// Empty, or with a final slash.
    prefix: String,
}

fn variable(names: &[&str]) -> Option<String> {
    names
        .iter()
        .find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}

fn credentials(store: &str) -> Result<Credentials> {
    let (Some(key_id), Some(secret)) = (variable(&["AWS_ACCESS_KEY_ID"]), variable(&["AWS_SECRET_ACCESS_KEY"])) else {
        return Err(Failure::new(format!(
            "there are no keys for {store}. What to do: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles and the \
             roles of a metadata service are not used"
        )));
    };
    Ok(Credentials {
        key_id,
        secret,
        token: variable(&["AWS_SESSION_TOKEN"]),
        region: variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned()),
    })
}

fn authorities() -> Result<RootCerts> {
    let Some(path) = variable(&["AWS_CA_BUNDLE"]) else {
        return Ok(RootCerts::WebPki);
    };
    let pem = fs::read(&path).map_err(|error| Failure::new(format!("AWS_CA_BUNDLE: cannot read {path}: {error}")))?;
    let certificates = ureq::tls::parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    match certificates.collect::<Vec<_>>() {
        none if none.is_empty() => Err(Failure::new(format!("AWS_CA_BUNDLE: {path} holds no certificate"))),
        certificates => Ok(RootCerts::new_with_certs(&certificates)),
    }
}

fn agent() -> Result<Agent> {
    #[allow(
        deprecated,
        reason = "ring lacks post-quantum key exchanges, but needs no second crypto library"
    )]
    let provider = rustls::crypto::ring::default_provider();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(provider))
        .root_certs(authorities()?);
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .http_status_as_error(false)
        .max_redirects(0)
        .max_idle_connections_per_host(PARALLEL)
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(SILENCE_TIMEOUT))
        .timeout_per_write(Some(SILENCE_TIMEOUT));
    Ok(config.build().into())
}

/// Returns the scheme, the host and the path of a bucket. Only AWS itself gets the bucket as part of the host.
fn locate(bucket: &str, region: &str, endpoint: Option<&str>) -> Option<(String, String, String)> {
    let Some(endpoint) = endpoint else {
        let host = format!("s3.{region}.amazonaws.com");
        // The wildcard in the certificate covers no name with dots.
        return Some(if bucket.contains('.') {
            ("https".to_owned(), host, format!("/{bucket}"))
        } else {
            ("https".to_owned(), format!("{bucket}.{host}"), String::new())
        });
    };
    let uri: Uri = endpoint.parse().ok()?;
    let scheme = uri.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let base = format!("{}/{bucket}", uri.path().trim_end_matches('/'));
    Some((scheme.to_owned(), uri.authority()?.to_string(), base))
}

/// The text of the first element with this name.
fn text<'a>(parent: Node<'a, '_>, name: &str) -> Option<&'a str> {
    parent.descendants().find(|node| node.tag_name().name() == name)?.text()
}

enum Answer {
    Found(Response<Body>),
    NoSuchKey,
}

impl Bucket {
    /// `place` is "BUCKET/PREFIX".
    pub(super) fn new(name: &str, place: &str) -> Result<Self> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let prefix: Vec<&str> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        if bucket.is_empty() || encode(bucket) != bucket || prefix.iter().any(|part| matches!(*part, "." | "..")) {
            return Err(Failure::new(format!(
                "{name} does not have the form s3://BUCKET/PREFIX"
            )));
        }
        let credentials = credentials(name)?;
        let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let (scheme, host, base) = locate(bucket, &credentials.region, endpoint.as_deref())
            .ok_or_else(|| Failure::new("AWS_ENDPOINT_URL does not have the form https://HOST:PORT"))?;
        Ok(Self {
            name: name.to_owned(),
            agent: agent()?,
            credentials,
            scheme,
            host,
            base,
            prefix: prefix.iter().map(|part| format!("{part}/")).collect(),
        })
    }

    fn unexpected(&self) -> Failure {
        Failure::new(format!(
            "the answer of {} for {} is not that of an S3 service",
            self.host, self.name
        ))
    }

    fn silent(&self, error: &ureq::Error) -> Failure {
        Failure::new(format!(
            "the store {} does not answer at {}: {error}",
            self.name, self.host
        ))
    }

    /// Makes a request about a file, or with None about the bucket, and repeats it after a temporary failure.
    fn request(&self, method: &str, file: Option<&str>, query: &[(&str, &str)], body: &[u8]) -> Result<Answer> {
        let key = file.map(|file| format!("{}{file}", self.prefix)).unwrap_or_default();
        let path = format!("{}/{}", self.base, encode(&key).replace("%2F", "/"));
        let mut query: Vec<String> = query
            .iter()
            .map(|(name, value)| format!("{name}={}", encode(value)))
            .collect();
        query.sort();
        let request = Request {
            method,
            host: &self.host,
            path: &path,
            query: &query.join("&"),
            body,
        };
        let mut answer = self.send(&request);
        for pause in PAUSES {
            if answer
                .as_ref()
                .is_ok_and(|answer| !matches!(answer.status().as_u16(), 408 | 429 | 500..))
            {
                break;
            }
            thread::sleep(pause);
            answer = self.send(&request);
        }
        let mut answer = answer.map_err(|error| self.silent(&error))?;
        if answer.status().is_success() {
            return Ok(Answer::Found(answer));
        }
        let xml = answer.body_mut().read_to_string().unwrap_or_default();
        let xml = Document::parse(&xml).ok();
        let field = |name| xml.as_ref().and_then(|xml| text(xml.root(), name)).unwrap_or_default();
        if field("Code") == "NoSuchKey" {
            return Ok(Answer::NoSuchKey);
        }
        Err(Failure::new(format!(
            "the store {} refuses a {method} request: {} {} {}",
            self.name,
            answer.status(),
            field("Code"),
            field("Message")
        )))
    }

    fn send(&self, request: &Request<'_>) -> std::result::Result<Response<Body>, ureq::Error> {
        let separator = if request.query.is_empty() { "" } else { "?" };
        let url = format!(
            "{}://{}{}{separator}{}",
            self.scheme, self.host, request.path, request.query
        );
        let mut builder = http::Request::builder().method(request.method).uri(url);
        for (name, value) in self.credentials.sign(request, Time::now()) {
            builder = builder.header(name, value);
        }
        match request.method {
            "PUT" | "POST" => self.agent.run(builder.body(request.body)?),
            _ => self.agent.run(builder.body(())?),
        }
    }

    /// Returns an answer's ETag and body.
    fn content(&self, answer: Answer) -> Result<(String, String)> {
        let Answer::Found(mut answer) = answer else {
            return Err(self.unexpected());
        };
        let tag = answer.headers().get("etag").and_then(|tag| tag.to_str().ok());
        let tag = tag.unwrap_or_default().to_owned();
        Ok((
            tag,
            answer
                .body_mut()
                .read_to_string()
                .map_err(|error| self.silent(&error))?,
        ))
    }

    /// Parses an answer whose root must have this name. S3 reports some errors with status 200.
    fn parse<'a>(&self, xml: &'a str, root: &str) -> Result<Document<'a>> {
        let document = Document::parse(xml).map_err(|_| self.unexpected())?;
        if document.root_element().tag_name().name() == root {
            return Ok(document);
        }
        Err(match text(document.root(), "Message") {
            Some(message) => Failure::new(format!("the store {} reports: {message}", self.name)),
            None => self.unexpected(),
        })
    }

    fn upload_in_parts(&self, path: &str, file: &mut SpooledTempFile, size: u64) -> Result<()> {
        let (_, xml) = self.content(self.request("POST", Some(path), &[("uploads", "")], &[])?)?;
        let begun = self.parse(&xml, "InitiateMultipartUploadResult")?;
        let id = (
            "uploadId",
            text(begun.root(), "UploadId").ok_or_else(|| self.unexpected())?,
        );
        let mut upload = || {
            let part_size = PART.max(size.div_ceil(MOST_PARTS));
            let mut parts = String::new();
            for number in 1..=size.div_ceil(part_size) {
                let query = [("partNumber", &*number.to_string()), id];
                let (tag, _) =
                    self.content(self.request("PUT", Some(path), &query, &read_part(file, part_size)?)?)?;
                let tag = tag.replace('&', "&amp;").replace('<', "&lt;");
                parts.push_str(&format!(
                    "<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
                ));
            }
            let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
            let (_, xml) = self.content(self.request("POST", Some(path), &[id], parts.as_bytes())?)?;
            self.parse(xml.trim_start(), "CompleteMultipartUploadResult").map(drop)
        };
        upload().inspect_err(|_| drop(self.request("DELETE", Some(path), &[id], &[])))
    }
}

fn read_part(file: &mut SpooledTempFile, size: u64) -> Result<Vec<u8>> {
    let mut part = Vec::with_capacity(size as usize);
    file.take(size).read_to_end(&mut part).map_err(temporary_file_failed)?;
    Ok(part)
}

fn temporary_file_failed(error: io::Error) -> Failure {
    Failure::new(format!("a temporary file in {}: {error}", env::temp_dir().display()))
}

impl Store for Bucket {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, folder: &str) -> Result<Listing> {
        let prefix = format!("{}{folder}{}", self.prefix, if folder.is_empty() { "" } else { "/" });
        let mut listing = Listing::default();
        let mut token: Option<String> = None;
        loop {
            let mut query = vec![("list-type", "2"), ("delimiter", "/"), ("prefix", &prefix)];
            query.extend(token.as_deref().map(|token| ("continuation-token", token)));
            let (_, xml) = self.content(self.request("GET", None, &query, &[])?)?;
            let page = self.parse(&xml, "ListBucketResult")?;
            for node in page.root_element().children() {
                let name = |field| {
                    Some(
                        text(node, field)?
                            .strip_prefix(&prefix)?
                            .trim_end_matches('/')
                            .to_owned(),
                    )
                };
                match node.tag_name().name() {
                    "CommonPrefixes" => listing.folders.push(name("Prefix").ok_or_else(|| self.unexpected())?),
                    "Contents" => {
                        let file = name("Key").zip(text(node, "Size").and_then(|size| size.parse().ok()));
                        listing.files.push(file.ok_or_else(|| self.unexpected())?);
                    }
                    _ => {}
                }
            }
            if text(page.root(), "IsTruncated") != Some("true") {
                return Ok(listing);
            }
            let next = text(page.root(), "NextContinuationToken").filter(|next| Some(*next) != token.as_deref());
            token = Some(next.ok_or_else(|| self.unexpected())?.to_owned());
        }
    }

    fn read(&self, path: &str) -> Result<Option<Box<dyn Read>>> {
        Ok(match self.request("GET", Some(path), &[], &[])? {
            Answer::Found(answer) => Some(Box::new(answer.into_body().into_reader())),
            Answer::NoSuchKey => None,
        })
    }

    fn create(&self) -> Result<Box<dyn Upload + '_>> {
        Ok(Box::new(NewObject {
            bucket: self,
            file: SpooledTempFile::new(IN_MEMORY),
        }))
    }

    fn delete(&self, path: &str) -> Result<()> {
        self.request("DELETE", Some(path), &[], &[]).map(drop)
    }
}

/// The content is collected first: its name depends on it, and a slow upload must not keep the leader's snapshot open.
struct NewObject<'a> {
    bucket: &'a Bucket,
    file: SpooledTempFile,
}

impl Write for NewObject<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file
            .write(bytes)
            .map_err(|error| io::Error::other(temporary_file_failed(error)))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for NewObject<'_> {
    fn finish(self: Box<Self>, path: &str) -> Result<()> {
        let Self { bucket, mut file } = *self;
        let size = file.stream_position().map_err(temporary_file_failed)?;
        file.rewind().map_err(temporary_file_failed)?;
        if size > PART {
            return bucket.upload_in_parts(path, &mut file, size);
        }
        bucket
            .content(bucket.request("PUT", Some(path), &[], &read_part(&mut file, size)?)?)
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_aws_gets_the_bucket_in_the_host() {
        let url = |bucket, endpoint| {
            locate(bucket, "r", endpoint).map(|(scheme, host, base)| format!("{scheme} {host}{base}"))
        };
        assert_eq!(url("b", None).as_deref(), Some("https b.s3.r.amazonaws.com"));
        assert_eq!(url("b.c", None).as_deref(), Some("https s3.r.amazonaws.com/b.c"));
        assert_eq!(
            url("b", Some("http://127.0.0.1:1/")).as_deref(),
            Some("http 127.0.0.1:1/b")
        );
        assert_eq!(url("b", Some("127.0.0.1:1")), None);
    }
}
