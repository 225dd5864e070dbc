//! Lists the files that a bucket's client reads again while it runs, because their keys expire.

use std::path::PathBuf;

use dqlitepy_common::setting::with_home;

use super::aws_keys;
use super::aws_profile::Profile;
use super::variables::variable;
use crate::store::name::{Location, Service};

/// Returns the existing files with keys that the store with this name may read at any time.
pub fn key_files(store: &str) -> Vec<PathBuf> {
    let Ok(Location::Bucket(bucket)) = Location::parse(store) else {
        return Vec::new();
    };
    let named = |name| variable(&[name]);
    let or_in_home = |name, file| named(name).or_else(|| Some(format!("{}/{file}", named("HOME")?)));
    let files = match bucket.service {
        Service::S3 if aws_keys::are_in_environment() => Vec::new(),
        Service::S3 => vec![
            or_in_home("AWS_CONFIG_FILE", ".aws/config"),
            or_in_home("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
            named("AWS_WEB_IDENTITY_TOKEN_FILE"),
            named("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
            (Profile::selected().ok()).and_then(|it| Some(with_home(&it.get("web_identity_token_file")?))),
        ],
        Service::Google => vec![or_in_home(
            "GOOGLE_APPLICATION_CREDENTIALS",
            ".config/gcloud/application_default_credentials.json",
        )],
        Service::Azure => vec![named("AZURE_FEDERATED_TOKEN_FILE")],
    };
    let paths = files.into_iter().flatten().map(PathBuf::from);
    paths.filter(|it| it.exists()).collect()
}
