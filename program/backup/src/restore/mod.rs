//! Chooses the states that a restore brings back, and fills a new cluster with them.

pub mod ancestors;
pub(crate) mod awaited;
pub mod behind;
pub mod files;
pub mod first_start;
pub mod folder;
pub mod founding;
pub mod freshness;
mod one_index;
pub mod plan;
mod readable;
pub mod successor;
