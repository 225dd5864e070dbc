//! Reads SQLite's file format (https://sqlite.org/fileformat2.html), and trusts none of its numbers.

mod cursor;
mod image;
mod page;
pub(crate) mod record;
mod wal;

pub(crate) use cursor::{Budget, Cursor};
pub(crate) use image::Image;
pub use image::Source;
pub(crate) use page::{Cell, Page};
pub use wal::WithWal;
