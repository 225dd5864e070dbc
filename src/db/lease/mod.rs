//! Acquires, renews and releases leases (docs/internals/one-instance.md).
//!
//! `table` has the SQL, `keeper` the connections and the renewals of a session's leases, and `holder` the calls on one lease.
//! `presence` recognizes a holder that has ended with its node.

mod holder;
mod keeper;
mod presence;
mod table;

pub(crate) use holder::Lease;
pub(super) use keeper::Keeper;
pub(crate) use presence::Home;
