//! Acquires, renews and releases leases (docs/internals/one-instance.md).
//!
//! `table` has the SQL, `keeper` the connections and the renewals of a session's leases, and `holder` the calls on one lease.

mod holder;
mod keeper;
mod table;

pub(crate) use holder::Lease;
pub(super) use keeper::Keeper;
