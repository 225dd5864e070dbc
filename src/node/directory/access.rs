//! The one rule for who may use a node without a certificate (docs/operating/security.md).
//!
//! Beyond loopback such a node does not start, unless it is one of the Go shim. On loopback it is *private*: it serves only its own
//! user and root. Processes that change their user keep the key from the file `private.key`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use crate::error::{Error, Result};
use crate::listener::{Members, Private};
use crate::net::key::{self, Credential, Key};
use crate::net::{Address, ListenSocket};
use crate::node::config::{Access, Config, Goal};
use crate::node::directory::files;
use crate::{log, sys};

const KEY_FILE: &str = "private.key";

/// Fails if a node that has no certificate may not start.
pub(super) fn check_without_certificate(config: &Config) -> Result<()> {
    if config.options.access != Access::Rule || config.is_on_loopback() {
        return Ok(());
    }
    Err(lacks_certificate(config, None))
}

/// `accepts_plain` is the key `tls_plain`.
pub(super) fn lacks_certificate(config: &Config, accepts_plain: Option<bool>) -> Error {
    let others = config.cluster.iter().filter(|other| **other != config.address);
    let members = Vec::from_iter([&config.address].into_iter().chain(others).map(ToString::to_string));
    Error::invalid(format!(
        "the node at {} has no certificate, so everyone who reaches it would control the data. What to do: give serve or run \
         --tls-secret, or run `dqlitepy certs certs {}` once, and copy the files of each host's folder in certs into its dir, here \
         {}. On a trusted network, {}",
        config.address,
        members.join(" "),
        config.dir.display(),
        Config::way_without_tls(accepts_plain)
    ))
}

/// Returns true if connections without TLS are only for the node's own user. `config` is complete.
fn is_private(config: &Config) -> bool {
    if config.tls.as_ref().is_some_and(|tls| !tls.accepts_plain()) {
        return false;
    }
    match config.options.access {
        Access::Waived => false,
        Access::Shim | Access::Rule | Access::Tls => config.is_on_loopback(),
        Access::Maintenance => config.is_on_loopback() || !has_others(config),
    }
}

/// Returns true if the node may serve everybody where it cannot recognize users. Programs of the Go shim have no setting for that.
/// But such a process may take over the node of a program with `Rule`, and must keep that node private.
fn may_stay_open(config: &Config) -> bool {
    config.options.access == Access::Shim && !config.dir.join(KEY_FILE).exists()
}

/// Returns the reason and the remedies if the node cannot recognize its own user.
fn obstacle(socket: &ListenSocket) -> Option<String> {
    Private::new(socket, None, 0, Box::new(Vec::new)).obstacle()
}

fn has_others(config: &Config) -> bool {
    let lists_others = config.cluster.iter().any(|it| *it != config.address);
    config.goal != Goal::Recover && (lists_others || files::load_cluster(&config.dir).len() > 1)
}

/// Returns the listener's check of users, or None if it needs none. `address` has the port that was bound.
pub(crate) fn for_listener(
    config: &Config,
    address: &str,
    socket: &ListenSocket,
    members: Members,
) -> Result<Option<Private>> {
    if !is_private(config) {
        return Ok(None);
    }
    if may_stay_open(config)
        && let Some(obstacle) = obstacle(socket)
    {
        log::warn(format_args!(
            "the node at {address} serves every user of this host, because {obstacle}"
        ));
        return Ok(None);
    }
    let key = keep_key(config, Address::parse_node(address, "address")?);
    Ok(Some(Private::new(socket, key, owner(&config.dir), members)))
}

/// Fails if the node would refuse the other members, because it cannot recognize their user. A lone node still starts, because its
/// own process needs no socket.
pub(crate) fn check_users_are_known(config: &Config, socket: &ListenSocket) -> Result<()> {
    let is_needed = is_private(config) && has_others(config) && !may_stay_open(config);
    match is_needed.then(|| obstacle(socket)) {
        Some(Some(obstacle)) => Err(Error::invalid(format!(
            "the node at {} has no certificate, and would refuse the other members, because {obstacle}",
            config.address
        ))),
        _ => Ok(()),
    }
}

/// Gets the key for a process that may fork before any process runs the node.
pub(crate) fn keep_key_early(config: &Config) {
    // Only the listener can decide whether a node that may stay open gets a key.
    if is_private(config) && !may_stay_open(config) {
        keep_key(config, config.address.clone());
    }
}

/// Logs that the port is open to other hosts, as a warning unless the user has chosen that.
pub(crate) fn warn_if_open(config: &Config) {
    let bound = config.bind.as_ref().unwrap_or(&config.address);
    if config.tls.is_none() && !bound.is_local() && !is_private(config) {
        log::warn_if(
            config.options.access != Access::Waived,
            format_args!(
                "the node at {} does not use TLS: everyone who reaches {bound} can read and change every database and the \
                 members (see docs/operating/security.md)",
                config.address
            ),
        );
    }
}

fn owner(dir: &Path) -> u32 {
    fs::metadata(dir).map_or(sys::user(), |it| it.uid())
}

/// Reads or creates the key, and keeps it for this process and its children. A full disk must not prevent a start, so a failure
/// only leaves the node without a key.
fn keep_key(config: &Config, address: Address) -> Option<Key> {
    // A maintenance command never changes its user, and the key file would end `may_stay_open`.
    if config.options.access == Access::Maintenance {
        return None;
    }
    let (path, owner) = (config.dir.join(KEY_FILE), owner(&config.dir));
    let key = read_or_create(&path, owner).inspect_err(|error| {
        log::warn(format_args!(
            "processes that change their user cannot reach the node at {address}: {}: {error}",
            path.display()
        ));
    });
    let credential = Credential {
        address,
        members: config.cluster.clone(),
        user: sys::user(),
        owner,
        key: key.ok()?,
        lock_file: Some(config.dir.join(files::LOCK)),
    };
    credential.clone().remember();
    Some(credential.key)
}

/// Processes that come at the same time each append a key, and all use the first one.
fn read_or_create(path: &Path, owner: u32) -> io::Result<Key> {
    let mut options = File::options();
    // The directory's owner must not direct root to another file, and a pipe must not block.
    (options.read(true).mode(0o600)).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    match options.clone().append(true).create_new(true).open(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        // Only root can change the file's owner, and only a file that root has created needs that change.
        created => drop(fchown(created?, Some(owner), None)),
    }
    let mut file = options.open(path)?;
    if file.metadata().is_ok_and(|it| it.is_file() && it.len() == 0) {
        let mut writer = options.append(true).open(path)?;
        writer.write_all(format!("{}\n", key::generate()?).as_bytes())?;
        writer.sync_all()?;
    }
    let mut key = Key::default();
    match file.read_exact(&mut key) {
        Ok(()) if key.iter().all(u8::is_ascii_hexdigit) => Ok(key),
        _ => Err(io::Error::other(
            "it is no node's key. What to do: move it away, and restart",
        )),
    }
}
