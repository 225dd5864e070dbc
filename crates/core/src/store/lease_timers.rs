//! Measures on the leader how long ago each lease was renewed. [protocol 5.14]
//!
//! Renewals write nothing, so a leader knows only those that it has answered itself. A lease therefore also lasts one length from the
//! moment when the leader opened the asking connection, or the first one of its term. Both follow the election, because a leader
//! that steps down closes its connections.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::variation::keeps;

/// Twice the number of leases that can exist. A timer is forgotten only after so many others were used since its last use, so its
/// grant has ended or nobody waits for it. That could only delay an expiry, because an unknown token counts as just renewed.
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
    /// The last term in which this node has opened a connection as the leader, and when it first did.
    leadership: Option<(u64, Duration)>,
}

impl Timer {
    fn remaining(&self, length: Duration, opened: Duration, now: Duration) -> Duration {
        length.saturating_sub(now.saturating_sub(self.renewed.max(opened)))
    }
}

impl LeaseTimers {
    /// Notes that the leader of `term` opens a connection, and returns when it opened its first one.
    pub fn first_opening(&self, term: u64, now: Duration) -> Duration {
        let leadership = &mut self.0.lock().leadership;
        leadership.take_if(|(known, _)| *known != term);
        leadership.get_or_insert((term, now)).1
    }

    /// Returns false if the lease has expired.
    pub fn renew(&self, token: &[u8], now: Duration) -> bool {
        self.with(token, now, |timer| {
            if !timer.has_expired && keeps("renewal_restarts_timer") {
                timer.renewed = timer.renewed.max(now);
            }
            !timer.has_expired
        })
    }

    /// Returns the time until `expire` succeeds on a connection that was opened at `opened`.
    pub fn remaining(&self, token: &[u8], length: Duration, opened: Duration, now: Duration) -> Duration {
        self.with(token, now, |timer| timer.remaining(length, opened, now))
    }

    /// Returns true if the lease has run out, and then refuses its renewals.
    pub fn expire(&self, token: &[u8], length: Duration, opened: Duration, now: Duration) -> bool {
        self.with(token, now, |timer| {
            let has_run_out = timer.remaining(length, opened, now).is_zero();
            timer.has_expired |= has_run_out && keeps("final_expiry");
            has_run_out
        })
    }

    fn with<T>(&self, token: &[u8], now: Duration, body: impl FnOnce(&mut Timer) -> T) -> T {
        let mut state = self.0.lock();
        if let Some(timer) = state.recent.get_mut(token) {
            return body(timer);
        }
        let timer = state.older.remove(token).unwrap_or(Timer {
            renewed: now,
            has_expired: false,
        });
        if state.recent.len() == GENERATION {
            state.older = std::mem::take(&mut state.recent);
        }
        body(state.recent.entry(token.to_vec()).or_insert(timer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn a_dead_lease_expires_for_good_among_thousands() {
        let timers = LeaseTimers::default();
        assert!(timers.renew(b"dead", S));
        for round in 1..=6_u32 {
            assert!((0..4096).all(|other| timers.renew(format!("{round}-{other}").as_bytes(), round * S)));
            assert_eq!(timers.expire(b"dead", 3 * S, S, round * S), round >= 4);
        }
        assert!(!timers.renew(b"dead", 7 * S));
    }

    #[test]
    fn each_term_begins_the_wait_anew() {
        let timers = LeaseTimers::default();
        let firsts = [(2, 1), (2, 5), (4, 9)].map(|(term, at)| timers.first_opening(term, at * S));
        assert_eq!(firsts, [S, S, 9 * S]);
    }
}
