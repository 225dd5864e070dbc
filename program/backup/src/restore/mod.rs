//! Chooses the states that a restore brings back, and fills a new cluster with them.

pub mod files;
pub mod folder;
pub mod founding;
mod one_index;
pub mod plan;
pub mod successor;
