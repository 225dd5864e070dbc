//! Reads a file that may be a marker or a local database, without the help of the program's SQLite.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use parking_lot::Mutex;

use crate::fork::PerProcess;
use crate::log;
use crate::settings::Opener;

/// The files that were read, by device and inode. They stay open, because closing a database would drop SQLite's locks on it.
static KEPT: PerProcess<Mutex<BTreeMap<(u64, u64), File>>> = PerProcess::new();

pub(super) struct WithoutSqlite<'a>(pub(super) &'a Path);

impl Opener for WithoutSqlite<'_> {
    fn may_create(&self) -> bool {
        false
    }

    fn read_start(&self, length: usize) -> Option<Vec<u8>> {
        let found = fs::metadata(self.0).ok()?;
        let mut kept = KEPT.get().lock();
        let file = match kept.entry((found.dev(), found.ino())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(File::open(self.0).ok()?),
        };
        let mut start = vec![0; length];
        file.read_exact_at(&mut start, 0).ok()?;
        Some(start)
    }

    fn warn(&self, message: &str) {
        log::warn(format_args!("{message}"));
    }
}
