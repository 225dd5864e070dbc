//! Keeps what the store needs to know about the other members: whether there are any, and whether all of them keep their
//! databases on disk.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use super::Store;
use super::fault::{Fault, Result};

#[derive(Default)]
pub(super) struct Members {
    /// The ids of the other members.
    others: Vec<u64>,
    /// The ids of the members that, according to their last answer, store their databases on disk rather than in memory.
    in_files: BTreeSet<u64>,
    /// Whether this node's databases had a different checksum than another member's databases when they were last compared.
    pub(super) differs: bool,
    pub(super) mismatches: u64,
}

impl Store {
    /// Sets the ids of the other members.
    pub fn set_members(&self, others: &[u64]) {
        let mut members = self.members.lock();
        if members.others != others {
            members.others = others.to_vec();
            self.blocks.damage.has_peers.store(!others.is_empty(), Relaxed);
            self.wake();
        }
    }

    pub fn has_peers(&self) -> bool {
        self.blocks.damage.has_peers.load(Relaxed)
    }

    /// Records where `member` stores its databases, according to its own report: in files if `is_in_files` is true, otherwise in
    /// memory. The record is kept while the member is down.
    pub fn note_mode(&self, member: u64, is_in_files: bool) {
        let in_files = &mut self.members.lock().in_files;
        match is_in_files {
            true => in_files.insert(member),
            false => in_files.remove(&member),
        };
    }

    /// Records the result of comparing the checksum of this node's databases with the other members' checksums. `differs` is true
    /// if there was a mismatch. Returns true if the mismatch is new, that is, if the previous comparison found none.
    pub fn note_comparison(&self, differs: bool) -> bool {
        let mut members = self.members.lock();
        let is_new = !std::mem::replace(&mut members.differs, differs) && differs;
        members.mismatches += u64::from(is_new);
        is_new
    }

    /// Fails unless all members store their databases in files rather than in memory, because only then may a large transaction
    /// be split into several log entries.
    pub fn check_large_transactions(&self) -> Result<()> {
        let members = self.members.lock();
        let who = match members.others.iter().find(|id| !members.in_files.contains(id)) {
            _ if !self.is_in_files() => "this node uses memory mode".to_owned(),
            Some(id) => format!("node {id} uses memory mode, or has not answered since this node started"),
            None => return Ok(()),
        };
        Err(Fault::Refused(format!(
            "Larger transactions need file mode (--storage file) on every member, and {who}"
        )))
    }
}
