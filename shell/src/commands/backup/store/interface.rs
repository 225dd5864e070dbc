//! The operations that every kind of store provides.

use std::io::{Read, Write};

use crate::failure::{Failure, Result};

/// How many requests `in_parallel` makes at a time.
pub(crate) const PARALLEL: usize = 8;

/// What a folder holds directly.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) folders: Vec<String>,
    /// Names and sizes in bytes.
    pub(crate) files: Vec<(String, u64)>,
}

/// Paths are relative to the store and use "/".
pub(crate) trait Store: Send + Sync {
    /// The store as the user named it.
    fn name(&self) -> &str;

    /// A folder that does not exist is empty, but a store that does not exist is an error.
    fn list(&self, folder: &str) -> Result<Listing>;

    /// None if the file does not exist.
    fn read(&self, path: &str) -> Result<Option<Box<dyn Read>>>;

    fn create(&self) -> Result<Box<dyn Upload + '_>>;

    /// Deleting a file that does not exist succeeds.
    fn delete(&self, path: &str) -> Result<()>;

    /// Removes what a killed process has left of its uploads.
    fn remove_unfinished(&self) {}

    fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        let mut upload = self.create()?;
        let written = upload.write_all(content);
        written.map_err(|error| Failure::new(format!("cannot write {path} in {}: {error}", self.name())))?;
        upload.finish(path)
    }
}

/// A file that becomes visible, complete and durable, when it is finished.
pub(crate) trait Upload: Write {
    fn finish(self: Box<Self>, path: &str) -> Result<()>;
}
