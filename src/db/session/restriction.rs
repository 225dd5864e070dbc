//! Restricts a session. Each of its connections asks for the restriction with OPEN, and is used only if the node confirms it.

use std::time::Instant;

use super::Session;
use crate::error::{Error, Result};
use crate::statements::restriction::Restriction;

impl Session {
    /// Replaces the connections, and with them all that was compiled without the restriction.
    pub(crate) fn restrict(&mut self, restriction: Restriction, deadline: Instant) -> Result<()> {
        if restriction > self.restriction {
            if self.in_transaction() || self.state.has_objects || self.features.fence.is_some() {
                return Err(Error::misuse(
                    "a session with a transaction, temporary state or a lease cannot be restricted: restrict it right after \
                     opening it",
                ));
            }
            self.restriction = restriction;
            self.copy = None;
            self.disconnect();
        }
        self.open(deadline)
    }

    /// `confirmed` comes from the answer to OPEN. Older nodes ignore the flag, and confirm nothing.
    pub(super) fn check_enforced(&self, confirmed: u64, address: &str) -> Result<()> {
        if confirmed >= self.restriction as u64 {
            return Ok(());
        }
        Err(Error::misuse(format!(
            "the node at {address} runs go-dqlite or a libdqlitepy before 0.6, which cannot restrict a session; nothing was \
             changed. Upgrade all members"
        )))
    }

    pub(in crate::db) fn check_may_fence(&self) -> Result<()> {
        match self.restriction {
            Restriction::Unrestricted => Ok(()),
            _ => Err(Error::misuse(
                "a restricted session cannot use leases and fences: use another session",
            )),
        }
    }
}
