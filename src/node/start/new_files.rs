//! Tracks the files that a node creates during startup, so that they can be removed if startup fails. Also binds the node's port.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::error::{Detail, Error, Kind, Result};
use crate::net::{self, Address, ListenSocket};
use crate::node::config::{Config, Goal};
use crate::node::directory::files::{self, Created, Entry};
use crate::raft_log::mark::MARK;

/// A record of the data directory's content before startup, so that a failed start can remove what it added.
pub(crate) struct NewFiles {
    dir: PathBuf,
    created: Created,
    /// The names of the files in the directory before startup. None if the directory already belonged to a node, in which case a
    /// failed start removes nothing.
    before: Option<Vec<String>>,
}

impl NewFiles {
    pub(crate) fn look(dir: &Path, created: Created) -> Result<Self> {
        let before = files::list(dir)?;
        let lived = files::has_raft_state(dir)? || files::load_info(dir)?.is_some();
        Ok(Self {
            dir: dir.to_owned(),
            created,
            before: (!lived).then_some(before),
        })
    }

    /// Removes the files and directories created during startup. Files are removed only if `prepared` is true, which means that
    /// this node held the directory's lock.
    pub(crate) fn undo(self, prepared: bool) {
        if let (Some(before), true) = (self.before, prepared) {
            for name in files::list(&self.dir).unwrap_or_default() {
                if !before.contains(&name) {
                    let _ = fs::remove_file(self.dir.join(name));
                }
            }
            if !before.iter().any(|name| name == MARK) {
                let _ = fs::remove_dir_all(self.dir.join(MARK));
            }
        }
        self.created.undo();
    }
}

/// Binds the node's port. Returns the socket, the bound address and the advertised address.
///
/// `known` is the content of info.yaml. If the configured port is 0 and `known` has the configured host, the port in `known` is
/// reused. In all other cases, port 0 selects a free port.
pub(crate) fn listen(config: &Config, known: Option<&Entry>) -> Result<(ListenSocket, Address, String)> {
    let mut address = config.address.clone();
    if let (0, Some(known)) = (address.port(), known) {
        let before = Address::parse_peer(&known.address, "address in info.yaml")?;
        if before.host() == address.host() {
            address = before;
        }
    }
    let bind = match &config.bind {
        Some(bind) if bind.port() == 0 => bind.with_port(address.port()),
        Some(bind) => bind.clone(),
        None => address.clone(),
    };
    let (listener, bound) =
        net::listen(&bind).map_err(|error| await_name(config, &bind, name_sharing(error, &config.dir)))?;
    if address.port() == 0 {
        address = address.with_port(bound.port());
    }
    Ok((listener, bind.with_port(bound.port()), address.to_string()))
}

/// Workers that start together meet at the port, before any of them has locked the directory.
fn name_sharing(error: Error, dir: &Path) -> Error {
    match error.detail() == Detail::InUse {
        true => error.with(format!(
            "each data directory needs its own port, and this node uses {}. Within one directory, {}",
            dir.display(),
            files::SHARING
        )),
        false => error,
    }
}

/// Makes a failure to bind to a host name retryable, by converting `error` to `Kind::NoLeader`. This applies only if the node is
/// configured with a list of cluster addresses. A retry can help in a new container, where the name may not resolve yet, or may
/// still resolve to the previous container.
fn await_name(config: &Config, bind: &Address, error: Error) -> Error {
    let is_name = bind.host().parse::<IpAddr>().is_err();
    let may_wait = config.goal == Goal::Serve && !config.cluster.is_empty();
    if !(is_name && may_wait && matches!(error.kind(), Kind::Invalid | Kind::Timeout)) {
        return error;
    }
    let message = format!(
        "the node at {} waits for its name to resolve to this host: {error}",
        config.address
    );
    Error::new(Kind::NoLeader, message)
}
