//! Tracks the Raft log index of each page's last change, for incremental backups. Tracking of a database starts when a client
//! first requests its pages.

use std::collections::HashMap;

use crate::net::fork;

/// Identifies a version of a database, as the base of an incremental backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version {
    /// The random id of the change history (`History`) that this version came from, or 0 for none. A log index alone is
    /// ambiguous: it could be from another cluster or from before a recovery.
    pub(crate) lineage: u64,
    /// The index of the last applied Raft log entry.
    pub(crate) index: u64,
}

struct History {
    lineage: u64,
    /// The Raft log index of each page's last change, at position page number - 1. Pages with 0 or without an element have not
    /// changed since tracking began.
    changed_at: Vec<u64>,
}

/// One node's page change histories, keyed by database name.
#[derive(Default)]
pub(crate) struct Histories(HashMap<Box<[u8]>, History>);

impl Histories {
    /// Records that the Raft log entry at `index` changes the pages `numbers`. Does nothing if the database is not tracked.
    pub(crate) fn note(&mut self, database: &[u8], index: u64, numbers: &[u64]) {
        let Some(history) = self.0.get_mut(database) else {
            return;
        };
        let pages = &mut history.changed_at;
        let highest = numbers.iter().max().map_or(0, |number| *number as usize);
        let more = highest.saturating_sub(pages.len());
        if pages.try_reserve(more).is_err() {
            // The next reader gets all pages.
            return self.forget(Some(database));
        }
        pages.resize(pages.len() + more, 0);
        for at in numbers.iter().filter_map(|number| number.checked_sub(1)) {
            pages[at as usize] = index;
        }
    }

    /// Discards the history of one database, or of all databases if `database` is None.
    pub(crate) fn forget(&mut self, database: Option<&[u8]>) {
        match database {
            Some(database) => drop(self.0.remove(database)),
            None => self.0.clear(),
        }
    }

    /// Writes into `numbers` the pages changed after `since`, or all pages if `since` is from another history. `numbers` must
    /// have one slot per database page. Starts tracking if necessary. Returns the history's id (`lineage`) and the number of
    /// pages listed.
    pub(crate) fn list(&mut self, database: &[u8], since: Version, numbers: &mut [u32]) -> (u64, usize) {
        let history = self.0.entry(database.into()).or_insert_with(|| History {
            lineage: fork::random().max(1),
            changed_at: Vec::new(),
        });
        let knows = since.lineage == history.lineage;
        let end = if knows { history.changed_at.len() } else { usize::MAX };
        let mut count = 0;
        for at in 0..numbers.len().min(end) {
            if !knows || history.changed_at[at] > since.index {
                numbers[count] = at as u32 + 1;
                count += 1;
            }
        }
        (history.lineage, count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(histories: &mut Histories, lineage: u64, index: u64) -> (u64, Vec<u32>) {
        let mut numbers = [0; 4];
        let (lineage, count) = histories.list(b"a", Version { lineage, index }, &mut numbers);
        (lineage, numbers[..count].to_vec())
    }

    #[test]
    fn only_a_version_of_the_same_record_shortens_the_list() {
        let mut histories = Histories::default();
        let (lineage, all) = list(&mut histories, 0, 0);
        assert_eq!(all, [1, 2, 3, 4]);
        histories.note(b"a", 11, &[3, 1]);
        histories.note(b"b", 12, &[2]);
        histories.note(b"a", 13, &[9, 4]);
        assert_eq!(list(&mut histories, lineage, 10), (lineage, vec![1, 3, 4]));
        assert_eq!(list(&mut histories, lineage, 11).1, [4]);
        assert_eq!(list(&mut histories, lineage, 13).1, [0_u32; 0]);
        histories.forget(Some(b"a"));
        let (next, pages) = list(&mut histories, lineage, 13);
        assert_ne!(next, lineage);
        assert_eq!(pages, all);
    }
}
