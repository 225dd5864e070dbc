//! Finds what would make the library refuse a recovery, so that no plan is shown that cannot be carried out.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_connect::{self as connect, Connect};

use crate::commands::directory_report::{Directory, Problem};

/// How long the other members may take to say who leads. An election takes up to 6 s.
const LEADER_MS: u32 = 10_000;
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// Whether raft's own files are damaged. After any other problem the directory still has all its writes.
pub(super) fn is_in_log(problem: &Problem) -> bool {
    let file = &problem.file;
    let is_of_raft = ["open-", "snapshot-", "metadata", "manifest", "pages"]
        .iter()
        .any(|it| file.starts_with(it));
    problem.severe && (is_of_raft || file.starts_with(|first: char| first.is_ascii_digit()))
}

/// Refuses the directory with the newest log if its node could not start.
pub(super) fn check_files(base: &Directory) -> Result<()> {
    let name = &base.path;
    // A full disk names no file.
    let others = base
        .problems
        .iter()
        .filter(|it| it.severe && !it.file.is_empty() && !is_in_log(it));
    let others = Vec::from_iter(others.map(|it| format!("{} {}. What to do: {}", it.file, it.what, it.advice)));
    if !others.is_empty() {
        return Err(Failure::new(format!(
            "{name} has the newest log, but its {}. Recover again when dqlitepy doctor {name} passes",
            others.join(". Its ")
        )));
    }
    if base.is_damaged() {
        return Err(Failure::new(format!(
            "{name} has the newest log, and is damaged. What to do: see dqlitepy doctor {name}. If the other members are lost, \
             start its node once, which sets the damaged part aside, stop it, and recover again. Or leave this directory out"
        )));
    }
    Ok(())
}

fn others(found: &Directory) -> Vec<&str> {
    let others = found.members.iter().filter(|member| Some(member.id) != found.id());
    others.map(|member| member.address.as_str()).collect()
}

fn client(found: &Directory) -> Result<dqlitepy::Client> {
    let list = connect::prepare(&found.path, &Connect::default())?;
    connect::client(&connect::list::with_addresses(&list, &others(found)), LEADER_MS)
}

/// Returns the leader of the other members, if they have one. The cluster then needs no recovery.
pub(super) fn leader_of_others(found: &Directory) -> Result<Option<String>> {
    if others(found).is_empty() {
        return Ok(None);
    }
    Ok(client(found)?.leader().ok())
}

/// Refuses a recovery while the other members have a leader. A dry run also fails for a port that cannot be asked. A real
/// recovery leaves that to the library, which can tell a stalled member from another service.
pub(super) fn check_members(found: &Directory, is_dry_run: bool) -> Result<()> {
    let accepts = |place: SocketAddr| TcpStream::connect_timeout(&place, CONNECT_WITHIN).is_ok();
    let mut running = others(found);
    running.retain(|address| address.to_socket_addrs().is_ok_and(|mut places| places.any(accepts)));
    if running.is_empty() {
        return Ok(());
    }
    if let Ok(Some(leader)) = leader_of_others(found) {
        return Err(Failure::new(format!(
            "the cluster still has a leader, {leader}, which this node finds when it is started"
        )));
    }
    running.into_iter().filter(|_| is_dry_run).try_for_each(|address| {
        client(found)?.status(address).map(drop).map_err(|error| {
            Failure::new(format!(
                "a node may run at {address} and lead the cluster, but cannot be asked: {error}. What to do: stop it, or block its port"
            ))
        })
    })
}

/// Refuses an IP address at which the recovered node could not listen. The former one may be another host's.
pub(super) fn check_address(address: &str, is_new: bool) -> Result<()> {
    match address.parse::<SocketAddr>().map(TcpListener::bind) {
        Ok(Err(error)) if is_new || error.kind() == ErrorKind::AddrInUse => {
            Err(Failure::new(format!("the node cannot listen at {address}: {error}")))
        }
        _ => Ok(()),
    }
}
