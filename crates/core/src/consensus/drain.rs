//! Decides how long a planned change of the leader waits for open transactions, and which new ones wait meanwhile.
//!
//! An open transaction may need a new one on another database, such as an attached one or that of `run --files`. The leader cannot
//! see that, but an inner transaction is shorter than the one around it. So a new transaction may begin while an open one is
//! clearly older than those on the new one's database have become. The databases with the longest transactions come to rest first.
//!
//! Before that, the writers that already wait for a write lock get it. Otherwise each of a series of leaders would serve only
//! the writer that reaches it first.
//!
//! A drain only delays requests, so no rule of safety depends on it.

use super::cluster::{record, record_mut};
use crate::variation::keeps;

/// An open transaction lets all new ones begin at this age, not counting its wait for the write lock.
const LONGEST_HOLD_MS: u64 = 1000;
/// Most transactions end within this time, and let no new one begin.
const SHORTEST_HOLD_MS: u64 = 25;
/// The longest wait for one transaction, which leaves it a second of its own.
const PATIENCE_MS: u64 = LONGEST_HOLD_MS + 1000;
pub const LONGEST_DRAIN_MS: u64 = 2 * PATIENCE_MS;
/// Slow transactions can overlap for ever. This last part of a drain lets at least the short ones come to rest.
const CLOSING_MS: u64 = 500;

/// The work that a connection would lose with its leader.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub enum OpenWork {
    None,
    /// Rows or pages are being sent outside a transaction. A drain holds no such read back.
    Read,
    /// A transaction without its database's write lock.
    Deferred,
    /// Such a transaction while it waits for that lock.
    Queued,
    Write,
}

/// The next action of a leader that waits for open work before a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub enum DrainStep {
    /// No statement waits, and the leader stays.
    #[default]
    Cancel,
    Wait,
    Transfer,
}

struct Transaction {
    database: u64,
    work: OpenWork,
    /// When the drain first saw it.
    since: u64,
    /// The same, or the end of its wait for the write lock.
    runs_since: u64,
    /// `note_open` has named it since the last step.
    is_open: bool,
}

#[derive(Default)]
pub struct Drain {
    /// The transfer only gains speed, so it must not fail a transaction.
    is_optional: bool,
    began: u64,
    /// The last step that had a transaction to wait for.
    waited_at: u64,
    /// By connection.
    transactions: Vec<(u64, Transaction)>,
    /// By database, the duration of the longest transaction that has ended during this drain.
    longest: Vec<(u64, u64)>,
}

impl Drain {
    pub fn begin(is_optional: bool, now: u64) -> Self {
        Self {
            is_optional,
            began: now,
            waited_at: now,
            ..Self::default()
        }
    }

    /// Whether the first step waits for a writer that has been in the queue for so long. No statement is held until then.
    pub fn serves(&self, waited_ms: u64, now: u64) -> bool {
        now.saturating_sub(waited_ms) <= self.began + SHORTEST_HOLD_MS
            && now + PATIENCE_MS < self.began + LONGEST_DRAIN_MS
    }

    /// Call it before each step, for each connection with open work. Any distinct numbers identify connections and databases.
    pub fn note_open(&mut self, connection: u64, database: u64, work: OpenWork, now: u64) {
        let since = if work == OpenWork::Read { self.began } else { now };
        if let Some(known) = record_mut(&mut self.transactions, connection) {
            (known.work, known.is_open) = (work, true);
            if work == OpenWork::Queued {
                known.runs_since = now;
            }
        } else if self.transactions.try_reserve(1).is_ok() {
            self.transactions.push((
                connection,
                Transaction {
                    database,
                    work,
                    since,
                    runs_since: since,
                    is_open: true,
                },
            ));
        }
    }

    /// `successor_lags` is true while the successor lacks entries. A transfer to a dead one would block writes for seconds.
    pub fn step(&mut self, successor_lags: bool, now: u64) -> DrainStep {
        self.transactions.retain_mut(|(_, it)| {
            if !it.is_open && it.work != OpenWork::Read {
                note_duration(&mut self.longest, it.database, now.saturating_sub(it.since));
            }
            std::mem::take(&mut it.is_open)
        });
        let awaited = self.awaited(now).count();
        if self.is_optional && awaited < self.transactions.len() {
            return DrainStep::Cancel;
        }
        if awaited > 0 {
            self.waited_at = now;
            return DrainStep::Wait;
        }
        match self.is_optional && successor_lags {
            true if now < self.waited_at + LONGEST_HOLD_MS => DrainStep::Wait,
            true => DrainStep::Cancel,
            false => DrainStep::Transfer,
        }
    }

    /// Decides after `DrainStep::Wait` whether a held statement runs. `has_turn` is true if it blocks its database's other writers.
    pub fn admits(&mut self, database: u64, has_turn: bool, now: u64) -> bool {
        // With a database for each tenant, there is always one that the drain has not seen yet.
        let of_any = || self.longest.iter().map(|(_, ms)| ms).max();
        let expected = record(&self.longest, database)
            .or_else(of_any)
            .map_or(0, |ms| ms * 3 / 2);
        let is_closing = now + CLOSING_MS >= self.began + LONGEST_DRAIN_MS;
        let admits = self.awaited(now).any(|it| {
            let needs_turn = has_turn && it.work == OpenWork::Queued && it.database == database;
            let is_overdue = now >= (it.since + SHORTEST_HOLD_MS + expected).min(it.runs_since + LONGEST_HOLD_MS);
            let is_short_writer = it.work == OpenWork::Write && now < it.runs_since + CLOSING_MS / 2;
            needs_turn || (is_overdue && (is_short_writer || !is_closing) && keeps("inner_transactions"))
        });
        if admits {
            // The transaction may end before the next step sees it.
            note_duration(&mut self.longest, database, 0);
        }
        admits
    }

    fn awaited(&self, now: u64) -> impl Iterator<Item = &Transaction> {
        let all = self.transactions.iter().map(|(_, it)| it);
        all.filter(move |it| now < it.since + PATIENCE_MS && now < self.began + LONGEST_DRAIN_MS)
    }
}

fn note_duration(longest: &mut Vec<(u64, u64)>, database: u64, ms: u64) {
    if let Some(known) = record_mut(longest, database) {
        *known = ms.max(*known);
    } else if longest.try_reserve(1).is_ok() {
        longest.push((database, ms));
    }
}

#[cfg(test)]
mod tests {
    use super::DrainStep::{Cancel, Transfer, Wait};
    use super::*;

    /// Returns the last step with its time, if a reader, a writer and the successor's lag end at these times.
    fn end(is_optional: bool, [reader, writer, lag]: [u64; 3]) -> Option<(u64, DrainStep)> {
        let mut drain = Drain::begin(is_optional, 0);
        (0..=LONGEST_DRAIN_MS).find_map(|now| {
            for (connection, work, end) in [(1, OpenWork::Deferred, reader), (2, OpenWork::Write, writer)] {
                if now < end {
                    drain.note_open(connection, 1, work, now);
                }
            }
            Some((now, drain.step(now < lag, now))).filter(|(_, step)| *step != Wait)
        })
    }

    #[test]
    fn a_transfer_waits_for_readers_and_writers_but_not_for_ever() {
        assert_eq!(end(false, [0, 0, 9999]), Some((0, Transfer)));
        assert_eq!(end(false, [5, 9, 0]), Some((9, Transfer)));
        assert_eq!(end(false, [9999; 3]), Some((2000, Transfer)));
    }

    #[test]
    fn an_optional_transfer_ends_no_transaction_and_needs_a_current_successor() {
        assert_eq!(end(true, [9999, 0, 0]), Some((2000, Cancel)));
        assert_eq!(end(true, [0, 9999, 0]), Some((2000, Cancel)));
        assert_eq!(end(true, [0, 0, 9999]), Some((1000, Cancel)));
        assert_eq!(end(true, [5, 9, 12]), Some((12, Transfer)));
    }

    #[test]
    fn only_earlier_writers_are_served_and_the_last_one_keeps_its_time() {
        let drain = Drain::begin(false, 1000);
        assert!(drain.serves(500, 1500) && !drain.serves(400, 1500));
        assert!(drain.serves(2500, 2999) && !drain.serves(2500, 3000));
    }

    #[test]
    fn a_long_queue_for_the_write_lock_comes_to_rest() {
        let (mut drain, mut queue, mut held) = (Drain::begin(true, 0), Vec::from_iter(0..75), Vec::new());
        let last = (0..=LONGEST_DRAIN_MS).find_map(|now| {
            if now % 20 == 19 {
                held.push(queue.remove(0));
            }
            for (place, connection) in queue.iter().enumerate() {
                let work = if place == 0 { OpenWork::Write } else { OpenWork::Queued };
                drain.note_open(*connection, 1, work, now);
            }
            let step = drain.step(false, now);
            queue.extend(held.extract_if(.., |_| drain.admits(1, false, now)));
            (step != Wait).then_some(step)
        });
        assert_eq!(last, Some(Transfer));
    }

    #[test]
    fn slow_transactions_that_keep_overlapping_fail_no_short_one() {
        for (slow, database) in [(OpenWork::Deferred, 0), (OpenWork::Deferred, 1), (OpenWork::Write, 1)] {
            let mut drain = Drain::begin(false, 0);
            // The end of each connection's transaction. Those of the first one are short.
            let mut ends = [20, 400, 800, 1200, 1600];
            let mut transfer = None;
            for now in 0..=LONGEST_DRAIN_MS {
                let kind = |at| match at {
                    0 => (0, OpenWork::Write, 21),
                    _ => (at * database, slow, 1600),
                };
                for (at, _) in (0..).zip(ends).filter(|(_, end)| now < *end) {
                    drain.note_open(at, kind(at).0, kind(at).1, now);
                }
                if drain.step(false, now) == Transfer {
                    transfer = Some(now);
                    break;
                }
                for (at, end) in (0..).zip(&mut ends) {
                    let (database, work, ms) = kind(at);
                    if now >= *end && drain.admits(database, work == OpenWork::Write, now) {
                        *end = now + ms;
                    }
                }
            }
            assert!(transfer.is_some_and(|now| ends[0] <= now), "{transfer:?}, {ends:?}");
        }
    }

    #[test]
    fn independent_writers_come_to_rest() {
        for (ms, changes_database) in [10, 60, 300, 900].into_iter().flat_map(|ms| [(ms, false), (ms, true)]) {
            let mut drain = Drain::begin(true, 0);
            // The database of each writer, and the end of its transaction.
            let mut writers: Vec<_> = (1..=8).map(|at| (at, ms * at / 8)).collect();
            let last = (0..=LONGEST_DRAIN_MS).find_map(|now| {
                for (database, _) in writers.iter().filter(|(_, end)| now < *end) {
                    drain.note_open(*database, *database, OpenWork::Write, now);
                }
                let step = drain.step(false, now);
                for writer in writers.iter_mut().filter(|(_, end)| now >= *end) {
                    let next = writer.0 + 8 * u64::from(changes_database);
                    if drain.admits(next, true, now) {
                        *writer = (next, now + ms);
                    }
                }
                (step != Wait).then_some(step)
            });
            assert_eq!(last, Some(Transfer), "{ms} ms, {changes_database}");
        }
    }
}
