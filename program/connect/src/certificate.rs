//! Chooses the certificate that the program's connections use.

use std::path::Path;
use std::{env, thread};

use dqlitepy::{ErrorKind, Tls};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::setting::switch;

use super::arguments::Connect;
use super::authority::{CERTIFICATE, KEY, MEMBER};
use super::list;
use super::publisher::following_identity;
use super::session::client;

/// How long to wait for the members to say whether they need TLS.
const PROBE_MS: u32 = 2000;

/// Uses the certificate or the secret of the options, or else of the environment, or else of the data directory `dir` if it has one.
pub(super) fn choose_certificate(options: &Connect, dir: Option<&Path>, addresses: &str) -> Result<()> {
    if let (Some(certificate), Some(key)) = (&options.cert, &options.key) {
        return set_tls(certificate, key.expose(), options.ca.as_deref());
    }
    if let Some(secret) = &options.tls_secret {
        let (certificate, key) = following_identity(secret, &MEMBER)?;
        return set_tls(&certificate, &key, None);
    }
    let Some(dir) = dir.filter(|_| env::var_os("DQLITEPY_TLS_CERT").is_none_or(|value| value.is_empty())) else {
        return Ok(());
    };
    let (certificate, key) = (dir.join(CERTIFICATE), dir.join(KEY));
    if !certificate.exists() {
        return Ok(());
    }
    // While a cluster moves to TLS, some members do not speak it yet, and all accept connections without it.
    let is_moving = env::var("DQLITEPY_TLS_PLAIN").is_ok_and(|word| switch(word.trim()) == Some(true));
    if is_moving && !needs_tls(&list::addresses(addresses).join(","))? {
        return Ok(());
    }
    set_tls(&certificate.to_string_lossy(), &key.to_string_lossy(), None).map_err(|failure| {
        Failure::new(format!(
            "{failure}. What to do: run this as the node's user, or give it --tls-secret, or else --cert and --key"
        ))
    })
}

/// Returns true if no leader is found without TLS, and a member refuses such connections.
fn needs_tls(addresses: &str) -> Result<bool> {
    let fault = |addresses| client(addresses, PROBE_MS).map(|it| it.leader().err().map(|error| error.kind()));
    Ok(match fault(addresses)? {
        None => false,
        Some(ErrorKind::Invalid) => true,
        // A search reports only the refusal of a majority, so each member gets one of its own.
        Some(_) => thread::scope(|scope| {
            let searches: Vec<_> = addresses.split(',').map(|it| scope.spawn(move || fault(it))).collect();
            searches
                .into_iter()
                .any(|it| matches!(it.join(), Ok(Ok(Some(ErrorKind::Invalid)))))
        }),
    })
}

/// Sets the certificate that all later connections use.
pub fn set_tls(certificate: &str, key: &str, pool: Option<&str>) -> Result<()> {
    Ok(dqlitepy::set_default_tls(Some(&Tls::new(certificate, key, pool)?))?)
}
