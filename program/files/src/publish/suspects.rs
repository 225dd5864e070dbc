//! Decides from the stored rounds which closed files need the mount. It has no I/O or clock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A file is unsafe if so many of its rounds in a row were inexact.
const INEXACT_ROUNDS: u32 = 3;
/// How long an inexact round is remembered.
const MEMORY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Suspects {
    /// For each file: in how many rounds it changed while it was being copied, and when that last happened.
    inexact: BTreeMap<PathBuf, (u32, Instant)>,
    /// The directories in which something with the name of Git's references has changed.
    repositories: BTreeSet<PathBuf>,
}

impl Suspects {
    /// Notes a stored change of a file. A repository that is only read, like a deployed checkout, is safe.
    pub(crate) fn note_change(&mut self, path: &Path) {
        let has_references = |it: &&Path| {
            ["refs", "packed-refs", "reftable"]
                .iter()
                .any(|name| it.ends_with(name))
        };
        let directories = path.ancestors().filter(has_references).filter_map(Path::parent);
        self.repositories.extend(directories.map(Path::to_owned));
    }

    /// Notes that a round has stored an overwritten file. It is inexact if the file has changed again meanwhile.
    pub(crate) fn note_overwrite(&mut self, path: &Path, is_exact: bool, now: Instant) {
        if !is_exact {
            let (count, last) = self.inexact.entry(path.to_owned()).or_insert((0, now));
            (*count, *last) = (count.saturating_add(1), now);
        } else if self.inexact.get(path).is_some_and(|(count, _)| *count < INEXACT_ROUNDS) {
            self.inexact.remove(path);
        }
    }

    /// Returns the unsafe paths with their reasons.
    pub(crate) fn list(&mut self, is_stored: impl Fn(&Path) -> bool, now: Instant) -> Vec<(&PathBuf, &'static str)> {
        self.inexact
            .retain(|path, (_, last)| now < *last + MEMORY && is_stored(path));
        self.repositories
            .retain(|path| is_stored(&path.join("HEAD")) && is_stored(&path.join("objects")));
        let restless = self.inexact.iter().filter(|(_, (count, _))| *count >= INEXACT_ROUNDS);
        let repositories = self.repositories.iter();
        restless
            .map(|(path, _)| (path, "is overwritten while it is copied"))
            .chain(repositories.map(|path| (path, "is a Git repository whose files are copied in any order")))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_inexact_rounds_in_a_row_count_until_the_file_rests() {
        let now = Instant::now();
        for (rounds, count) in [("xx", 0), ("xx.xx", 0), (".xxx", 1), ("xxx.", 1)] {
            let mut suspects = Suspects::default();
            for round in rounds.chars() {
                suspects.note_overwrite(Path::new("a"), round == '.', now);
            }
            assert_eq!(suspects.list(|_| true, now).len(), count, "{rounds}");
            assert!(suspects.list(|_| true, now + MEMORY).is_empty());
        }
    }

    #[test]
    fn a_repository_counts_from_a_changed_reference_until_its_removal() {
        let is_stored = |path: &Path| path.parent() == Some(Path::new("a.git"));
        for (path, count) in [
            ("a.git/refs/heads/refs/main", 1),
            ("a.git/packed-refs", 1),
            ("a.git/reftable/tables.list", 1),
            ("a.git/index", 0),
            ("papers/refs/1.pdf", 0),
        ] {
            let mut suspects = Suspects::default();
            suspects.note_change(Path::new(path));
            assert_eq!(suspects.list(is_stored, Instant::now()).len(), count, "{path}");
            assert!(suspects.list(|_| false, Instant::now()).is_empty());
        }
    }
}
