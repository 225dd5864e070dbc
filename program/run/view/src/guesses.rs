//! Guesses which transactions will write after reading, so that they take the write lock with their snapshot.
//!
//! A view sees no statements. But a web framework runs the same ones for each request of a kind, so the view recognizes a
//! transaction by the number of those before it. A wrong guess costs only time, because its lock yields to writers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a transaction that may only read waits for the write lock. Each right guess in a row doubles the wait.
const SHORTEST_WAIT: Duration = Duration::from_millis(250);
const LONGEST_WAIT: Duration = Duration::from_secs(2);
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

struct Guess {
    place: Place,
    credit: u8,
    wait: Duration,
}

/// The places at which transactions have failed to write. The views of a database share them.
#[derive(Clone, Default)]
pub struct Guesses(Arc<Mutex<VecDeque<Guess>>>);

impl Guesses {
    fn places(&self) -> MutexGuard<'_, VecDeque<Guess>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `change` gets and returns the credit and the wait.
    fn change(&self, place: Place, change: impl FnOnce(u8, Duration) -> (u8, Duration)) {
        let mut places = self.places();
        let at = places.iter().position(|it| it.place == place);
        let known = at.and_then(|at| places.remove(at));
        let (credit, wait) = known.map_or((0, SHORTEST_WAIT), |it| (it.credit, it.wait));
        let (credit, wait) = change(credit, wait);
        if credit > 0 {
            places.truncate(MOST_PLACES - 1);
            places.push_front(Guess {
                place,
                credit: credit.min(MOST_CREDIT),
                wait: wait.min(LONGEST_WAIT),
            });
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
    /// Returns how long the transaction that begins waits for the write lock, if it is expected to write.
    pub(crate) fn begin(&mut self, is_retry: bool) -> Option<Duration> {
        // Otherwise each sleep of a busy handler would add a long wait.
        let may_wait = !(is_retry && self.has_timed_out);
        self.has_timed_out &= is_retry;
        let wait = (self.guesses.places().iter()).find_map(|it| (may_wait && it.place == self.next).then_some(it.wait));
        (self.reader, self.is_retry) = (Some((self.next, wait.is_some().into())), is_retry);
        self.next.reads = self.next.reads.saturating_add(1);
        wait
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
            Some((place, 1..)) => self.guesses.change(place, |credit, wait| (credit + REWARD, 2 * wait)),
            Some((place, 0)) if is_refused && !self.is_retry => self.refused = Some((place, HANDLER_TICKS)),
            _ => {}
        }
    }

    pub(crate) fn end(&mut self) {
        if let Some((place, stake)) = self.reader.take() {
            if stake > 0 {
                self.guesses
                    .change(place, |credit, _| (credit.saturating_sub(stake), SHORTEST_WAIT));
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
            self.guesses.change(place, |_, wait| (MOST_CREDIT, wait));
        }
    }
}
