//! Rules for databases as sequences of pages, without I/O: what a commit of pages may contain, and which pages have changed.

mod commit;
mod empty;
mod header;
mod history;

pub(crate) use commit::{Commit, LARGEST_COMMIT};
pub(crate) use empty::EmptyDatabase;
pub(crate) use header::{Field, for_file, for_replication};
pub(crate) use history::{Histories, Version};

/// Bytes of a page. The engine knows no other size.
pub(crate) const PAGE_SIZE: usize = 4096;

/// The page at 1 GiB. SQLite reserves its bytes for file locks and never stores data in it.
pub(crate) const LOCK_PAGE: u32 = (1 << 30) / PAGE_SIZE as u32 + 1;

pub(crate) type Page = [u8; PAGE_SIZE];
