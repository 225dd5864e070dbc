//! Decides, before the engine runs, whether and how a node may start.

pub(super) mod address_change;
pub(super) mod founding;
pub(super) mod new_files;
pub(super) mod occupied;
pub(super) mod plan;
pub(super) mod reachability;
