//! Lists, adds and removes the members of a cluster, and assigns their roles.

pub(super) mod change;
pub(super) mod client;
pub(super) mod leader_watch;
pub(super) mod probe;
pub(super) mod release;
pub(super) mod role_changes;
pub(super) mod roles;
pub(super) mod room;
pub(super) mod sessions;
pub(super) mod status;
mod transfer;
