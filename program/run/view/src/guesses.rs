//! Guesses which transactions will write after reading, so that they take the write lock with their snapshot.
//!
//! A view sees no statements. But a web framework runs the same ones for each request of a kind, so the view recognizes a
//! transaction by the number of those before it. A wrong guess costs only time, because its lock yields to writers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a transaction that may only read waits for the write lock.
pub(crate) const GUESS_WAIT: Duration = Duration::from_secs(2);
const MOST_PLACES: usize = 64;
/// A place is forgotten after so many wrong guesses in a row.
const MOST_CREDIT: u8 = 8;
/// A right guess pays for so many wrong ones.
const REWARD: u8 = 3;
/// SQLite's busy handler begins its first retry within so many ticks.
const HANDLER_TICKS: u8 = 2;

/// A transaction's place in its connection.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Place {
    follows_write: bool,
    /// The transactions since the connection was opened, or has last asked for the write lock.
    reads: u32,
}

/// The places at which transactions have failed to write, each with its credit. The views of a database share them.
#[derive(Clone, Default)]
pub struct Guesses(Arc<Mutex<VecDeque<(Place, u8)>>>);

impl Guesses {
    fn places(&self) -> MutexGuard<'_, VecDeque<(Place, u8)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change_credit(&self, place: Place, change: impl FnOnce(u8) -> u8) {
        let mut places = self.places();
        let at = places.iter().position(|(known, _)| *known == place);
        let credit = change(at.and_then(|at| places.remove(at)).map_or(0, |(_, credit)| credit));
        if credit > 0 {
            places.truncate(MOST_PLACES - 1);
            places.push_front((place, credit.min(MOST_CREDIT)));
        }
    }
}

/// Follows the transactions of one connection.
#[derive(Default)]
pub(crate) struct Guesser {
    pub(crate) guesses: Guesses,
    next: Place,
    /// The open transaction until it asks to write, and the credit that its place loses if it never does; 0 without a guess.
    reader: Option<(Place, u8)>,
    /// A refused transaction, and the ticks that are left for its retry. A connection that retries needs no guess.
    refused: Option<(Place, u8)>,
    /// Whether the last request for the write lock was refused, and `View` still expects retries.
    is_retry: bool,
    /// Whether a guess of this series of retries has waited in vain.
    has_timed_out: bool,
}

impl Guesser {
    /// Returns whether the transaction that begins is expected to write.
    pub(crate) fn begin(&mut self, is_retry: bool) -> bool {
        // Otherwise each sleep of a busy handler would add a long wait.
        let may_wait = !(is_retry && self.has_timed_out);
        self.has_timed_out &= is_retry;
        let is_expected = may_wait && self.guesses.places().iter().any(|(known, _)| *known == self.next);
        (self.reader, self.is_retry) = (Some((self.next, is_expected.into())), is_retry);
        self.next.reads = self.next.reads.saturating_add(1);
        is_expected
    }

    /// Call it if the guess has waited in vain. If it was wrong too, no further reader should wait for the same long transaction.
    pub(crate) fn note_timeout(&mut self) {
        self.has_timed_out = true;
        self.reader = self.reader.map(|(place, _)| (place, MOST_CREDIT));
    }

    pub(crate) fn note_write(&mut self, is_refused: bool) {
        self.next = Place {
            follows_write: true,
            reads: 0,
        };
        self.refused = None;
        match self.reader.take() {
            Some((place, 1..)) => self.guesses.change_credit(place, |credit| credit + REWARD),
            Some((place, 0)) if is_refused && !self.is_retry => self.refused = Some((place, HANDLER_TICKS)),
            _ => {}
        }
    }

    pub(crate) fn end(&mut self) {
        if let Some((place, stake)) = self.reader.take() {
            if stake > 0 {
                self.guesses.change_credit(place, |credit| credit.saturating_sub(stake));
            }
            self.learn();
        }
    }

    pub(crate) fn tick(&mut self) {
        match &mut self.refused {
            Some((_, ticks @ 2..)) => *ticks -= 1,
            _ if self.reader.is_none() => self.learn(),
            _ => {}
        }
    }

    /// Call it when a refused transaction can have no retry any more.
    pub(crate) fn learn(&mut self) {
        if let Some((place, _)) = self.refused.take() {
            self.guesses.change_credit(place, |_| MOST_CREDIT);
        }
    }
}
