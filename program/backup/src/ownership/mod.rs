//! Records which cluster owns a store and where its data came from, and decides who may write.

pub mod claim;
pub mod descent;
pub mod heartbeat;
pub mod owners;
pub mod roster;
pub mod twins;
