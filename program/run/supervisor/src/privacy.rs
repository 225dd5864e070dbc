//! Decides whether the node is private. The file `private.key` in the data directory makes it so (src/listener/private.rs).

use std::fs::{self, File};
use std::io::Write;
use std::net::ToSocketAddrs;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_folder::protocol::TEMPORARY_PREFIX;
use ring::rand::{SystemRandom, generate};

use super::options::Run;

pub(super) const FILE: &str = "private.key";
const KEY_DIGITS: usize = 32;

/// Creates or removes the key before the node starts. `options` are still as the operator has given them.
pub(super) fn decide(options: &Run, directory: &Path, is_new: bool) -> Result<()> {
    let (node, path) = (&options.node, directory.join(FILE));
    let is_chosen = node.address.is_some() || node.bind.is_some() || !node.cluster.is_empty();
    if options.private && !is_alone_on_loopback(options, directory) {
        return Err(Failure::new(
            "--private needs a single node on a loopback address. What to do: leave it out, and protect the cluster with TLS",
        ));
    }
    // A second start by mistake must not open the running node's directory.
    let is_held = || dqlitepy::inspect_directory(directory).is_ok_and(|report| report["running"] == true);
    if options.private || (!is_chosen && (is_new || path.exists())) {
        if read_key(directory).is_none() {
            write_key(directory)?;
        }
    } else if path.exists() && !is_held() {
        fs::remove_file(&path).map_err(file_failed(&path))?;
        let text = "the node is no longer private, because --address, --bind or --cluster is given without --private";
        log::warn!("{text}");
    } else if !is_chosen && !directory.join("tls-only").exists() && is_alone_on_loopback(options, directory) {
        let text = "every user of this host can read and change the databases through the node's port. What to do: add \
            --private, or name the node's --address if other users need it";
        log::warn!("{text}");
    }
    Ok(())
}

/// Returns the extension's setting that admits the program's processes, or nothing if the node is not private.
pub(super) fn extension_setting(directory: &Path, address: &str) -> Vec<String> {
    let user = rustix::process::geteuid().as_raw();
    let setting = |key| vec!["private_key".to_owned(), format!("{address} {user} {key}")];
    read_key(directory).map(setting).unwrap_or_default()
}

fn is_alone_on_loopback(options: &Run, directory: &Path) -> bool {
    let node = &options.node;
    let members = dqlitepy::directory_addresses(directory).unwrap_or_default();
    let address = node.address.as_ref().or(members.first()).map(String::as_str);
    let is_loopback = |it: &str| (it.to_socket_addrs()).is_ok_and(|mut all| all.all(|at| at.ip().is_loopback()));
    let mut named = node.cluster.split(',').chain(node.bind.as_deref()).map(str::trim);
    members.len() <= 1 && address.is_none_or(is_loopback) && named.all(|it| it.is_empty() || Some(it) == address)
}

fn read_key(directory: &Path) -> Option<String> {
    let content = fs::read_to_string(directory.join(FILE)).ok()?;
    Some(content.trim_ascii().to_owned()).filter(|key| key.len() == KEY_DIGITS)
}

fn write_key(directory: &Path) -> Result<()> {
    let random = generate(&SystemRandom::new()).map_err(|_| Failure::new("the system gives no random numbers"))?;
    let (key, path) = (u128::from_le_bytes(random.expose()), directory.join(FILE));
    let write = || {
        let mut draft = tempfile::Builder::new()
            .prefix(TEMPORARY_PREFIX)
            .tempfile_in(directory)?;
        writeln!(draft, "{key:0KEY_DIGITS$x}")?;
        draft.as_file().sync_all()?;
        draft.persist(&path)?;
        File::open(directory)?.sync_all()
    };
    write().map_err(file_failed(&path))
}
