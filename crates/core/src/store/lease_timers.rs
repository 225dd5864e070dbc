//! Measures on the leader how long ago each lease was renewed. [protocol 5.14]
//!
//! Renewals write nothing, so a leader knows only those that it has answered itself. A lease therefore expires one length after
//! the later of this leader's election and its last renewal here.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::pages::ANNOUNCED;
use crate::variation::keeps;

/// Twice the number of leases that can exist. A timer is forgotten only after so many others were used since its last use, so its
/// grant has ended or nobody waits for it.
const GENERATION: usize = 8192;

struct Timer {
    renewed: Duration,
    /// A grant to another host may be on its way to the log.
    has_expired: bool,
}

/// All times are readings of the node's monotonic clock.
#[derive(Default)]
pub struct LeaseTimers(Mutex<State>);

#[derive(Default)]
struct State {
    recent: BTreeMap<Vec<u8>, Timer>,
    older: BTreeMap<Vec<u8>, Timer>,
    /// The latest renewal among the forgotten timers.
    forgotten: Duration,
    /// The last term in which this node has led, and when it was elected.
    leadership: Option<(u64, Duration)>,
}

impl Timer {
    fn remaining(&self, length: Duration, elected: Duration, now: Duration) -> Duration {
        length.saturating_sub(now.saturating_sub(self.renewed.max(elected)))
    }
}

impl LeaseTimers {
    /// Notes that this node leads in `term`. The first call of a term counts as the election, and must precede its statements.
    pub fn note_leadership(&self, term: u64, now: Duration) {
        let leadership = &mut self.0.lock().leadership;
        leadership.take_if(|(known, _)| *known != term && keeps("wait_in_each_term"));
        leadership.get_or_insert((term, now));
    }

    /// Returns the time since this node's last election.
    pub fn leader_age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.0.lock().leadership.map_or(now, |(_, elected)| elected))
    }

    /// Returns false if the lease has expired.
    pub fn renew(&self, token: &[u8], now: Duration) -> bool {
        self.with(token, now, |timer, _| {
            if !timer.has_expired && keeps("renewal_restarts_timer") {
                timer.renewed = timer.renewed.max(now);
            }
            !timer.has_expired
        })
    }

    /// Returns the time until `expire` succeeds.
    pub fn remaining(&self, token: &[u8], length: Duration, now: Duration) -> Duration {
        self.with(token, now, |timer, elected| timer.remaining(length, elected, now))
    }

    /// Returns true if the lease has run out, and then refuses its renewals.
    pub fn expire(&self, token: &[u8], length: Duration, now: Duration) -> bool {
        self.with(token, now, |timer, elected| {
            let has_run_out = timer.remaining(length, elected, now).is_zero();
            timer.has_expired |= has_run_out && keeps("final_expiry");
            has_run_out
        })
    }

    /// Calls `body` with the token's timer and the time of the election.
    fn with<T>(&self, token: &[u8], now: Duration, body: impl FnOnce(&mut Timer, Duration) -> T) -> T {
        let state = &mut *self.0.lock();
        let elected = state.leadership.map_or(now, |(_, elected)| elected);
        if let Some(timer) = state.recent.get_mut(token) {
            return body(timer, elected);
        }
        let may_be_new = match token.starts_with(ANNOUNCED.as_bytes()) {
            true => !keeps("expiry_without_question"),
            false => keeps("unannounced_grant"),
        };
        let timer = state.older.remove(token).unwrap_or(Timer {
            renewed: if may_be_new { now } else { state.forgotten },
            has_expired: false,
        });
        if state.recent.len() == GENERATION {
            let renewals = state.older.values().map(|timer| timer.renewed);
            state.forgotten = renewals.fold(state.forgotten, Duration::max);
            state.older = std::mem::take(&mut state.recent);
        }
        body(state.recent.entry(token.to_vec()).or_insert(timer), elected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn a_dead_lease_expires_for_good_among_thousands() {
        let timers = LeaseTimers::default();
        timers.note_leadership(1, S);
        assert!(timers.renew(b"dead", S));
        for round in 1..=6_u32 {
            assert!((0..4096).all(|other| timers.renew(format!("{round}-{other}").as_bytes(), round * S)));
            assert_eq!(timers.expire(b"dead", 3 * S, round * S), round >= 4);
        }
        assert!(!timers.renew(b"dead", 7 * S));
    }

    #[test]
    fn each_term_begins_the_wait_anew() {
        let timers = LeaseTimers::default();
        let remaining = [(2, 1), (2, 5), (4, 9)].map(|(term, at)| {
            timers.note_leadership(term, at * S);
            timers.remaining(format!("{ANNOUNCED}{at}").as_bytes(), 10 * S, at * S)
        });
        assert_eq!(remaining, [10 * S, 6 * S, 10 * S]);
    }

    #[test]
    fn a_forgotten_renewal_still_counts() {
        let (timers, token) = (LeaseTimers::default(), ANNOUNCED.as_bytes());
        timers.note_leadership(1, S);
        assert!(timers.renew(token, 20 * S));
        assert!((0..3 * GENERATION).all(|other| timers.renew(&other.to_le_bytes(), 20 * S)));
        assert_eq!(timers.remaining(token, 10 * S, 21 * S), 9 * S);
    }
}
