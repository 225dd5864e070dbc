//! Tells a SQLite that commits to a local file from a program that copies or uploads one. Has no I/O.
//!
//! A file's name and content prove nothing, because an upload may have any. So this looks at how it is written.

/// What has happened to a file, or to the journal or WAL beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The preloaded library reports who is about to open the file.
    SqliteOpens,
    ProgramOpens,
    Modified,
    /// A writer has closed it, or the path has got another file.
    Ended,
    JournalModified,
    JournalEnded,
}

/// The history of a file since a writer has opened it.
#[derive(Default)]
pub(crate) struct Writing {
    opener: Option<Activity>,
    is_open: bool,
    has_journal: bool,
    is_modified_with_journal: bool,
    /// The header's change counter. SQLite raises it with each commit, and a copy writes it once.
    counter: Option<u32>,
    has_new_counter: bool,
    /// These last until the next verdict.
    signs: Signs,
}

#[derive(Clone, Copy, Default)]
struct Signs {
    is_modified: bool,
    is_modified_by_sqlite: bool,
    /// The file was written while its journal was, and the journal was finished first.
    has_outlasted_journal: bool,
}

/// A file with SQLite's header, as it is now.
pub(crate) struct Sample {
    pub(crate) counter: u32,
    /// A process has locked the bytes that SQLite locks.
    pub(crate) is_locked: bool,
    pub(crate) has_journal: bool,
}

impl Writing {
    pub(crate) fn record(&mut self, activity: Activity) {
        let is_unknown = self.opener != Some(Activity::ProgramOpens);
        match activity {
            Activity::SqliteOpens | Activity::ProgramOpens => self.opener = Some(activity),
            Activity::Modified | Activity::JournalModified => {
                self.is_open |= activity == Activity::Modified;
                self.signs.is_modified |= is_unknown;
                self.signs.is_modified_by_sqlite |= self.opener == Some(Activity::SqliteOpens);
                self.is_modified_with_journal |= self.has_journal && activity == Activity::Modified;
                self.has_journal |= activity == Activity::JournalModified;
            }
            Activity::JournalEnded => {
                self.signs.has_outlasted_journal |= std::mem::take(&mut self.is_modified_with_journal) && is_unknown;
                self.has_journal = false;
            }
            Activity::Ended => {
                *self = Self {
                    signs: self.signs,
                    ..Self::default()
                }
            }
        }
    }

    /// Returns whether a SQLite has written the file. `sample` is None for a file without SQLite's header.
    pub(crate) fn has_committed(&mut self, sample: Option<Sample>) -> bool {
        let signs = std::mem::take(&mut self.signs);
        let Some(sample) = sample else {
            return false;
        };
        // The sample is younger than the events, and may be of the next copy. So a new counter counts only if no end follows.
        let had_new_counter = self.has_new_counter;
        if signs.is_modified && self.is_open {
            self.has_new_counter = self
                .counter
                .replace(sample.counter)
                .is_some_and(|before| before != sample.counter);
        }
        had_new_counter
            || signs.is_modified_by_sqlite
            || (signs.is_modified && sample.is_locked)
            || (signs.has_outlasted_journal && !sample.has_journal)
    }

    /// Returns whether there is anything to remember.
    pub(crate) fn is_active(&self) -> bool {
        self.is_open || self.opener.is_some() || self.has_journal
    }
}
