//! Remembers the result (*receipt*) of each client connection's last write, and decides whether a write request was committed.

use std::collections::HashMap;

use super::format::{Receipt, read_command};

/// The maximum size in bytes of the table of receipts (stored results of writes). It is enough for about 65,000 receipts without
/// result rows. When the table exceeds this size, the older half of the receipts is evicted.
const CAPACITY: usize = 8 << 20;
/// The hash map's memory overhead per stored receipt, in bytes, at the map's lowest load factor.
const OVERHEAD: usize = 128;

/// A query for the outcome of a write request.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// The Raft term of the leader that the write was sent to. If the write was committed, its log entry has this term.
    pub term: u64,
    pub writer: u64,
    pub request: u64,
    /// A lower bound for the write's log index: an index that was already committed when the write was sent.
    pub since: u64,
    /// An upper bound for the log index of the write that the client asks about, or 0 if unknown. The client takes it from
    /// an earlier "not decided yet" answer (`Outcome::NotYet`).
    pub fence: u64,
}

/// The Raft state of the node that is asked for the outcome of a write.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    pub applied_index: u64,
    pub applied_term: u64,
    pub last_index: u64,
    /// The node's Raft term if it is the leader, otherwise 0.
    pub leads_in: u64,
    /// Whether the client's original connection is still open on this node, so that the request may yet arrive or be running.
    pub is_connected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// The write may still be committed. The client must ask again, and pass this variant's `fence` (an upper bound for the
    /// write's log index) as `Question::fence`.
    NotYet {
        fence: u64,
    },
    Applied(Receipt<'a>),
    /// The request has not been committed, and never will be.
    NotApplied,
    Forgotten,
}

struct Kept {
    index: u64,
    /// The write's result without its payload, which is stored separately in `payload`.
    receipt: Receipt<'static>,
    payload: Option<Box<[u8]>>,
}

impl Kept {
    fn size(&self) -> usize {
        OVERHEAD + self.payload.as_ref().map_or(0, |payload| payload.len())
    }
}

/// A table of the result (receipt) of each client connection's latest applied write. The table is not replicated, so it may
/// differ between members.
#[derive(Default)]
pub struct Table {
    last: HashMap<u64, Kept>,
    size: usize,
    /// The highest log index whose write results may be missing from the table. The table is complete for all later entries.
    gap_until: u64,
}

impl Table {
    /// Stores the receipts (write results) from a Raft log entry that has just been applied. `index` is the entry's log index,
    /// and `command` is its payload.
    pub fn note(&mut self, index: u64, command: &[u8]) {
        let mut is_complete = true;
        let read = read_command(command, |receipt| is_complete &= self.keep(index, receipt).is_some());
        if read.is_none() || !is_complete {
            self.skip_to(index);
        }
        while self.size > CAPACITY {
            self.forget_older_half();
        }
    }

    /// Records that the log entries up to `index` were replaced by a snapshot, so their write results are missing from the table.
    pub fn skip_to(&mut self, index: u64) {
        self.gap_until = self.gap_until.max(index);
    }

    /// Stores a receipt (write result) from the log entry `index`. Returns None if memory runs out.
    fn keep(&mut self, index: u64, receipt: Receipt<'_>) -> Option<()> {
        let payload = receipt.payload.and_then(|payload| {
            let mut copy = Vec::new();
            copy.try_reserve_exact(payload.len()).ok()?;
            copy.extend_from_slice(payload);
            Some(copy.into_boxed_slice())
        });
        let receipt = Receipt {
            payload: None,
            ..receipt
        };
        let kept = Kept {
            index,
            receipt,
            payload,
        };
        self.last.try_reserve(1).ok()?;
        self.size += kept.size();
        self.size -= self.last.insert(receipt.writer, kept).map_or(0, |old| old.size());
        Some(())
    }

    fn forget_older_half(&mut self) {
        let indexes = || self.last.values().map(|kept| u128::from(kept.index));
        let mean = (indexes().sum::<u128>() / self.last.len().max(1) as u128) as u64;
        self.last.retain(|_, kept| kept.index > mean);
        self.size = self.last.values().map(Kept::size).sum();
        self.skip_to(mean);
    }

    /// Decides whether a write was committed. `question` identifies the write.
    ///
    /// The callback `command` takes the index of an applied log entry and returns the entry's payload. It returns None if the
    /// entry is no longer in memory, and an empty slice if the entry is not a command.
    pub fn outcome<'a>(
        &'a self,
        question: &Question,
        node: &Standing,
        command: impl Fn(u64) -> Option<&'a [u8]>,
    ) -> Outcome<'a> {
        let kept = self.last.get(&question.writer);
        if let Some(kept) = kept.filter(|kept| kept.receipt.request >= question.request) {
            let payload = kept.payload.as_deref();
            return match kept.receipt.request == question.request {
                true => Outcome::Applied(Receipt {
                    payload,
                    ..kept.receipt
                }),
                // A client asks only for its last request.
                false => Outcome::Forgotten,
            };
        }
        if let Some(fence) = pending_fence(question, node) {
            return Outcome::NotYet { fence };
        }
        // The request came after the writer's previous receipt. Look for it where the table has a gap.
        let after = kept.map_or(question.since, |kept| kept.index.max(question.since));
        for index in (after.saturating_add(1)..=self.gap_until).rev() {
            let mut found = None;
            let take = |receipt: Receipt<'a>| found = found.or((receipt.writer == question.writer).then_some(receipt));
            if command(index).and_then(|command| read_command(command, take)).is_none() {
                return Outcome::Forgotten;
            }
            match found {
                Some(receipt) if receipt.request == question.request => return Outcome::Applied(receipt),
                Some(receipt) if receipt.request > question.request => return Outcome::Forgotten,
                Some(_) => break,
                None => {}
            }
        }
        Outcome::NotApplied
    }
}

/// Checks whether the write that `question` asks about could be in a log entry that `node` has not applied yet. Returns None if
/// not. Otherwise returns an upper bound for that entry's index, or Some(0) if no bound is known yet.
fn pending_fence(question: &Question, node: &Standing) -> Option<u64> {
    // Terms rise along the log. Merely knowing a later leader is not enough: if it commits nothing, the old one may return.
    if node.applied_term > question.term {
        return None;
    }
    if node.leads_in != question.term || node.is_connected {
        return Some(0);
    }
    // Without the connection this leader appends no further entry for the writer, so all are in its log already.
    let fence = match question.fence {
        0 => node.last_index,
        fence => fence.min(node.last_index),
    };
    (node.applied_index < fence).then_some(fence)
}
