//! Finds raft's files for which the disk returns errors. Such an error may pass, so only the operator gives these files up.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::Problem;
use crate::node::directory::files;
use crate::node::directory::reading::Reading;
use crate::raft_log::names::PAGES;
use crate::raft_log::survey::log::Segment;
use crate::raft_log::survey::snapshots::{Snapshot, State};

/// Returns a problem for each such file. Reads all snapshots and segments, so call it only after a read has failed.
pub(crate) fn unreadable_files(dir: &Path) -> Vec<Problem> {
    let problem = |name: &String| {
        let read = || match fs::metadata(dir.join(name))?.is_file() {
            // The page store verifies and repairs single pages.
            true => io::copy(
                &mut File::open(dir.join(name))?.take(if name == PAGES { 0 } else { u64::MAX }),
                &mut io::sink(),
            ),
            // Opening a pipe or a device could block.
            false => Ok(0),
        };
        let error = read().err().filter(|error| Reading::Salvaging.tolerates(error))?;
        Some(Problem::damage(name, &format!("cannot be read: {error}")))
    };
    let mut names = files::list(dir).unwrap_or_default();
    names.retain(|name| files::is_raft_file(name) || name == PAGES);
    names.sort();
    names.iter().filter_map(problem).collect()
}

/// Makes the files count as damaged. A bad block behind a segment's last entry would otherwise pass for an interrupted write.
pub(super) fn mark(unreadable: &[Problem], snapshots: &mut [Snapshot], segments: &mut [Segment]) {
    for Problem { file, what, .. } in unreadable {
        for snapshot in snapshots.iter_mut() {
            if *file == snapshot.name {
                snapshot.state = State::DamagedContent;
            } else if *file == snapshot.meta() {
                snapshot.state = State::DamagedMeta;
            }
        }
        for segment in segments.iter_mut().filter(|segment| segment.name == *file) {
            segment.damage = Some(what.clone());
        }
    }
}
