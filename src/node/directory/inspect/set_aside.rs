//! Notices log segments that go-dqlite or version 0.2 has set aside.
//!
//! Their engine renames a segment that it cannot read, and continues without it. It then writes other entries with the same
//! indexes, so the manifest's end does not show the loss. A packed segment is intact, and only the operator knows which entries count.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::error::{Error, Result};
use crate::log;
use crate::node::directory::files;
use crate::node::directory::reading::Reading;
use crate::raft_log::entries::PACKED_FORMAT;
use crate::raft_log::manifest;
use crate::raft_log::mark::MARK;
use crate::raft_log::survey::Problem;

/// dqlite puts nanoseconds into the name, and a repair of this library microseconds.
const NANOSECOND_DIGITS: usize = 19;

const ADVICE: &str = "Copy the directory first. To get these writes back, move away the segments and snapshots that the other \
    program has written since, and remove the prefix corrupt-TIME- from the names. If other members have the writes, start this one \
    with an empty directory. To continue without them, move all corrupt-* away";

/// Returns a problem if another program has set segments aside. The problem is severe if the segments are packed, unless a node of
/// this library has run since: that node may have got the entries from its leader long ago.
pub(super) fn find(dir: &Path, names: &[String]) -> Option<Problem> {
    let parts = names
        .iter()
        .filter_map(|name| Some((name, name.strip_prefix("corrupt-")?.split_once('-')?)));
    let mut moved: Vec<_> = parts
        .filter(|(_, (time, former))| *former == MARK || (time.len() == NANOSECOND_DIGITS && files::is_segment(former)))
        .map(|(name, _)| name)
        .collect();
    moved.sort_unstable();
    let first = moved.first()?;
    let other_ran_last = manifest::token(&Reading::Strict.of(dir)).is_none();
    if !moved
        .iter()
        .any(|name| name.ends_with(MARK) || is_packed(&dir.join(name)))
    {
        let what = "is a damaged log segment that another program has set aside, so writes may be lost";
        let advice = "Check that the databases are complete, then remove corrupt-*";
        return other_ran_last.then(|| Problem::note(first, what, advice));
    }
    let what = "is part of a packed log that another program, such as go-dqlite, could not read and has set aside with its writes";
    Some(Problem {
        severe: other_ran_last,
        ..Problem::note(first, what, ADVICE)
    })
}

/// Fails if `find` has a severe problem. Logs and returns any other as a warning.
pub(crate) fn check(dir: &Path) -> Result<Option<String>> {
    let names = if dir.is_dir() { files::list(dir)? } else { Vec::new() };
    let Some(Problem {
        severe,
        file,
        what,
        advice,
        ..
    }) = find(dir, &names)
    else {
        return Ok(None);
    };
    let message = format!("{} {what}. {advice}", dir.join(file).display());
    if severe {
        return Err(Error::internal(message));
    }
    log::warn(format_args!("{message}"));
    Ok(Some(message))
}

fn is_packed(segment: &Path) -> bool {
    let mut format = [0; 8];
    File::open(segment)
        .and_then(|mut file| file.read_exact(&mut format))
        .is_ok()
        && format == PACKED_FORMAT.to_le_bytes()
}
