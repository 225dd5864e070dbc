//! Refuses clients from other processes while the node's own process restores the databases. This state is called a *hold*.

use parking_lot::Mutex;

use crate::wire::{Header, Refused, Request};

/// OPEN and DUMP are the only request types that name a database. Any other access to a database requires an earlier OPEN.
const OPEN: u8 = 3;
const DUMP: u8 = 15;
/// The engine's error code for "not the leader". On this code, clients search for the leader again and retry until their timeout.
const NOT_LEADER: u64 = 10250;

#[derive(Default)]
pub(crate) struct Hold {
    /// While clients are blocked, the only database that they may still open (none if the name is empty). None while clients are
    /// not blocked.
    exception: Mutex<Option<String>>,
}

impl Hold {
    /// Blocks clients from opening any database except `exception`.
    pub(crate) fn begin(&self, exception: &str) {
        *self.exception.lock() = Some(exception.to_owned());
    }

    pub(crate) fn end(&self) {
        *self.exception.lock() = None;
    }

    /// Fails if clients are blocked and the request opens or dumps a database other than the one passed to `begin`.
    pub(super) fn check(&self, header: Header, body: &[u8]) -> Result<(), Refused> {
        if !matches!(header.kind, OPEN | DUMP) {
            return Ok(());
        }
        match (&*self.exception.lock(), Request::decode(header, body)?) {
            (Some(exception), Request::Open { name, .. } | Request::Dump { name }) if name != exception.as_bytes() => {
                Err(Refused {
                    code: NOT_LEADER,
                    message: "the cluster is being restored, and accepts clients when that is complete".to_owned(),
                })
            }
            _ => Ok(()),
        }
    }
}
