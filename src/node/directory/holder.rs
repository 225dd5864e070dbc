//! Finds out which process runs this host's node, so that error messages can name it.

use std::fs::{self, File};
use std::path::Path;
use std::process;

use dqlitepy_os::flock;

use crate::net::Address;
use crate::node::directory::claims::{Claims, network_of};
use crate::node::directory::files;

/// Returns a message that names the process running the node in `dir`, and why it may not answer. Returns None if no other
/// process is found.
pub(crate) fn describe(dir: &Path) -> Option<String> {
    let pid = flock::holder(&dir.join(files::LOCK)).or_else(|| flock::holder(dir));
    describe_holder(dir, pid)
}

/// Like `describe`, for a process that is attached to the node. It ignores processes that only wait to run it.
pub(super) fn describe_service(dir: &Path) -> Option<String> {
    describe_holder(dir, flock::holder(&dir.join(files::LOCK)))
}

fn describe_holder(dir: &Path, pid: Option<u32>) -> Option<String> {
    let pid = pid.filter(|pid| *pid != process::id());
    let Some(network) = describe_network(dir, pid) else {
        return pid.map(describe_process);
    };
    // An address that is not local may be reachable from this namespace. In that case the node's process is the cause.
    let me = files::load_info(dir).ok().flatten();
    let is_local = me.is_some_and(|me| Address::parse_peer(&me.address, "address").is_ok_and(|it| it.is_local()));
    Some(match pid.filter(|_| !is_local) {
        Some(pid) => format!("{network}. If the address is reachable: {}", describe_process(pid)),
        None => network,
    })
}

/// Returns None unless the node is known to run in another network namespace.
fn describe_network(dir: &Path, pid: Option<u32>) -> Option<String> {
    let claimed = File::open(dir).ok().and_then(|dir| Claims(dir).network());
    let theirs = claimed.or_else(|| network_of(&pid?.to_string()))?;
    let ours = network_of("thread-self").filter(|ours| *ours != theirs)?;
    Some(format!(
        "the node in {} runs in the network namespace {theirs}, and this process in {ours}, as in containers that share only a \
         volume. What to do: share the network too (Docker: --network container:NAME), or connect without dir and address to a \
         node that listens beyond loopback",
        dir.display()
    ))
}

fn describe_process(pid: u32) -> String {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let advice = match field("State:").is_some_and(|state| state.starts_with(['T', 't'])) {
        true => "and is suspended: resume or end it",
        false => "and stops all others if it hangs or is frozen",
    };
    format!(
        "process {pid} ({}) runs this host's node, {advice}. With `dqlitepy run` the node has a process of its own",
        field("Name:").unwrap_or("unknown")
    )
}
