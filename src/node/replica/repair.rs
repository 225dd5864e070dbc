//! Repairs damaged pages with copies from other members. If that is not enough, replaces this node's databases with another
//! member's.

use std::time::{Duration, Instant};

use super::catch_up::fetch;
use super::peers::{Link, PATIENT, Peers, QUICK};
use crate::client::{Client, Member};
use crate::engine::store::Storage;
use crate::store::{Fault, Image, Listing, Result, page_of};

const AGAIN: Duration = Duration::from_secs(1);
/// The number of attempts, and the delay between them, while waiting for a member to apply as many entries as this node.
const ATTEMPTS: (u32, Duration) = (50, Duration::from_millis(100));

#[derive(Default)]
pub(super) struct Repair {
    /// If no other member supplies a copy of a damaged page, this node retries the repair periodically. This is the time of the
    /// last retry.
    last: Option<Instant>,
}

impl Repair {
    /// Tries to repair all database pages that are known to be damaged, with copies from other members. Returns the time of the
    /// next retry, or None if there is no damage or no member to ask.
    pub(super) fn run(&mut self, peers: &Peers<'_>, storage: &Storage) -> Option<Instant> {
        let store = &storage.store;
        let is_due = self.last.is_none_or(|last| last.elapsed() >= AGAIN);
        let mut damaged = store.damaged_pages();
        if damaged.is_empty() && !store.has_lost_node() {
            return None;
        }
        damaged.retain(|(_, has_failed)| is_due || !has_failed);
        let holders = if store.has_peers() { peers.holders() } else { Vec::new() };
        let links = holders
            .iter()
            .filter_map(|member| peers.link(&member.address, QUICK).ok());
        let mut links: Vec<Link> = links.collect();
        let mut needs_more = is_due && store.has_lost_node();
        for (id @ (number, _), has_failed) in damaged {
            let copy = links.iter_mut().find_map(|link| page_of(link, id).ok().flatten());
            if !has_failed || copy.is_some() {
                let names = store.databases_with(id);
                let name = names.first().map(|name| String::from_utf8_lossy(name));
                let outcome = match copy {
                    Some(_) => "It was replaced by another member's copy. Check this machine's memory and disk",
                    None => "No other member has supplied it yet; see docs/operating/faults.md",
                };
                let place = name.map_or_else(
                    || "an earlier state of a database".into(),
                    |name| format!("the database {name:?}"),
                );
                peers.warn(format_args!(
                    "page {number} of {place} does not match its checksum. {outcome}"
                ));
            }
            store.mend(id, copy.as_ref());
            // The others have changed the page since, and this node is not catching up.
            needs_more |= has_failed && copy.is_none() && !store.databases_with(id).is_empty();
        }
        if needs_more && links.iter().any(|link| !link.is_old) {
            replace_databases(peers, storage, &holders);
        }
        // The engine then looks whether the repair needs a snapshot.
        let _ = peers.node.status();
        if is_due {
            self.last = Some(Instant::now());
        }
        self.last.filter(|_| !holders.is_empty()).map(|last| last + AGAIN)
    }
}

/// Replaces this node's databases with a copy from the first member in `sources` that can supply one.
pub(super) fn replace_databases(peers: &Peers<'_>, storage: &Storage, sources: &[Member]) {
    // A leader that fails to hand over is repaired all the same, and its clients wait meanwhile.
    if peers.node.status().is_ok_and(|status| status.leads) {
        let _ = Client::with(peers.connector.for_call(peers.call)).transfer(0);
    }
    let mut image = storage.store.readable_image();
    for Member { id, address, .. } in sources {
        let link = peers.link(address, PATIENT);
        let replaced = link.and_then(|mut link| replace_from(peers, storage, &mut image, &mut link));
        storage.store.hold(false);
        match replaced {
            Ok(()) => {
                peers.warn(format_args!(
                    "its databases were made equal to those of node {id} at {address}"
                ));
                let _ = peers.node.status();
                return;
            }
            Err(fault) => peers.warn(format_args!("repairing its databases from {address} failed: {fault}")),
        }
    }
}

fn replace_from(peers: &Peers<'_>, storage: &Storage, image: &mut Image, link: &mut Link) -> Result<()> {
    let mut copy = |image: &mut Image| {
        let listing = Listing::of(link, None)?;
        let fetched = fetch(peers, storage, image, (&listing, link), &|| !storage.is_closed());
        listing.close(link);
        fetched.map(|_| listing.index)
    };
    // The first copy takes long, so entries are still applied during it.
    copy(image)?;
    let last_change = storage.store.hold(true);
    for _ in 0..ATTEMPTS.0 {
        let index = copy(image)?;
        if index >= last_change && storage.replace(image.clone(), index) {
            return Ok(());
        }
        let paused = peers.connector.pause(ATTEMPTS.1);
        paused.map_err(|error| Fault::Peer(error.message().into()))?;
    }
    Err(Fault::Peer("that member is behind this one".into()))
}
