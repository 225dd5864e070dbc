//! Passes the key of a private node on to the program, whose processes may change their user (src/node/directory/access.rs).

use std::fs;
use std::net::ToSocketAddrs;
use std::path::Path;

use super::options::Run;

const FILE: &str = "private.key";
const KEY_DIGITS: usize = 32;

/// Returns the extension's setting that admits the program's processes, or nothing if the node has no key. The node must run.
pub(super) fn extension_setting(options: &Run, directory: &Path, address: &str) -> Vec<String> {
    // Only a node on loopback has the Unix socket that takes the key. Otherwise the key file may be left from an earlier address.
    let bind = options.node.bind.as_deref().unwrap_or(address);
    let has_socket = (bind.to_socket_addrs()).is_ok_and(|mut all| all.all(|at| at.ip().is_loopback()));
    let content = fs::read_to_string(directory.join(FILE)).unwrap_or_default();
    let is_key = |key: &&str| key.bytes().all(|digit| digit.is_ascii_hexdigit());
    let key = content.get(..KEY_DIGITS).filter(is_key).filter(|_| has_socket);
    let user = rustix::process::geteuid().as_raw();
    let setting = |key| vec!["private_key".to_owned(), format!("{address} {user} {key}")];
    key.map(setting).unwrap_or_default()
}
