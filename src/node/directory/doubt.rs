//! Marks a member that may have lost acknowledged entries, so that it does not vote until that is safe.
//!
//! The engine writes and removes the mark too, so `engine::doubt_files` owns its format.

#[allow(unused_imports)]
pub(crate) use crate::engine::doubt_files::{MARK, Mark, mark, read};
