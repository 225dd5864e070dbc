//! Caps the memory of requests, answers and stored texts.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::fault::{Fault, Result};

/// A buffer up to this size is never refused, so that a COMMIT always gets through. The number of connections bounds their sum.
const SMALL: usize = 8 << 10;

pub(crate) struct Budget {
    total: usize,
    used: AtomicUsize,
}

/// A part of the budget, which returns to it on drop.
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    /// Only open transactions get the last quarter. Otherwise the writers that wait for the lock could starve its holder.
    pub(crate) in_transaction: bool,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(total: usize) -> Arc<Self> {
        let used = AtomicUsize::new(0);
        Arc::new(Self { total, used })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(crate) fn reservation(self: &Arc<Self>, in_transaction: bool) -> Reservation {
        Reservation {
            budget: Arc::clone(self),
            in_transaction,
            bytes: 0,
        }
    }
}

impl Reservation {
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<()> {
        let ceiling = self.budget.total / 4 * if self.in_transaction { 4 } else { 3 };
        let more = bytes.saturating_sub(self.bytes);
        let grown = |used: usize| Some(used + more).filter(|sum| *sum <= ceiling || bytes <= SMALL);
        if more > 0 && self.budget.used.fetch_update(Relaxed, Relaxed, grown).is_err() {
            let advice = match bytes > ceiling {
                true => "send or read less at once, or raise the member's memory limit",
                false => "try again when other requests have ended",
            };
            let total = self.budget.total >> 20;
            return Err(Fault::new(
                "BUFFERS_FULL",
                format!("the member's {total} MiB of buffers have no room; {advice}"),
            ));
        }
        self.bytes += more;
        Ok(())
    }

    /// Records memory that was freed, or that is in use already.
    pub(crate) fn set(&mut self, bytes: usize) {
        self.budget.used.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        self.bytes = bytes;
    }

    /// Keeps an answer in the budget until its client has received it.
    pub(crate) fn attach(mut self, mut content: Vec<u8>) -> Bytes {
        content.shrink_to(SMALL);
        self.set(content.len());
        Bytes::from_owner(Reserved { content, _room: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

struct Reserved {
    content: Vec<u8>,
    _room: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}
