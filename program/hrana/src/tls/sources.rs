//! Finds and reads certificates and keys. The node's own are found as in the library's `node/directory/tls_settings.rs`.

use std::env;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::secret;
use dqlitepy_connect::authority::{ADMINISTRATOR, CERTIFICATE, CLIENT, KEY, Kind, READER};
use dqlitepy_trust::{Content, encoding};

/// Each field is a path, or the content itself. A pool's file need not exist.
pub(super) struct NodeSources {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) members: PathBuf,
    pub(super) administrators: PathBuf,
    pub(super) clients: PathBuf,
    pub(super) readers: PathBuf,
}

impl NodeSources {
    pub(super) fn find(directory: &Path) -> Result<Self> {
        let variable = |name: &str| env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let pool = |kind: Kind| directory.join(kind.pool.unwrap_or(CERTIFICATE));
        let of_directory = Self {
            certificate: directory.join(CERTIFICATE),
            key: directory.join(KEY),
            members: directory.join(CERTIFICATE),
            administrators: variable("DQLITEPY_TLS_ADMIN_CA").unwrap_or_else(|| pool(ADMINISTRATOR)),
            clients: pool(CLIENT),
            readers: variable("DQLITEPY_TLS_READER_CA").unwrap_or_else(|| pool(READER)),
        };
        if of_directory.certificate.symlink_metadata().is_ok() || of_directory.key.symlink_metadata().is_ok() {
            return Ok(of_directory);
        }
        let Some((certificate, key)) = variable("DQLITEPY_TLS_CERT").zip(variable("DQLITEPY_TLS_KEY")) else {
            return Err(Failure::new(
                "--sql needs a cluster with TLS, whose authorities sign the tokens. What to do: run `dqlitepy secret FILE` \
                 once, and start each member with --tls-secret FILE; docs/operating/security.md has the steps for a cluster \
                 that is running",
            ));
        };
        Ok(Self {
            members: variable("DQLITEPY_TLS_CA").unwrap_or_else(|| certificate.clone()),
            clients: variable("DQLITEPY_TLS_CLIENT_CA").unwrap_or_default(),
            certificate,
            key,
            ..of_directory
        })
    }
}

pub(super) fn read(source: &Path) -> Content {
    match source
        .to_str()
        .filter(|it| encoding::is_content(it) && !source.exists())
    {
        Some(text) => Content::new("(given as text)", Ok(text.into())),
        None => Content::of_file(secret::file_name(source), source),
    }
}
