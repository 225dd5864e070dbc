//! Follows a cluster: chooses the process that backs up, and schedules reads, full copies and checks.

pub mod election;
pub mod follow;
pub mod follower;
pub mod gate;
pub mod lag;
pub mod overview;
pub mod peers;
pub mod pool;
mod process;
pub mod settings;
mod stuck;
pub mod task;
pub mod upkeep;
