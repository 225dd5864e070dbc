//! Places that keep backups: a folder, or a bucket of an S3-compatible service.

mod folder;
mod s3;
mod signature;

use std::io::{Read, Write};
use std::thread;

use crate::failure::{Failure, Result};

/// How many requests `in_parallel` makes at a time.
pub(super) const PARALLEL: usize = 8;

/// What a folder holds directly.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) folders: Vec<String>,
    /// Names and sizes in bytes.
    pub(super) files: Vec<(String, u64)>,
}

/// Paths are relative to the store and use "/".
pub(super) trait Store: Send + Sync {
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
pub(super) trait Upload: Write {
    fn finish(self: Box<Self>, path: &str) -> Result<()>;
}

/// Opens a store without contacting it. `create` makes a missing folder.
pub(super) fn open(name: &str, create: bool) -> Result<Box<dyn Store>> {
    match name.split_once("://") {
        Some(("s3", place)) => Ok(Box::new(s3::Bucket::new(name, place)?)),
        None if !name.is_empty() => Ok(Box::new(folder::Folder::new(name, create)?)),
        _ => Err(Failure::new(format!(
            "\"{name}\" is no store. What to do: name a folder, or s3://BUCKET/PREFIX"
        ))),
    }
}

/// Makes one request for each item, several at a time, because a remote store's latency dominates small requests.
pub(super) fn in_parallel<T: Sync, R: Send>(items: &[T], request: impl Fn(&T) -> Result<R> + Sync) -> Result<Vec<R>> {
    let failed = || Failure::new("a thread for requests to the store failed");
    let request = &request;
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for share in items.chunks(items.len().div_ceil(PARALLEL).max(1)) {
            let work = move || share.iter().map(request).collect::<Result<Vec<R>>>();
            threads.push(thread::Builder::new().spawn_scoped(scope, work).map_err(|_| failed())?);
        }
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().map_err(|_| failed())??);
        }
        Ok(results)
    })
}
