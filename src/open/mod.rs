//! Opens a session from a URI or a marker, with the recommended defaults (docs/using/open.md).

mod directories;
mod nodes;
mod opener;
mod uri;

use std::env;
use std::sync::Arc;

use dqlitepy_session_rules::replay::DEFAULT_LIMIT;
pub(crate) use nodes::{all_nodes, shut_down};
use opener::WithoutSqlite;
use uri::Uri;

use crate::db::{SharedSession, replay_of_environment};
use crate::error::{Error, Result};
use crate::extension::{Cluster, Role, Settings, look_up};
use crate::limits::{self, Timeout};
use crate::node::is_shared_by_environment;

/// Starts the node if the settings name one, and returns a session that connects at its first statement.
pub(crate) fn open(text: &str) -> Result<SharedSession> {
    let mut uri = Uri::parse(text)?;
    let (replay, shared) = (uri.take_flag("replay")?, uri.take_flag("shared")?);
    let settings = settings_of(uri)?;
    if shared.is_some() && settings.cluster.dir().is_none() {
        return Err(Error::invalid(
            "shared is a setting of a node, which needs both address and dir",
        ));
    }
    let is_unset = |variable| env::var_os(variable).is_none_or(|value| value.is_empty());
    let is_shared = shared.unwrap_or(is_unset("DQLITEPY_SHARED") || is_shared_by_environment()?);
    let replay_limit = match (replay, replay_of_environment()?) {
        (Some(false), _) => 0,
        (_, 0) if replay.is_some() || is_unset("DQLITEPY_REPLAY") => DEFAULT_LIMIT,
        (_, limit) => limit,
    };
    let session = session_on(&settings.cluster, &settings.database, is_shared)?;
    session.set_replay(replay_limit)?;
    session.set_read_mode(settings.read_mode, false)?;
    session.set_timeout(settings.timeout_ms)?;
    Ok(session)
}

fn settings_of(Uri { path, mut keys }: Uri) -> Result<Settings> {
    // The extension's URIs work here too, but nothing would apply SQLite's other parameters, such as mode=ro.
    keys.retain(|(key, value)| key != "vfs" || value != "dqlitepy");
    let mut known = Settings::keys();
    known.retain(|key| *key != "fence");
    known.extend(["replay", "shared"]);
    for (key, _) in &keys {
        Settings::check_key(key, &known)?;
    }
    let mut settings = match look_up(&path, &keys, &WithoutSqlite(&path)) {
        Some(settings) => settings?,
        None if keys.is_empty() => {
            return Err(Error::invalid(format!(
                "{} is not a marker. Name one, or give keys, as in file:app.db?dir=data&address=127.0.0.1:9001. \
                 For a SQLite file, run `dqlitepy convert` first",
                path.display()
            )));
        }
        None => {
            let settings = Settings::of_uri(&path, &keys)?;
            // Only for a new node: a backup that is later saved at this path must not stop the program.
            let is_new = settings
                .cluster
                .dir()
                .is_some_and(|it| !it.join("dqlite-lock").exists());
            if is_new && path.metadata().is_ok_and(|it| it.is_file() && it.len() > 0) {
                return Err(Error::invalid(format!(
                    "{} is a local file, whose data the new node would not have. What to do: replicate it with \
                     `dqlitepy convert`, or move it away",
                    path.display()
                )));
            }
            settings
        }
    };
    if let Some(doubt) = &settings.doubt {
        return Err(Error::invalid(doubt));
    }
    if !settings.fences.is_empty() {
        return Err(Error::invalid(
            "fence is a setting of the extension: give the session a lease instead (docs/using/leases.md)",
        ));
    }
    settings.cluster.check_bootstrap()?;
    settings.cluster.requires_tls |= !settings.waives_tls && !settings.cluster.is_on_loopback();
    Ok(settings)
}

fn session_on(cluster: &Cluster, database: &str, is_shared: bool) -> Result<SharedSession> {
    if let Some(node) = nodes::find(cluster, is_shared) {
        return node.unconnected_session(database);
    }
    cluster.dir().map(directories::check).transpose()?;
    match cluster.role()? {
        Role::Host(node, dir) => {
            let node = nodes::start(*node, cluster, is_shared)?;
            directories::remember(dir);
            node.unconnected_session(database)
        }
        Role::Client(connector, _) => {
            SharedSession::unconnected(database, connector, Arc::default(), Timeout::new(&limits::NODE_CALL))
        }
    }
}
