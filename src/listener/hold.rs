//! Blocks clients in other processes from opening databases while this process restores them from a backup, or while a lone
//! node's start looks for another cluster. The block is called a *hold*. A node that waits to found a cluster refuses everything.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::wire::{Header, Refused, Request};

/// The type codes of the OPEN and DUMP requests. No other request names a database, so blocking these two keeps clients from
/// reaching one.
pub(super) const OPEN: u8 = 3;
const DUMP: u8 = 15;
/// The type code of the request that adds a member.
const ADD: u8 = 12;
/// The dqlite engine's error code for "not the leader". A client that receives it searches for the leader again and retries the
/// request until the client's timeout expires.
pub(super) const NOT_LEADER: u64 = 10250;

#[derive(Default)]
pub(crate) struct Hold {
    /// None if clients are not blocked. Otherwise the name of the only database that they may open, or an empty string if all
    /// databases are blocked.
    exception: Mutex<Option<String>>,
    has_begun: AtomicBool,
    is_unchecked: AtomicBool,
    /// The node has restarted as its cluster's only member.
    resumes_alone: AtomicBool,
    /// The code and the message with which every request fails.
    refusal: Option<(u64, String)>,
}

impl Hold {
    pub(crate) fn refusing_all(code: u64, message: String) -> Self {
        Self {
            refusal: Some((code, message)),
            ..Self::default()
        }
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        self.is_unchecked.load(Ordering::Acquire)
    }

    /// Blocks all databases and new members while it is unknown whether the node may serve, independently of a restore.
    pub(crate) fn set_unchecked(&self, is_unchecked: bool) {
        self.is_unchecked.store(is_unchecked, Ordering::Release);
    }

    pub(crate) fn set_resumes_alone(&self, resumes_alone: bool) {
        self.resumes_alone.store(resumes_alone, Ordering::Release);
    }

    /// Blocks clients from opening any database except `exception`.
    pub(crate) fn begin(&self, exception: &str) {
        *self.exception.lock() = Some(exception.to_owned());
        self.has_begun.store(true, Ordering::Release);
    }

    /// Returns true if this process restores the node's databases, or has restored them.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Acquire)
    }

    pub(crate) fn is_on(&self) -> bool {
        self.exception.lock().is_some()
    }

    pub(crate) fn end(&self) {
        *self.exception.lock() = None;
    }

    /// Fails if a restore is blocking clients and the request opens or dumps a database. The database named in `begin` is exempt.
    /// A hold without such a database waits for a restore from outside, and admits its sessions.
    pub(super) fn check(&self, header: Header, body: &[u8]) -> Result<(), Refused> {
        if let Some((code, message)) = self.refusal.clone() {
            return Err(Refused { code, message });
        }
        // With a second member, this cluster would win against a lone node that has acknowledged writes.
        if matches!(header.kind, OPEN | DUMP | ADD) && self.is_unchecked() {
            return Err(Refused {
                code: NOT_LEADER,
                message: "the node is starting, and asks the listed nodes for their clusters".to_owned(),
            });
        }
        // Refuse new members during this hold. They would not hold clients back, and would serve this node's old data once it has
        // stopped.
        if header.kind == ADD
            && self.resumes_alone.load(Ordering::Acquire)
            && self.exception.lock().as_deref() == Some("")
        {
            return Err(Refused {
                code: NOT_LEADER,
                message:
                    "the cluster's only member waits for a restore or for the store of its backup, and accepts members \
                          afterwards. Its log tells what it waits for"
                        .to_owned(),
            });
        }
        if !matches!(header.kind, OPEN | DUMP) {
            return Ok(());
        }
        match (&*self.exception.lock(), Request::decode(header, body)?) {
            (Some(exception), Request::Open { flags, .. })
                if exception.is_empty() && flags & Request::OPEN_FOR_RESTORE != 0 =>
            {
                Ok(())
            }
            (Some(exception), Request::Open { name, .. } | Request::Dump { name }) if name != exception.as_bytes() => {
                Err(Refused {
                    code: NOT_LEADER,
                    message: "the cluster is being restored, or waits for the store of its backup, and accepts clients afterwards. \
                              The node's log tells what it waits for"
                        .to_owned(),
                })
            }
            _ => Ok(()),
        }
    }
}
