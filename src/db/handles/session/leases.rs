//! Opens leases through a session, and fences its commits with one.

use std::sync::Arc;
use std::time::Duration;

use super::SharedSession;
use crate::client::WakeSlot;
use crate::db::lease::{Keeper, Lease};
use crate::db::session::replay::LeaseCheck;
use crate::error::{Error, Result};
use crate::statements::restriction::Restriction;

impl SharedSession {
    /// Makes waits for this session's leases end when `node_calls` is closed.
    pub(crate) fn of_node(mut self, node_calls: Arc<WakeSlot>) -> Self {
        self.node_calls = node_calls;
        self
    }

    pub(crate) fn node_calls(&self) -> &Arc<WakeSlot> {
        &self.node_calls
    }

    pub(crate) fn open_lease(&self, name: &str, holder: &str, length: Duration) -> Result<Lease> {
        self.check_open()?;
        let mut shared = self.keeper.lock();
        let keeper = shared.upgrade().map_or_else(|| Keeper::start(&self.connector), Ok)?;
        *shared = Arc::downgrade(&keeper);
        Lease::new(keeper, name, holder, length, self.timeout.get(), &self.node_calls)
    }

    /// Sets the fence of later commits, with the handle of its lease.
    pub(crate) fn set_fence(&self, fence: Option<(u64, String)>, is_held: Option<LeaseCheck>) -> Result<()> {
        self.call(|core, _| {
            if core.in_transaction() {
                return Err(Error::misuse(
                    "a session's lease cannot change inside a transaction: commit or roll back first",
                ));
            }
            if fence.is_some() && core.settings.restriction != Restriction::Unrestricted {
                return Err(Error::misuse(
                    "a restricted session cannot use leases and fences: use another session",
                ));
            }
            if matches!((&core.settings.fence, &fence), (Some((old, _)), Some((new, _))) if old != new) {
                return Err(Error::misuse(
                    "the session has another lease: clear that first, or use another session",
                ));
            }
            (core.settings.fence, core.replay.lease) = (fence, is_held);
            Ok(())
        })
    }
}
