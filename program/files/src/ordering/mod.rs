//! Notes the program's changes, and makes its commits and syncs wait until those are stored.

pub(crate) mod busy;
pub(crate) mod gate;
pub(crate) mod order;
pub(crate) mod recorder;
pub(crate) mod turns;
