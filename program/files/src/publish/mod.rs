//! Stores the active host's changes, and frees the room of deleted files.

pub(crate) mod active;
mod cut;
pub(crate) mod hazards;
mod holders;
pub(crate) mod retention;
pub(crate) mod round;
mod suspects;
pub(crate) mod tidy;
mod upload;
pub(crate) mod writer;
