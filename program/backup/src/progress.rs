//! The callbacks through which the program shows progress.

/// Receives the bytes done and their total, and returns false to cancel.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> bool;

/// Returns the progress callback for one database. It is dropped when that database is done.
pub type NewProgress<'a> = &'a dyn Fn(&str) -> Box<dyn FnMut(u64, u64) -> bool>;
