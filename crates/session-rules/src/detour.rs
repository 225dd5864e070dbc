//! Decides when a linearizable read goes to the leader, because the follower's copy would have to wait for pending commits.
//!
//! Both nodes may answer such a read, so no rule of safety depends on this choice (docs/internals/adr/0022).

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// No leader answers faster over a socket.
const FASTEST_ANSWER: Duration = Duration::from_micros(100);
/// A proof is slow if it takes this many times as long as the leader's answer. With less gain, the leader is spared the work.
const MARGIN: u32 = 2;
/// Detours need so many slow proofs among the last eight, so that a single pause starts none.
const LEAST_SLOW: u32 = 4;
/// After this time a read asks the copy again, which also keeps the follower's lease in use.
const LONGEST_DETOUR: Duration = Duration::from_millis(100);
/// After so many waits the leader's times are dropped, because only detours can show that it has become faster.
const REMEMBERED_WAITS: u32 = 256;
/// A statement that runs for longer gains little, and would load the leader.
const SHORT: Duration = Duration::from_millis(5);
const MOST_TEXTS: usize = 1024;
/// A session connects to the leader after so many reads have missed a detour. Each attempt doubles the number.
const LEAST_MISSED: u64 = 16;
/// The doubling starts again after so many detours on one connection. A crowded leader closes connections sooner.
const WORTH_CONNECTING: u64 = 1024;
/// A leader that takes longer to accept a connection is too far away, or too busy.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// One session's measurements of its copy and of the leader.
#[derive(Default)]
pub struct Detour {
    /// One bit for each recent proof, which is set if the proof was slow.
    slow: u8,
    /// Since when enough proofs have been slow.
    slow_since: Option<Instant>,
    until: Option<Instant>,
    /// The durations of the last detours, and the number of waits since they were dropped.
    answers: [Duration; 7],
    waits: u32,
    /// The number of reads that have missed a detour, because the session had no connection to the leader.
    missed: u64,
    /// The number of detours since the session has connected for them.
    taken: u64,
    /// The hashes of the statements that have waited, and then ended quickly.
    short: BTreeSet<u64>,
}

fn hash(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

impl Detour {
    /// Records a proof that has taken `wait` and ended at `now`. Returns true if it was slow.
    ///
    /// `round_trip` returns the network's delay to the leader, or zero without a connection. A distant leader thus needs no trial.
    pub fn note_proof(&mut self, wait: Duration, now: Instant, round_trip: impl FnOnce() -> Duration) -> bool {
        let has_waited = wait > MARGIN * FASTEST_ANSWER;
        self.waits += u32::from(has_waited);
        if self.waits == REMEMBERED_WAITS {
            (self.answers, self.waits) = Default::default();
        }
        let is_slow = has_waited && wait > MARGIN * round_trip().max(self.usual_answer());
        self.slow = self.slow << 1 | u8::from(is_slow);
        if self.slow.count_ones() < LEAST_SLOW {
            self.slow_since = None;
        } else if is_slow {
            // The detours after a burst of writes last no longer than the burst.
            let lasted = now - *self.slow_since.get_or_insert(now);
            self.until = Some(now + lasted.min(LONGEST_DETOUR));
        }
        is_slow
    }

    /// Records how long a statement has run after a slow proof, or on a detour. None means that it has further rows.
    pub fn note_run(&mut self, text: &str, time: Option<Duration>) {
        if time.is_none_or(|time| time >= SHORT) {
            self.short.remove(&hash(text));
            return;
        }
        if self.short.len() == MOST_TEXTS {
            self.short.clear();
        }
        self.short.insert(hash(text));
    }

    /// Records the duration of a detour.
    pub fn note_answer(&mut self, time: Duration) {
        self.answers.rotate_right(1);
        self.answers[0] = time;
        self.taken += 1;
        if self.taken == WORTH_CONNECTING {
            self.missed = 0;
        }
    }

    /// Returns true if the leader should answer this statement, unless the copy is known to be current.
    #[inline]
    pub fn is_faster(&mut self, text: &str, now: impl FnOnce() -> Instant) -> bool {
        self.until.take_if(|until| now() >= *until);
        self.until.is_some() && self.short.contains(&hash(text))
    }

    /// Records that a detour lacks a connection. Returns true if the session should try to connect.
    pub fn note_missed(&mut self) -> bool {
        self.missed += 1;
        self.missed >= LEAST_MISSED && self.missed.is_power_of_two()
    }

    /// Starts again, because the earlier proofs were judged without this connection's round trip, or it allows no detours.
    pub fn note_connection(&mut self) {
        *self = Self {
            missed: self.missed,
            ..Self::default()
        };
    }

    fn usual_answer(&self) -> Duration {
        let mut sorted = self.answers;
        sorted.sort_unstable();
        sorted[sorted.len() / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session that reads without pause. All times are in microseconds.
    struct Reader {
        detour: Detour,
        now: Instant,
        round_trip: u64,
        answer: u64,
        run: Option<u64>,
    }

    impl Reader {
        fn new(round_trip: u64, answer: u64) -> Self {
            Self {
                detour: Detour::default(),
                now: Instant::now(),
                round_trip,
                answer,
                run: Some(10),
            }
        }

        /// Returns how many of `count` reads the leader answers, if each proof takes `wait`.
        fn detours(&mut self, count: usize, wait: u64) -> usize {
            let micros = Duration::from_micros;
            let read = |_: &usize| {
                let is_detour = self.detour.is_faster("SELECT 1", || self.now);
                self.now += micros(if is_detour { self.answer } else { wait });
                if is_detour {
                    self.detour.note_answer(micros(self.answer));
                } else if self
                    .detour
                    .note_proof(micros(wait), self.now, || micros(self.round_trip))
                {
                    self.detour.note_run("SELECT 1", self.run.map(micros));
                }
                is_detour
            };
            (0..count).filter(read).count()
        }
    }

    #[test]
    fn a_near_leader_answers_while_proofs_are_slow() {
        let mut reader = Reader::new(30, 200);
        assert_eq!(reader.detours(1000, 5), 0);
        assert!(reader.detours(10_000, 1000) > 9950);
        reader.detours(500, 5);
        assert_eq!(reader.detours(1000, 5), 0);
    }

    #[test]
    fn a_distant_leader_gets_no_trial() {
        let mut reader = Reader::new(20_000, 20_200);
        assert_eq!(reader.detours(10_000, 22_000), 0);
    }

    #[test]
    fn attempts_to_connect_become_rare() {
        let mut detour = Detour::default();
        assert_eq!(
            Vec::from_iter((1..200).filter(|_| detour.note_missed())),
            [16, 32, 64, 128]
        );
        for (taken, next) in [(10, 57), (WORTH_CONNECTING, 16)] {
            detour.note_connection();
            (0..taken).for_each(|_| detour.note_answer(FASTEST_ANSWER));
            assert_eq!((1..200).find(|_| detour.note_missed()), Some(next));
        }
    }

    #[test]
    fn a_slow_leader_gets_few_trials_until_it_recovers() {
        let mut reader = Reader::new(30, 1000);
        assert!((1..300).contains(&reader.detours(10_000, 1000)));
        reader.answer = 200;
        assert!(reader.detours(10_000, 1000) > 9500);
    }

    #[test]
    fn rare_waits_start_no_detour_and_a_burst_only_a_short_one() {
        let mut reader = Reader::new(30, 200);
        for _ in 0..100 {
            assert_eq!(reader.detours(1, 50_000) + reader.detours(3, 5), 0);
        }
        for _ in 0..100 {
            reader.detours(8, 5);
            reader.detours(10, 1000);
            assert!(reader.detours(1000, 5) <= 50);
        }
    }

    #[test]
    fn long_statements_and_large_results_stay_on_the_copy() {
        for run in [Some(6000), None] {
            let mut reader = Reader::new(30, 200);
            reader.run = run;
            assert_eq!(reader.detours(1000, 1000), 0);
        }
    }
}
