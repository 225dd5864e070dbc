//! Decides whether the name of a store means a folder or a bucket, and refuses mistyped names.
//!
//! Any text is a valid path. Without these checks, `s3:bucket` would put the backups into a local folder of that name.

use std::env;
use std::path::Path;

use crate::failure::{Failure, Result};
use crate::hooks::warn;

const FORMS: &str = "name a folder, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
/// A name that begins with one of these words and a colon or two slashes was meant as a URL.
const SCHEMES: &[&str] = &[
    "s3", "s3a", "gs", "gcs", "az", "azure", "abs", "abfs", "b2", "r2", "http", "https", "file", "sftp", "ssh", "arn",
];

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
        if let Some((scheme, rest)) = name.split_once("://") {
            return parse_url(scheme, rest).map(Self::Bucket);
        }
        let Some(mistake) = mistake_in(name) else {
            return Ok(Self::Folder(name.to_owned()));
        };
        // 0.2 has created such folders, and they may hold the only backups.
        if Path::new(name).is_dir() {
            warn(&format!(
                "Warning: {name} is a folder below the current one. If you mean that folder, write ./{name}."
            ));
            return Ok(Self::Folder(name.to_owned()));
        }
        let home = env::var("HOME").ok().filter(|home| home.starts_with('/'));
        match (home, name.strip_prefix('~')) {
            (Some(home), Some(rest)) if rest.is_empty() || rest.starts_with('/') => Ok(Self::Folder(home + rest)),
            _ => Err(Failure::new(format!(
                "{} is no store: {mistake}. What to do: {FORMS}; a folder of this very name needs ./ before it",
                quoted(name)
            ))),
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

/// Returns why a name is probably not the path that the user meant.
fn mistake_in(name: &str) -> Option<&'static str> {
    let begins_with_scheme = |separator| {
        let scheme = name.split_once(separator).map(|(scheme, _)| scheme.trim());
        scheme.is_some_and(|scheme| SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(scheme)))
    };
    if name.is_empty() {
        Some("it is empty")
    } else if begins_with_scheme(":") || begins_with_scheme("//") {
        Some("it looks like a URL, but lacks \"://\"")
    } else if name.starts_with(['~', '$']) {
        Some("no shell has replaced its beginning by a path")
    } else {
        None
    }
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
