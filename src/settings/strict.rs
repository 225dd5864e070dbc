//! Applies the rules that `open` and Python's `libdqlitepy.sqlite3` share. Their callers always mean a replicated database, so a
//! path never stands for a local file.

use std::path::Path;

use super::keys::{Settings, is_for_others};
use super::lookup::look_up;
use super::opener::Opener;
use crate::error::{Error, Result};
use crate::node::settings::unknown;

/// The URI parameters that SQLite applies to a replicated database too.
const HONOURED_BY_SQLITE: [&str; 5] = ["vfs", "mode", "cache", "nolock", "immutable"];

impl Settings {
    /// Returns the settings of the marker at `path`, or else those of `keys`. `is_bare` is as in `of_uri`.
    pub(crate) fn of_marker_or_keys(
        path: &Path,
        is_bare: bool,
        keys: &[(String, String)],
        opener: &dyn Opener,
    ) -> Result<Self> {
        if let Some(settings) = look_up(path, keys, opener) {
            return settings;
        }
        if keys.iter().all(|(key, _)| is_for_others(key)) {
            return Err(Error::invalid(format!(
                "{} is not a marker. Name one, or give keys, as in file:app.db?dir=data&address=127.0.0.1:9001. \
                 For a SQLite file, run `dqlitepy convert` first",
                path.display()
            )));
        }
        let settings = Self::of_uri(path, is_bare, keys, opener)?;
        check_local_file(path, &settings)?;
        Ok(settings)
    }

    /// Returns the settings of a database that `libdqlitepy.sqlite3` opens or attaches.
    pub(crate) fn of_module(
        path: &Path,
        is_bare: bool,
        keys: &[(String, String)],
        opener: &dyn Opener,
    ) -> Result<Self> {
        // The extension would leave an unknown key to the driver, but Python's driver has no keys of its own.
        let is_known = |key: &str| {
            HONOURED_BY_SQLITE
                .into_iter()
                .chain(Self::keys())
                .any(|known| known == key)
        };
        if let Some((key, _)) = keys.iter().find(|(key, _)| !is_known(key)) {
            return Err(unknown(key, Self::keys()));
        }
        let mut settings = Self::of_marker_or_keys(path, is_bare, keys, opener)?;
        settings.cluster.check_bootstrap()?;
        // A node enforces the rule itself, and its settings must equal those of the process's other connections.
        if settings.cluster.dir().is_none() {
            settings.require_tls_beyond_loopback();
        }
        Ok(settings)
    }

    pub(crate) fn require_tls_beyond_loopback(&mut self) {
        self.cluster.requires_tls |= !self.waives_tls && !self.cluster.is_on_loopback();
    }
}

/// Fails if a new node would found a cluster although a local file lies at `path`. Beside an existing node the file is allowed:
/// it may be a backup, or the program may be about to load it.
fn check_local_file(path: &Path, settings: &Settings) -> Result<()> {
    let has_file = path.metadata().is_ok_and(|it| it.is_file() && it.len() > 0);
    let dir = settings.cluster.dir().filter(|_| settings.cluster.describes_node());
    if has_file && dir.is_some_and(|it| !it.join("dqlite-lock").exists()) {
        return Err(Error::invalid(format!(
            "{} is a local file, whose data the new node would not have. What to do: replicate it with `dqlitepy convert`, or \
             move it away",
            path.display()
        )));
    }
    Ok(())
}
