//! Refuses an address that the other members cannot reach, such as the 127.0.1.1 that Debian gives a host's own name.

use std::time::{Duration, Instant};

use crate::error::{Error, Result};
use crate::log;
use crate::net::Address;
use crate::node::config::Config;
use crate::tls::Tls;

const RESOLVE: Duration = Duration::from_secs(2);

/// Fails if the members could not connect to each other. If the node has run before (`has_started`), this only logs a warning.
pub(crate) fn check(config: &Config, has_started: bool) -> Result<()> {
    match check_names(config).and_then(|()| check_loopback(config)) {
        Err(error) if has_started => {
            log::warn(format_args!("node at {}: {error}", config.address));
            Ok(())
        }
        checked => checked,
    }
}

fn check_names(config: &Config) -> Result<()> {
    let mut secured = config
        .cluster
        .iter()
        .chain([&config.address])
        .filter(|_| config.tls.is_some());
    secured.try_for_each(|address| Tls::server_name(&address.host()).map(drop))
}

/// Fails if the node listens only on loopback, but its configured list of cluster addresses includes another host.
fn check_loopback(config: &Config) -> Result<()> {
    let deadline = Instant::now() + RESOLVE;
    // A name that has no address is somebody else's fault, and told elsewhere.
    let is_local = |address: &Address| address.is_loopback(deadline);
    if config.bind.is_some() || !is_local(&config.address).unwrap_or(false) {
        return Ok(());
    }
    let is_remote = |other: &&Address| !is_local(other).unwrap_or(true);
    let Some(other) = config.cluster.iter().find(is_remote) else {
        return Ok(());
    };
    let (address, host, port) = (&config.address, config.address.host(), config.address.port());
    Err(Error::invalid(format!(
        "{other} could not reach this node: on this host {host} is an address of the loopback device only. Correct the entry \
         of {host} in /etc/hosts or the address {address}, or set a bind address such as 0.0.0.0:{port} \
         with --bind (API: dqlitepy_node_set_bind_address, in Python the argument bind_address= of Node)"
    )))
}
