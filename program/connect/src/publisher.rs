//! Gives clients a certificate that follows the changes of a secret's file.
//!
//! The key is random and stays. Its certificate is public, and is read from an abstract Unix socket before each handshake
//! (crates/client/src/tls/published.rs). A file would not do, because the program of `run` may change its user or its root.

use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::Result;
use dqlitepy_common::secret::Secret;
use rcgen::{KeyPair, PKCS_ED25519};

use super::authority::{Kind, certificate_failed};
use super::tls_secret::{TlsSecret, TlsSecrets};

/// Returns the library's settings for a certificate and its key. They work until this process ends.
pub fn following_identity(given: &Secret, kind: &'static Kind) -> Result<(String, String)> {
    let mut secrets = TlsSecrets::read(given)?;
    // A variable or a pipe cannot change.
    if !Path::new(given.expose()).is_file() {
        return secrets.identity(kind);
    }
    let key = KeyPair::generate_for(&PKCS_ED25519).map_err(certificate_failed)?;
    let (mut certificate, key_text) = (secrets.certify(kind, &key)?, key.serialize_pem());
    let (first, given) = (certificate.clone(), given.clone());
    let current = move || {
        // A file that is being copied is unusable for a moment.
        if let Some(changed) = TlsSecrets::read(&given).ok().filter(|read| *read != secrets)
            && let Ok(renewed) = changed.certify(kind, &key)
        {
            (secrets, certificate) = (changed, renewed);
        }
        certificate.clone()
    };
    let user = rustix::process::geteuid().as_raw();
    let name = format!("dqlitepy-certificate:{user}:{}", TlsSecret::generate()?.id()?);
    match publish(&name, current) {
        Ok(()) => Ok((format!("@{name}"), key_text)),
        Err(error) => {
            log::warn!("a changed secret needs a restart, because this process cannot open a Unix socket: {error}");
            Ok((first, key_text))
        }
    }
}

fn publish(name: &str, mut current: impl FnMut() -> String + Send + 'static) -> io::Result<()> {
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    let serve = move || {
        for client in listener.incoming() {
            match client {
                // It fits into the socket's buffer, so no client can block this thread.
                Ok(mut client) => drop(client.write_all(current().as_bytes())),
                Err(_) => thread::sleep(Duration::from_millis(100)),
            }
        }
    };
    thread::Builder::new()
        .name("certificate".to_owned())
        .spawn(serve)
        .map(drop)
}
