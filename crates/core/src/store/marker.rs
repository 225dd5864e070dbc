//! Decides which pages each pending log entry touches, and marks them in shared memory (docs/internals/adr/0026).

#[cfg(test)]
mod tests;

use super::command::Command;
use super::node;
use crate::pages::{DatabaseKey, Field, Page, PendingPages, without_allocation};
use crate::variation::{keeps, tunable};

/// The most pages of an entry, and the most pending entries, that are marked one by one. More would delay the event loop.
const MOST_PAGES: usize = 1000;
const MOST_ENTRIES: u64 = 1024;
/// The number of slots for remembered first pages. If two databases share a slot, their page 1 is merely marked more often.
const FIRST_PAGES: usize = 32;

/// The content of a log entry.
#[derive(Clone, Copy)]
pub enum Logged<'a> {
    Command(&'a [u8]),
    /// A barrier, or a change of the members.
    NoCommand,
    /// A snapshot has taken its place.
    Missing,
}

/// A node's log and lease at the end of a turn of its event loop.
#[derive(Clone, Copy)]
pub struct Backlog {
    pub applied: u64,
    pub last: u64,
    /// The end of the lease in ms since boot, or 0.
    pub lease_until: u64,
    /// The commit index that came with a follower's lease. Its log may lack entries up to there, or hold others in their place.
    pub granted: u64,
}

/// The last version of page 1 in the log.
#[derive(Clone, Copy)]
struct FirstPage {
    /// Covers the database's name, and the page without its size and free list.
    hash: u64,
    size: u32,
}

#[derive(Default)]
pub struct Marker {
    /// The last entry that was marked.
    index: u64,
    term: u64,
    /// Each is valid only while no entry has been skipped since it was recorded.
    first_pages: [Option<FirstPage>; FIRST_PAGES],
}

impl Marker {
    /// Marks the entries that are new in the log, and publishes the result. `log` returns an entry's term, or 0, and its content.
    pub fn publish<'a>(&mut self, into: &PendingPages, backlog: Backlog, log: impl Fn(u64) -> (u64, Logged<'a>)) {
        let Backlog { applied, last, .. } = backlog;
        let has_granted = backlog.granted <= applied || !keeps("granted_applied");
        if backlog.lease_until == 0 || !has_granted || last > applied + MOST_ENTRIES {
            return into.publish(applied, 0);
        }
        // Two logs with an entry of the same index and term are equal up to it. The marks of truncated entries stay, and do no harm.
        let is_replaced = (self.term == 0 || log(self.index).0 != self.term) && keeps("replaced_entries");
        if self.index < applied || is_replaced {
            (self.index, self.term) = (applied, log(applied).0);
            if keeps("unbroken_run") {
                self.first_pages.fill(None);
            }
        }
        for index in self.index + 1..=last {
            let (term, entry) = log(index);
            self.mark(into, index, entry);
            (self.index, self.term) = (index, term);
        }
        into.publish(applied, backlog.lease_until);
    }

    fn mark(&mut self, into: &PendingPages, index: u64, entry: Logged<'_>) {
        let command = match entry {
            Logged::NoCommand => return,
            Logged::Command(bytes) => Command::decode(bytes).ok().flatten(),
            Logged::Missing => None,
        };
        let Some(command) = command else {
            if keeps("unknown_entries") {
                into.mark_everything(index);
            }
            return self.first_pages.fill(None);
        };
        let database = DatabaseKey::of(command.database);
        let known = &mut self.first_pages[(database.0 % FIRST_PAGES as u64) as usize];
        // The last part of a transaction also brings the pages of all earlier parts.
        if (command.part.is_some() && keeps("parts_touch_all")) || command.pages().len() > tunable(MOST_PAGES) {
            if keeps("large_entries") {
                into.mark(database, 1, index);
            }
            *known = None;
            return;
        }
        for (number, page) in command.pages().skip((!keeps("every_pending_page")).into()) {
            if number != 1 || !only_allocates(known, database, page) {
                into.mark(database, number, index);
            }
        }
    }
}

/// Returns true if the new page 1 only grows the database or changes its free list. A smaller size removes pages without naming
/// them, and size 0 deletes the database. A changed schema, VACUUM and a restore change the schema's cookie.
fn only_allocates(known: &mut Option<FirstPage>, database: DatabaseKey, page: &Page) -> bool {
    let (hash, size) = (
        node::checksum(database.0, &without_allocation(page)),
        Field::Size.get(page),
    );
    known.replace(FirstPage { hash, size }).is_some_and(|before| {
        (before.hash == hash || !keeps("changed_schema")) && (before.size <= size || !keeps("smaller_database"))
    })
}
