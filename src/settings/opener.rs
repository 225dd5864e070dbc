//! Describes how the settings may look at the file that an application is opening.

/// The callbacks into the application's SQLite that are available while it opens a file.
pub(crate) trait Opener {
    fn may_create(&self) -> bool;
    /// Reads the file's first `length` bytes through SQLite's own VFS. Opening and closing the file directly would drop the
    /// process's POSIX locks on it.
    fn read_start(&self, length: usize) -> Option<Vec<u8>>;
    fn warn(&self, message: &str);
}
