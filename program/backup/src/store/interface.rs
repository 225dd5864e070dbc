//! The operations that every kind of store provides.

use std::io::{Read, Write};

use dqlitepy_base::failure::{Failure, Result};

/// How many requests `in_parallel` makes at a time.
pub const PARALLEL: usize = 8;

/// The entries of one folder, without those of its subfolders.
#[derive(Default)]
pub struct Listing {
    pub folders: Vec<String>,
    /// Names and sizes in bytes.
    pub files: Vec<(String, u64)>,
}

/// A place that keeps backup files. Paths are relative to the store and use "/".
pub trait Store: Send + Sync {
    /// Returns the name that the user gave, for messages.
    fn name(&self) -> &str;

    /// Lists a folder. A missing folder is empty, but a missing store is an error.
    fn list(&self, folder: &str) -> Result<Listing>;

    /// Opens a file for reading. Returns None if it does not exist.
    fn read(&self, path: &str) -> Result<Option<Box<dyn Read>>>;

    /// Begins a new file. It gets its path when it is finished.
    fn create(&self) -> Result<Box<dyn Upload + '_>>;

    /// Deletes a file. A missing file is not an error.
    fn delete(&self, path: &str) -> Result<()>;

    /// Removes the partial uploads of killed processes.
    fn remove_unfinished(&self) {}

    /// Creates or replaces a file.
    fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        let mut upload = self.create()?;
        let written = upload.write_all(content);
        written.map_err(|error| Failure::new(format!("cannot write {path} in {}: {error}", self.name())))?;
        upload.finish(path)
    }
}

/// A file that is being written. Readers do not see it before `finish`, and dropping it discards it.
pub trait Upload: Write {
    /// Stores the content durably at `path`, in place of any file there.
    fn finish(self: Box<Self>, path: &str) -> Result<()>;
}
