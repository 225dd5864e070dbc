//! Renames the log segments of early versions of dqlite, whose indexes have no leading zeros.
//!
//! Such a name may also be a date, so only the content proves that a file is a segment.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::error::Result;
use crate::node::directory::files::{self, DirectoryLock};
use crate::raft_log::entries;
use crate::raft_log::mark::GUARD;
use crate::raft_log::names::{self, Kind};

pub(super) fn migrate(dir: &Path) -> Result<()> {
    let all = files::list(dir)?;
    let first_of = |name: &String| match names::kind_of(name) {
        Some(Kind::ClosedSegment { first, .. }) => Some(first),
        _ => None,
    };
    // Early segments precede all others. The newest is renamed first, so that this also holds after a crash.
    let mut later = all.iter().filter_map(first_of).min();
    let mut short: Vec<_> = all.iter().filter_map(|name| Some((indexes(name)?, name))).collect();
    short.sort_unstable();
    for ((first, last), name) in short.into_iter().rev() {
        if later.is_some_and(|later| last >= later) {
            continue;
        }
        let is_segment = match holds_entries(&dir.join(name), last - first + 1) {
            // A start notices a gap, but not that the end of such a log is missing.
            Err(error) if later.is_none() && files::has_raft_state(dir)? => {
                return Err(files::failed(dir, "reading the log segment", name, &error));
            }
            found => found.unwrap_or(false),
        };
        if is_segment && let Some(_lock) = DirectoryLock::take(dir) {
            let renamed = fs::rename(dir.join(name), dir.join(names::closed(first, last)));
            renamed.map_err(|error| files::failed(dir, "renaming", name, &error))?;
            files::sync(dir)?;
            later = Some(first);
        }
    }
    Ok(())
}

fn indexes(name: &str) -> Option<(u64, u64)> {
    let (first, last) = name.split_once('-')?;
    let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
    (name != GUARD && name == format!("{first}-{last}") && (1..=last).contains(&first)).then_some((first, last))
}

/// Fails if the file begins like a segment, but has another number of readable entries.
fn holds_entries(path: &Path, count: u64) -> io::Result<bool> {
    let mut beginning = Vec::new();
    if fs::symlink_metadata(path)?.is_file() || path.is_file() {
        File::open(path)?.take(1 << 20).read_to_end(&mut beginning)?;
    }
    if !entries::begins_segment(&beginning) {
        return Ok(false);
    }
    let found = entries::read(&fs::read(path)?).0.count() as u64;
    match found == count {
        true => Ok(true),
        false => Err(io::Error::other(format!(
            "it is damaged: {found} of {count} entries can be read"
        ))),
    }
}
