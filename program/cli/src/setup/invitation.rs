//! The file from which `join` sets up a host: the inviting host's settings, variables and user, and the secret.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result, file_failed, quoted};
use dqlitepy_common::secret::TLS_SECRET_PREFIX;
use dqlitepy_connect::TlsSecrets;
use toml::Value;

use super::environment;
use crate::config::{Settings, read_table};
use crate::variables::Variables;

pub(super) struct Invitation {
    pub(super) settings: Settings,
    pub(super) variables: Variables,
    pub(super) user: String,
    pub(super) secrets: TlsSecrets,
}

pub(super) fn advice(path: &Path) -> String {
    format!(
        "Copy {} to each other host, and run `dqlitepy join FILE` there. It holds the secret.",
        path.display()
    )
}

pub(super) fn text(
    settings: &Settings,
    variables: &Variables,
    config: &Path,
    user: &str,
    secrets: &TlsSecrets,
) -> String {
    let mut table = settings.0.clone();
    table.retain(|key, value| match key {
        // It follows the place of each host's own file.
        "dir" => value.as_str() != config.with_extension("data").join("node").to_str(),
        // Only one host may force a new cluster.
        "bootstrap" => value.as_str() != Some("force"),
        _ => ![
            "tls-secret",
            "id",
            "failure-domain",
            "preferred-leader",
            "weight",
            "block-size",
        ]
        .contains(&key),
    });
    table.insert("variables".to_owned(), environment::carried(variables).text().into());
    // The secret comes last, so that a truncated copy is refused.
    format!(
        "# For `dqlitepy join`. Whoever has this file controls the cluster.\n{table}user = {}\nsecret = {}\n",
        Value::from(user),
        Value::from(secrets.file_content())
    )
}

pub(super) fn read(path: &Path) -> Result<Invitation> {
    let mut table = read_table(path)?;
    let mut take = |key| Some(table.remove(key)?.as_str()?.to_owned());
    let variables = Variables::parse(&take("variables").unwrap_or_default());
    let (Some(user), Some(secret)) = (take("user"), take("secret").filter(|it| it.contains(TLS_SECRET_PREFIX))) else {
        return Err(Failure::new(format!(
            "{} is no complete invitation. What to do: use the file of `dqlitepy invite`",
            path.display()
        )));
    };
    if fs::metadata(path).map_err(file_failed(path))?.mode() & 0o077 != 0 {
        return Err(Failure::new(format!(
            "other users can use the secret in {0}. What to do: run `chmod 600 {0}`",
            quoted(path)
        )));
    }
    Ok(Invitation {
        settings: Settings::new(table, path)?,
        variables,
        user,
        secrets: TlsSecrets::read(&secret.into())?,
    })
}
