//! Reads and writes the files of a store, which is a folder or a bucket at S3, Google Cloud Storage or Azure.

mod deadline;
mod folder;
mod interface;
mod name;
mod remote;

use std::path::Path;
use std::thread;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::directory;

pub use interface::{Listing, PARALLEL, Store, Upload};
use name::Location;
pub use remote::key_files::key_files;
pub use remote::network::Network;
pub use remote::{has_other_keys, own_variables};

/// Opens a store, and contacts it only if its name looks mistaken. `create` makes a missing folder.
pub fn open(name: &str, create: bool) -> Result<Box<dyn Store>> {
    Ok(match Location::parse(name)? {
        Location::Folder(path) => Box::new(folder::Folder::new(&path, create)?),
        Location::Bucket(location) => Box::new(remote::Bucket::new(name, &location)?),
    })
}

/// Returns true if the store is a folder on a file system that will not last.
pub fn is_volatile(store: &dyn Store) -> bool {
    rustix::fs::statfs(store.name()).is_ok_and(|found| directory::is_volatile(found.f_type))
}

/// Returns a warning if the store is a folder in a node's data directory, or will not last.
pub fn location_warning(store: &dyn Store) -> Option<String> {
    if is_volatile(store) {
        let (name, place) = (store.name(), directory::VOLATILE);
        return Some(format!(
            "the store {name} is on {place}. What to do: use a folder on a disk or a volume, or a bucket"
        ));
    }
    let folder = Path::new(store.name()).canonicalize().ok()?;
    let directory = folder.ancestors().find(|folder| folder.join("info.yaml").is_file())?;
    Some(format!(
        "the store {} is in the data directory {}, and is lost together with that node. What to do: use a folder on \
         another disk, or a bucket",
        store.name(),
        directory.display()
    ))
}

/// Makes one request for each item, several at a time, because a remote store's latency dominates small requests.
pub fn in_parallel<T: Sync, R: Send>(items: &[T], request: impl Fn(&T) -> Result<R> + Sync) -> Result<Vec<R>> {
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
