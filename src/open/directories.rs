//! Remembers the data directories of `open` across forks. A child has none of its parent's nodes, and would otherwise continue
//! its connections on a new, empty directory after the old one was lost.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::error::{Error, Result};
use crate::fork::{Inherited, PerProcess};
use crate::settings::resolve;

static USED: Inherited<BTreeMap<PathBuf, Directory>> = Inherited::new();
static CHANGING: PerProcess<Mutex<()>> = PerProcess::new();

#[derive(Clone)]
struct Directory {
    device_and_inode: (u64, u64),
    /// A node that still waits for the other founders may have no files.
    has_node: bool,
}

impl Directory {
    fn at(dir: &Path) -> io::Result<Self> {
        let found = fs::metadata(dir)?;
        Ok(Self {
            device_and_inode: (found.dev(), found.ino()),
            has_node: dir.join("dqlite-lock").try_exists()?,
        })
    }
}

pub(super) fn remember(dir: &Path) {
    let found = Directory::at(dir).map(|it| [(dir.to_owned(), it.clone()), (resolve(dir), it)]);
    let _changing = CHANGING.get().lock();
    let mut used = USED.get().unwrap_or_default();
    used.extend(found.into_iter().flatten());
    USED.set(Some(used));
}

/// Removes the records of `dir`, which must be a resolved path.
pub(super) fn forget(dir: &Path) {
    let _changing = CHANGING.get().lock();
    let mut used = USED.get().unwrap_or_default();
    used.retain(|known, _| resolve(known) != dir);
    USED.set(Some(used));
}

pub(super) fn forget_all() {
    let _changing = CHANGING.get().lock();
    USED.set(None);
}

/// Fails if the directory was lost after this process or its parent had started a node there.
pub(super) fn check(dir: &Path) -> Result<()> {
    let known = USED
        .get()
        .and_then(|mut used| used.remove(dir).or_else(|| used.remove(&resolve(dir))));
    let is_lost = known.is_some_and(|known| match Directory::at(dir) {
        Ok(now) => now.device_and_inode != known.device_and_inode || (known.has_node && !now.has_node),
        // A worker of another user cannot look inside, and becomes a client.
        Err(error) => error.kind() == ErrorKind::NotFound,
    });
    if is_lost {
        return Err(Error::internal(format!(
            "the node is lost: its data directory {} was deleted, moved or replaced",
            dir.display()
        )));
    }
    Ok(())
}
