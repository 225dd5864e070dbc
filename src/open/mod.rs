//! Opens a session from a URI or a marker, with the recommended defaults (docs/using/open.md).

mod directories;
mod nodes;
mod opener;
mod test_nodes;
mod uri;
mod warnings;

use std::env;
use std::sync::Arc;
use std::time::Duration;

use dqlitepy_common::reserved;
use dqlitepy_session_rules::replay::DEFAULT_LIMIT;
pub(crate) use nodes::{all_nodes, shut_down};
use opener::WithoutSqlite;
pub(crate) use test_nodes::stop_with_last_session;
use uri::Uri;
pub(crate) use uri::absolute;

use crate::db::{Session, SharedSession, replay_of_environment};
use crate::error::{Error, Result};
use crate::limits::{self, Timeout};
use crate::node::settings::unknown;
use crate::node::switch_of_environment;
use crate::settings::{Cluster, Role, Settings, doubt_about_dir, needs_node};

/// The keys of a session. docs/reference/settings.md is made from their comments.
const SESSION_KEYS: [&str; 3] = [
    // only in `open`: whether a transaction gets the write lock before earlier commits are durable. Default: `no`
    "pipelined_commits",
    // only in `open`: the most bytes that replay records for a transaction. Default: 1048576
    "replay_limit",
    // only in `open`: whether transactions [outlive their leader](../concepts/failover.md#replay). Default: `yes`
    "replay",
];

/// Starts the node if the settings name one, and returns a session that connects at its first statement.
pub(crate) fn open(text: &str) -> Result<SharedSession> {
    let mut uri = Uri::parse(text)?;
    warnings::of_variables(&uri);
    let replay_limit = replay_limit(&mut uri)?;
    let pipelines_commits = uri.take_switch("pipelined_commits")?;
    let (shared, alias) = (uri.take_switch("shared")?, uri.take_switch("alias")?);
    // Python makes a bare name absolute and adds `alias=yes`. The key was taken out of the URI, because a marker would
    // refuse it.
    uri.is_bare |= alias == Some(true);
    let settings = settings_of(&mut uri)?;
    let is_shared = is_shared(&settings.cluster, shared)?;
    let user = test_nodes::User::of(&settings.cluster);
    let mut session = session_on(&settings.cluster, &settings.database, is_shared)?;
    if let Some(user) = user {
        session.set_companion(user);
    }
    check_reserved(&settings, is_shared)?;
    // A reset cannot clear the memory of an extension.
    if !settings.cluster.may_have_extensions() {
        session.reuse_connections();
    }
    if let Some(refusal) = &settings.local_file {
        session.refuse_if_unused(refusal)?;
    }
    session.set_replay(replay_limit)?;
    if let Some(is_on) = pipelines_commits {
        session.set_pipelined_commits(is_on)?;
    }
    session.set_read_mode(settings.read_mode, false)?;
    session.set_timeout(settings.timeout_ms)?;
    // Otherwise the session's retries would hide a short timeout of the node.
    if let Some(ms) = settings.busy_timeout_ms {
        session.set_busy_timeout(Duration::from_millis(ms.into()))?;
    }
    Ok(session)
}

fn replay_limit(uri: &mut Uri) -> Result<u64> {
    let limit = uri.take("replay_limit", |it| {
        it.number_if(|bytes: &u64| *bytes > 0, "a number of bytes above 0")
    })?;
    let is_unset = env::var_os("DQLITEPY_REPLAY").is_none_or(|value| value.is_empty());
    match (
        uri.take_switch("replay")?,
        limit.map_or_else(replay_of_environment, Ok)?,
    ) {
        (Some(false), _) if limit.is_some() => Err(Error::invalid("replay_limit needs replay=yes")),
        (Some(false), _) => Ok(0),
        (replay, 0) if replay.is_some() || is_unset => Ok(DEFAULT_LIMIT),
        (_, limit) => Ok(limit),
    }
}

fn is_shared(cluster: &Cluster, key: Option<bool>) -> Result<bool> {
    if key.is_some() && !cluster.describes_node() {
        return Err(needs_node("shared"));
    }
    if !cluster.chooses_port() {
        return Ok(key.or(switch_of_environment("DQLITEPY_SHARED")?).unwrap_or(true));
    }
    if key == Some(true) || cluster.addresses().count() > 1 || !cluster.is_on_loopback() {
        return Err(Error::invalid(
            "others cannot dial port 0, so it is only for a node on loopback, without cluster and shared: give address a \
             fixed port",
        ));
    }
    Ok(false)
}

fn settings_of(uri: &mut Uri) -> Result<Settings> {
    // In a URI of the extension the key remains, and `Settings` refuses it.
    let extensions = match uri.has("vfs") {
        true => None,
        false => uri.take("extensions", |it| Ok(it.text.to_owned()))?,
    };
    let Uri { path, is_bare, keys } = uri;
    // The extension's URIs work here too, but nothing would apply SQLite's other parameters, such as mode=ro.
    keys.retain(|(key, value)| key != "vfs" || value != "dqlitepy");
    if keys.iter().any(|(key, _)| key == "mode") {
        return Err(Error::invalid(
            "open has no key \"mode\", so leave it out. For sessions that only read, give each PRAGMA query_only = ON, in a \
             pool through its setup. Python, Rust and C can also restrict them (docs/using/restrictions.md)",
        ));
    }
    let known = Settings::keys()
        .filter(|key| *key != "fence")
        .chain(["extensions"])
        .chain(SESSION_KEYS)
        .chain(["shared"]);
    if let Some((key, _)) = keys.iter().find(|(key, _)| !known.clone().any(|it| it == key)) {
        return Err(unknown(key, known));
    }
    let mut settings = Settings::of_marker_or_keys(path, *is_bare, keys, &WithoutSqlite(path))?;
    if let Some(doubt) = settings.cluster.dir().and_then(|dir| doubt_about_dir(dir, keys)) {
        warnings::once(&doubt);
    }
    if let Some(doubt) = &settings.doubt {
        return Err(Error::invalid(doubt));
    }
    if !settings.fences.is_empty() {
        return Err(Error::invalid(
            "fence is a setting of the extension: give the session a lease instead (docs/using/leases.md)",
        ));
    }
    if extensions.is_some() && !settings.cluster.describes_node() {
        return Err(needs_node("extensions"));
    }
    settings.cluster.extensions = extensions;
    settings.cluster.check_bootstrap()?;
    settings.require_tls_beyond_loopback();
    Ok(settings)
}

/// Refuses a reserved name unless its database exists. Only such a name makes `open` wait for the cluster.
fn check_reserved(settings: &Settings, is_shared: bool) -> Result<()> {
    let Some(refusal) = reserved::refusal(&settings.database) else {
        return Ok(());
    };
    let session = session_on(&settings.cluster, &settings.database, is_shared)?;
    session.set_timeout(settings.timeout_ms)?;
    match session.call(Session::is_database_used)? {
        true => Ok(()),
        false => Err(Error::invalid(refusal)),
    }
}

fn session_on(cluster: &Cluster, database: &str, is_shared: bool) -> Result<SharedSession> {
    // The node itself notices the loss only after a while.
    cluster.dir().map(directories::check).transpose()?;
    if let Some(node) = nodes::find(cluster, is_shared) {
        return node.unconnected_session(database);
    }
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
