//! Ends a handover early when the cluster has no leader, as when all members stop together.
//!
//! A shorter deadline would not do, because the member that takes the vote may need all of it to catch up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::connection::interrupt::WakeSlot;
use crate::client::connection::queries::members;
use crate::client::leader::connector::Connector;
use crate::client::membership::probe::probe;
use crate::error::{Error, Kind, Result};
use crate::wire::Role;
use crate::{limits, sys};

const PAUSE: Duration = Duration::from_millis(100);
/// How long a majority gets to elect a leader. Docker kills a container 10 s after it has asked it to stop.
const ELECTION: Duration = Duration::from_secs(4);

/// Runs `body`, and ends it with `Kind::NoLeader` once the cluster of the node at `address` has no leader. Closes `call`.
pub fn while_led(
    connector: &Connector,
    address: &str,
    call: &Arc<WakeSlot>,
    body: impl FnOnce(&Connector) -> Result<()>,
) -> Result<()> {
    let (watcher, watched, address) = (connector.for_call(&call.child()?), Arc::clone(call), address.to_owned());
    // Without a thread, only the body's deadline applies.
    let _ = sys::spawn("dqlite-probe", move || {
        while watcher.pause(PAUSE).is_ok() {
            if let Err(error) = find_leader(&watcher, &address) {
                watched.close(error);
            }
        }
    });
    let done = body(&connector.for_call(call)).map_err(|error| match call.check() {
        Err(ended) if error.kind() != Kind::Unknown => ended,
        _ => error,
    });
    call.close(Error::new(Kind::Shutdown, "the call has ended"));
    done
}

fn find_leader(connector: &Connector, address: &str) -> Result<()> {
    let within = |time| connector.leader(Instant::now() + time).map(drop);
    within(limits::QUICK).or_else(|error| match has_majority(connector, address) {
        Ok(false) => Err(error),
        _ => within(ELECTION),
    })
}

fn has_majority(connector: &Connector, address: &str) -> Result<bool> {
    let deadline = Instant::now() + limits::PROBE;
    let mut voters = members(&mut connector.dial(address, deadline)?, deadline)?;
    voters.retain(|member| member.role == Role::Voter);
    let peers = probe(connector, &voters, deadline);
    Ok(peers.iter().filter(|peer| peer.online).count() > voters.len() / 2)
}
