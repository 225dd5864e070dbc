//! Holds the process-wide TLS settings. They come from `set_for_process`, or else from environment variables. The variables let
//! an operator enable TLS without changing the program.

use std::env;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Settings, Tls};
use crate::error::{Error, Result};
use crate::fork::{Inherited, PerProcess};

/// The settings passed to `set_for_process`. A forked child inherits them, so that it does not fall back to unencrypted
/// connections.
static CHOSEN: Inherited<Settings> = Inherited::new();

/// The cache of this process's loaded certificates. A forked child starts with an empty cache and loads the certificates again,
/// because another thread may have held a lock inside a cached `Tls` at the time of the fork.
static LOADED: PerProcess<Mutex<Loaded>> = PerProcess::new();

#[derive(Default)]
struct Loaded {
    chosen: Option<Arc<Tls>>,
    /// The settings read from the environment, and the `Tls` loaded from them.
    environment: Option<(Settings, Arc<Tls>)>,
}

/// Sets the TLS settings of the process. None reverts to the environment variables. A failure changes nothing.
pub fn set_for_process(settings: Option<Settings>) -> Result<()> {
    let tls = settings.as_ref().map(Tls::new).transpose()?;
    let mut loaded = LOADED.get().lock();
    CHOSEN.set(settings);
    loaded.chosen = tls;
    Ok(())
}

/// Returns the TLS state of the process, or None if it uses no TLS. Fails if the settings are unusable.
pub fn of_process() -> Result<Option<Arc<Tls>>> {
    let mut loaded = LOADED.get().lock();
    if loaded.chosen.is_none() {
        loaded.chosen = CHOSEN.get().as_ref().map(Tls::new).transpose()?;
    }
    if let Some(chosen) = &loaded.chosen {
        return Ok(Some(Arc::clone(chosen)));
    }
    // The text around a block of PEM may have any encoding.
    let variable = |name: &str| env::var_os(name).map(|value| value.to_string_lossy().into_owned());
    let Some(settings) = read_environment(|name| variable(name).filter(|value| !value.is_empty()))? else {
        return Ok(None);
    };
    if let Some((known, tls)) = &loaded.environment
        && *known == settings
    {
        return Ok(Some(Arc::clone(tls)));
    }
    let tls = Tls::new(&settings).map_err(|error| error.at("DQLITEPY_TLS_CERT"))?;
    loaded.environment = Some((settings, Arc::clone(&tls)));
    Ok(Some(tls))
}

fn read_environment(get: impl Fn(&str) -> Option<String>) -> Result<Option<Settings>> {
    let (certificate, key) = (get("DQLITEPY_TLS_CERT"), get("DQLITEPY_TLS_KEY"));
    let (pool, clients) = (get("DQLITEPY_TLS_CA"), get("DQLITEPY_TLS_CLIENT_CA"));
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(Settings {
            certificate,
            key: key.into(),
            pool,
            clients,
        })),
        (None, None) if get("DQLITEPY_TLS_SECRET").is_some() => Err(Error::invalid(
            "DQLITEPY_TLS_SECRET is set, but the library and markers need a certificate: create one with `dqlitepy certs \
             --tls-secret`, and set DQLITEPY_TLS_CERT and DQLITEPY_TLS_KEY",
        )),
        (None, None) if pool.is_none() && clients.is_none() => Ok(None),
        // To go on without TLS would be what nobody asked for.
        _ => Err(Error::invalid(
            "of the environment variables DQLITEPY_TLS_CERT and DQLITEPY_TLS_KEY one is missing; TLS needs both",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_names_both_or_nothing() {
        let read = |names: &[&str]| read_environment(|name| names.contains(&name).then(|| name.to_lowercase()));
        assert!(read(&[]).unwrap().is_none());
        assert!(read(&["DQLITEPY_TLS_CERT"]).is_err() && read(&["DQLITEPY_TLS_CA"]).is_err());
        let found = read(&["DQLITEPY_TLS_CERT", "DQLITEPY_TLS_KEY"]).unwrap().unwrap();
        assert!(
            found.certificate == "dqlitepy_tls_cert"
                && found.key.expose() == "dqlitepy_tls_key"
                && found.pool.is_none()
        );
    }
}
