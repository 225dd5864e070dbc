//! Renames the log segments of early versions of dqlite, whose indexes have no leading zeros.
//!
//! Such a name may also be a date, so only the content proves that a file is a segment.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use crate::error::Result;
use crate::node::directory::files::{self, DirectoryLock};
use crate::raft_log::entries::{self, FORMAT};
use crate::raft_log::names;

pub(super) fn migrate(dir: &Path) -> Result<()> {
    let all = files::list(dir)?;
    for name in &all {
        if let Some(full) = full_name(dir, name).filter(|full| !all.contains(full))
            && let Some(_lock) = DirectoryLock::take(dir)
        {
            fs::rename(dir.join(name), dir.join(full)).map_err(|error| files::failed(dir, "renaming", name, &error))?;
            files::sync(dir)?;
        }
    }
    Ok(())
}

fn full_name(dir: &Path, name: &str) -> Option<String> {
    let (first, last) = name.split_once('-')?;
    let (first, last, path): (u64, u64, _) = (first.parse().ok()?, last.parse().ok()?, dir.join(name));
    if name != format!("{first}-{last}") || !(1..=last).contains(&first) || !path.is_file() {
        return None;
    }
    let mut format = [0; 8];
    File::open(&path).ok()?.read_exact(&mut format).ok()?;
    let bytes = (format == FORMAT.to_le_bytes()).then(|| fs::read(path))?.ok()?;
    (entries::read(&bytes).0.count() as u64 == last - first + 1).then(|| names::closed(first, last))
}
