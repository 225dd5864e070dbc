//! Chooses the states that a restore brings back, and fills a new cluster with them.

pub mod files;
pub mod folder;
pub mod founding;
pub mod plan;
pub mod successor;
