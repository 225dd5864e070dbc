//! Keeps a client that has its addresses from a copy of a data directory away from the original's cluster.
//!
//! A copy has the same ids and members. Its only sign is that its member answers although no node runs in the directory. The
//! directory of a member that is down therefore always passes.

use std::time::Instant;

use dqlitepy_os::flock;

use crate::client::connection::before_fallback;
use crate::client::leader::dialer::Dialer;
use crate::client::leader::expected::{Expected, LockFile};
use crate::client::leader::inquirer::Found;
use crate::client::leader::survey::{Report, survey};
use crate::error::{Error, Kind, Result};

/// Fails if the directory's member runs elsewhere in the cluster of `leader`. Sends no request while a node runs in the directory.
pub(super) fn refuse(expected: &Expected, dialer: &Dialer, leader: &Found, deadline: Instant) -> Result<()> {
    let Expected::Directory(own, LockFile(lock)) = expected else {
        return Ok(());
    };
    if flock::is_held(lock) {
        return Ok(());
    }
    // The member may have moved since the copy was made. A leader of go-dqlite leaves no roster.
    let (cluster, places) = match &leader.roster {
        Some(roster) => {
            let member = roster.members.iter().filter(|it| it.id == own.node);
            (roster.cluster, member.map(|it| it.address.clone()).collect())
        }
        None => (own.cluster, dialer.contacts.listed.clone()),
    };
    let is_member =
        |it: &Report| (it.node.occupant()).is_some_and(|it| (it.cluster, it.node) == (cluster, Some(own.node)));
    let ask = |places: &[String]| {
        survey(dialer, places, before_fallback(deadline), |all| {
            all.iter().any(is_member)
        })
    };
    let address = match leader.roster.is_some() && places.contains(&leader.address) {
        true => Some(leader.address.clone()),
        false => ask(&places)?.reports.into_iter().find(is_member).map(|it| it.address),
    };
    // Try the lock only now, because holding it could make a start fail. The attempt also fails if the directory has moved together
    // with its running node.
    let Some((address, _lock)) = address.and_then(|it| Some((it, flock::share(lock)?))) else {
        return Ok(());
    };
    // Ask again, because the member may have run in this very directory and stopped since. The lock now prevents a new start.
    let again = ask(std::slice::from_ref(&address))?;
    if !again.reports.iter().any(is_member) && again.silent.iter().all(|(_, why)| why.kind() != Kind::Timeout) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "no node runs in {}, but its member answers at {address} from another directory, so one is a copy of the other. What to \
         do: to use the running cluster, name that node's own directory, or its address. To work on the data in this directory, \
         run `dqlitepy extract` on it",
        lock.parent().unwrap_or(lock).display()
    )))
}
