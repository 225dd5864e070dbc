//! Makes a past state readable with SQL, without touching the cluster.
//!
//! The program has no SQLite other than that of a node. So it starts a private node in a temporary folder.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use dqlitepy::{Connection as Session, Node, Tls};
use dqlitepy_backup::temporary::{self, TemporaryFile};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use tempfile::TempDir;

use crate::failure::{Failure, Result};
use crate::terminal;

const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct PastState {
    // The fields are dropped in this order.
    session: Session,
    _node: Node,
    _folder: TempDir,
}

impl PastState {
    /// Loads a SQLite file, and removes it.
    pub(crate) fn load(file: TemporaryFile) -> Result<Self> {
        let parent = temporary::folder();
        let folder = tempfile::Builder::new()
            .prefix(temporary::PREFIX)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .map_err(|error| Failure::new(format!("cannot create a folder in {}: {error}", parent.display())))?;
        terminal::remember(folder.path().to_owned());
        let node = Node::new(1, "127.0.0.1:0", folder.path(), &[])?;
        node.set_tls(&own_certificate()?, None)?;
        node.set_tls_plain(false)?;
        node.launch()?;
        let session = node.open("past")?;
        session.set_timeout(TIMEOUT)?;
        session.restore(file.path())?;
        Ok(Self {
            session,
            _node: node,
            _folder: folder,
        })
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }
}

/// Returns a certificate that nobody else has, which keeps the other users of this host away from the node's port.
fn own_certificate() -> Result<Tls> {
    let create = || {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new(["localhost".to_owned()])?.self_signed(&key)?;
        Ok((certificate.pem(), key.serialize_pem()))
    };
    let (certificate, key) =
        create().map_err(|error: rcgen::Error| Failure::new(format!("creating a certificate: {error}")))?;
    Ok(Tls::new(&certificate, &key, None)?)
}
