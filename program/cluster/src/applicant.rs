//! Connects the decisions of `dqlitepy-instance` to the library's lease, which does the claiming and renewing.

use std::time::Duration;

use dqlitepy_base::failure::Result;
use dqlitepy_instance::{Lease, NAMES_OF_RUN};

use super::leases::{Leases, Right};

/// The token under which `Applicant::read` reports this applicant's own grant.
pub const OWN: &str = "own";

pub struct Applicant {
    pub lease: dqlitepy::Lease,
}

impl Applicant {
    pub fn new(leases: &Leases, right: Right, holder: &str, length: Duration) -> Result<Self> {
        let lease = leases
            .session()
            .lease(NAMES_OF_RUN[right as usize - 1], holder, length)?;
        Ok(Self { lease })
    }

    /// Returns None if the cluster has no such lease.
    pub fn read(&self) -> Result<Option<Lease>> {
        let status = match self.lease.status() {
            Err(error) if error.kind() == dqlitepy::ErrorKind::NotFound => return Ok(None),
            status => status?,
        };
        let token = status.fence.map(|_| OWN.to_owned());
        Ok(Some(Lease {
            token: token.or_else(|| Some(status.number?.to_string())).unwrap_or_default(),
            holder: status.holder.unwrap_or_default(),
            length: status.length,
            remaining: status.expires_in,
            successor: status.successor.unwrap_or_default(),
            is_accepted: status.successor_waits,
        }))
    }

    /// Returns the token of a new grant, or None if another host came first or the holder has renewed the lease.
    pub fn claim(&self) -> Result<Option<String>> {
        if self.lease.acquire(Duration::ZERO)?.is_none() {
            return Ok(None);
        }
        let fence = self.lease.status().inspect_err(|_| drop(self.lease.release()))?.fence;
        Ok(fence.and_then(|fence| Some(fence.rsplit_once('=')?.1.to_owned())))
    }
}
