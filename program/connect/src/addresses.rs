//! Turns the CLUSTER argument into addresses.

use std::path::Path;
use std::sync::OnceLock;

use dqlitepy::Client;
use dqlitepy_base::failure::{Failure, Result};

use super::arguments::Connect;
use super::certificate::choose_certificate;
use super::list;
use super::marker::Marker;
use super::session::Connection;
use super::stopped::note_directory;

/// Resolves the CLUSTER argument to a client's address list (see `list`), and selects the certificate. The argument is a list of
/// addresses, a data directory or the folder of `run` that contains it, a cluster.yaml or a marker.
pub fn prepare(cluster: &str, options: &Connect) -> Result<String> {
    if let Some(marker) = Marker::read(cluster) {
        return marker?.prepare(options);
    }
    if std::fs::read_dir(cluster).is_err_and(|error| error.kind() == std::io::ErrorKind::NotConnected) {
        return Err(Failure::new(format!(
            "a killed `run --mount` has left its mount at {cluster}. What to do: start it again, or repeat \
             `fusermount3 -uz FOLDER` until the files appear"
        )));
    }
    let path = &*dqlitepy_folder::data_directory(Path::new(cluster));
    let (addresses, dir) = if path.exists() {
        let dir = if path.is_dir() { Some(path) } else { path.parent() };
        let stored = dqlitepy::directory_cluster(path)?;
        match dir.is_some_and(|it| it.join("info.yaml").exists()) {
            true => (list::identified(&stored, None), dir),
            false => (stored, dir),
        }
    } else if cluster.contains("://") {
        return Err(Failure::new(format!(
            "{cluster} is a URL. What to do: write a member's address as host:port, as in its --address"
        )));
    } else if cluster.contains('/') {
        return Err(Failure::new(format!(
            "there is no file or directory {cluster}. The first node of a new cluster creates its directory only when all hosts \
             of its list run; its log names the missing ones"
        )));
    } else {
        (cluster.to_owned(), None)
    };
    dir.into_iter().for_each(note_directory);
    choose_certificate(options, dir, &addresses)?;
    Ok(addresses)
}

/// Returns the address of the node whose data directory the CLUSTER argument names, directly or through a marker.
pub fn own_address(cluster: &str) -> Option<String> {
    let dir = match Marker::read(cluster) {
        Some(marker) => marker.ok()?.file("dir")?,
        None => cluster.to_owned(),
    };
    let info = dqlitepy_folder::data_directory(Path::new(&dir)).join("info.yaml");
    dqlitepy::directory_addresses(info).ok()?.pop()
}

/// Calls `prepare`, and adds the timeouts. Without `--timeout`, a statement may take `default_seconds`.
pub fn connection(cluster: &str, options: &Connect, default_seconds: u32) -> Result<Connection> {
    // The library remembers the members for as long as a client with these addresses exists. Commands such as `backup --follow`
    // open short sessions, and must outlive the listed hosts.
    static KEPT: OnceLock<Option<Client>> = OnceLock::new();
    let addresses = prepare(cluster, options)?;
    KEPT.get_or_init(|| Client::new(&[&addresses]).ok());
    Ok(Connection {
        addresses,
        timeout_ms: options.timeout_ms(default_seconds),
        leader_timeout_ms: options.timeout_ms(Connection::LEADER_SECONDS),
    })
}
