//! Keeps the list of the cluster's members in memory and in cluster.yaml.

use std::sync::atomic::Ordering;

use super::{EngineCallbacks, dir_gone};
use crate::error::Result;
use crate::net::Address;
use crate::node::config::Config;
use crate::node::directory::doubt::with_voters;
use crate::node::directory::files::{self, Entry};

impl EngineCallbacks {
    /// Caches the addresses of all `members` except this node.
    pub(crate) fn learn(&self, members: &[Entry]) {
        *self.others.lock() = members
            .iter()
            .filter(|member| member.address != self.me.address)
            .filter_map(|member| Address::parse_peer(&member.address, "address").ok())
            .collect();
    }

    /// Returns the other members' addresses.
    pub(crate) fn others(&self) -> Vec<Address> {
        self.others.lock().clone()
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Records whether the node was removed from its cluster, and returns the previous value.
    pub(crate) fn set_removed(&self, removed: bool) -> bool {
        self.removed.swap(removed, Ordering::Relaxed)
    }

    pub(crate) fn moves(&self) -> u64 {
        *self.moves.lock()
    }

    pub(crate) fn lists(&self) -> u64 {
        self.lists.load(Ordering::Acquire)
    }

    /// Stores the member list in memory and on disk. Stores nothing and returns false if the node has switched to another cluster
    /// since the list was fetched. To detect that, pass the value that `moves()` returned before the fetch.
    ///
    /// `lists` is what `lists()` returned before the fetch. If raft has got another list since then, the file keeps its voters.
    pub(crate) fn keep(&self, members: &[Entry], moves: u64, lists: u64) -> Result<bool> {
        self.unless_moved(moves, || {
            self.learn(members);
            if lists == self.lists() {
                return self.store_members(members);
            }
            self.store_members(&with_voters(members, &files::load_cluster(&self.dir)))
        })
    }

    fn store_members(&self, members: &[Entry]) -> Result<()> {
        if members.len() > 1 {
            self.identity.note_other_members()?;
        }
        // After a failure, the file may have its new content without being durable.
        if self.is_list_unsynced.swap(true, Ordering::Relaxed) {
            files::sync(&self.dir)?;
        }
        files::store_cluster(&self.dir, members)?;
        self.is_list_unsynced.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Calls `store` and returns true, unless the node has switched to another cluster. `moves` is a value that `moves()`
    /// returned earlier. Only a switch since that call counts.
    pub(crate) fn unless_moved(&self, moves: u64, store: impl FnOnce() -> Result<()>) -> Result<bool> {
        let now = self.moves.lock();
        if *now != moves {
            return Ok(false);
        }
        store().map(|()| true)
    }

    /// Forgets the current cluster, and stores the members of the one that the node will join.
    pub(crate) fn leave_for(&self, members: &[Entry]) -> Result<()> {
        let mut now = self.moves.lock();
        *now += 1;
        self.identity.forget()?;
        self.learn(members);
        files::store_cluster(&self.dir, members)
    }

    /// Returns the addresses to ask for the leader: the last known members, then the configured list.
    pub(crate) fn peers(&self, config: &Config) -> Vec<Address> {
        let mut peers = self.others();
        let listed = config
            .cluster
            .iter()
            .filter(|address| address.to_string() != self.me.address);
        for address in listed {
            if !peers.contains(address) {
                peers.push(address.clone());
            }
        }
        peers
    }

    /// Adds the voters of a list that raft is about to store to cluster.yaml.
    pub(super) fn store_voters(&self, members: &[Entry]) -> Result<()> {
        let _writing = self.moves.lock();
        self.lists.fetch_add(1, Ordering::Release);
        let stored = files::load_cluster(&self.dir);
        let all = with_voters(if stored.is_empty() { members } else { &stored }, members);
        if all == stored {
            return match self.is_list_unsynced.load(Ordering::Relaxed) {
                true => files::sync(&self.dir),
                false => Ok(()),
            };
        }
        // The directory may belong to another node by now.
        self.check()?;
        if self.is_dir_gone() {
            return Err(dir_gone(&self.dir));
        }
        self.store_members(&all)
    }
}
