//! Reads the stores' environment variables.
//!
//! Each has a twin with the prefix `DQLITEPY_BACKUP_`, so that the backup and the program of `run` can use different accounts.

use std::env;

use dqlitepy_common::setting::{unwrapped, with_home};

const OWN: &str = "DQLITEPY_BACKUP_";

/// For each service, the variables that say who signs the requests. Twins and ordinary ones of a row are never mixed.
const KEYS: [&str; 3] = [
    "AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN AWS_PROFILE AWS_DEFAULT_PROFILE AWS_SHARED_CREDENTIALS_FILE \
     AWS_WEB_IDENTITY_TOKEN_FILE AWS_ROLE_ARN AWS_ROLE_SESSION_NAME AWS_CONTAINER_CREDENTIALS_FULL_URI \
     AWS_CONTAINER_CREDENTIALS_RELATIVE_URI AWS_CONTAINER_AUTHORIZATION_TOKEN AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "AZURE_STORAGE_KEY AZURE_STORAGE_ACCOUNT_KEY AZURE_STORAGE_SAS_TOKEN AZURE_TENANT_ID AZURE_CLIENT_ID AZURE_CLIENT_SECRET \
     AZURE_FEDERATED_TOKEN_FILE",
];
const SETTINGS: &str = "AWS_REGION AWS_DEFAULT_REGION AWS_ENDPOINT_URL AWS_ENDPOINT_URL_S3 AWS_ENDPOINT_URL_STS AWS_CA_BUNDLE \
    AWS_S3_ADDRESSING_STYLE AWS_MAX_ATTEMPTS AWS_CONFIG_FILE AWS_EC2_METADATA_SERVICE_ENDPOINT GOOGLE_BASE_URL \
    AZURE_STORAGE_ACCOUNT AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_ENDPOINT AZURE_AUTHORITY_HOST";

fn twinned() -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().chain([SETTINGS]).flat_map(str::split_whitespace)
}

/// Returns the names of the variables that only the backup reads.
pub fn own_variables() -> impl Iterator<Item = String> {
    twinned().map(|name| format!("{OWN}{name}"))
}

/// Returns whether this variable says who signs the requests to a service for which the environment already says so.
pub fn has_other_keys(name: &str) -> bool {
    let mut rows = KEYS.into_iter().map(str::split_whitespace);
    rows.find(|row| row.clone().any(|it| it == name.trim_start_matches(OWN)))
        .is_some_and(|mut row| row.any(|it| variable(&[it]).is_some()))
}

/// Returns the value of the first of these variables that is set and not empty. Their twins come first.
pub(super) fn variable(names: &[&str]) -> Option<String> {
    let own = |name: &str| value(&format!("{OWN}{name}")).filter(|_| twinned().any(|it| it == name));
    let is_replaced = |name: &str| {
        let row = KEYS.iter().find(|row| row.split_whitespace().any(|it| it == name));
        row.is_some_and(|row| row.split_whitespace().any(|it| own(it).is_some()))
    };
    let ordinary = || {
        names
            .iter()
            .filter(|name| !is_replaced(name))
            .find_map(|name| value(name))
    };
    names.iter().find_map(|name| own(name)).or_else(ordinary)
}

fn value(name: &str) -> Option<String> {
    let written = env::var(name).ok()?;
    let value = if ["_FILE", "_BUNDLE", "_CREDENTIALS"]
        .iter()
        .any(|end| name.ends_with(end))
    {
        match std::path::Path::new(&written).exists() {
            true => written,
            false => with_home(unwrapped(&written)),
        }
    } else if name.contains("SECRET") && !written.starts_with(['"', '\'']) {
        // A password may contain " #".
        written.trim_end_matches(['\r', '\n']).to_owned()
    } else {
        unwrapped(&written).to_owned()
    };
    Some(value).filter(|value| !value.is_empty())
}
