//! Measures the time that an ending program has had, without the time in which the replication has held it up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dqlitepy_base::terminal::notify;
use dqlitepy_folder::Barrier;

use super::member::Member;
use super::periodic::Periodic;

const SAMPLE: Duration = Duration::from_millis(20);
const ASK_EVERY: Duration = Duration::from_millis(500);
/// A program that ignores TERM and keeps writing must end too. So at most this time is left out, or ten times the limit.
const LONGEST_HOLD: Duration = Duration::from_secs(600);
const EXTEND_EVERY: Duration = Duration::from_secs(2);
/// What systemd has to allow after the countdown, for the last changes, the backup and the handover.
const AFTERWARDS: Duration = Duration::from_secs(150);

pub(super) struct Countdown {
    began: Instant,
    limit: Duration,
    has_expired: Arc<AtomicBool>,
    sampler: Option<Periodic>,
    _asker: Option<Periodic>,
}

impl Countdown {
    /// Leaves out the waits for `member`'s cluster and at `barrier`. Keeps systemd from sending KILL, and calls `wake` at the end.
    pub(super) fn start(
        limit: Duration,
        member: Option<Member>,
        barrier: Option<Arc<dyn Barrier>>,
        wake: impl Fn() + Send + 'static,
    ) -> Self {
        let [has_expired, is_committing] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let (expired, committing) = (Arc::clone(&has_expired), Arc::clone(&is_committing));
        // On its own thread, because the answer waits for silent members.
        let asker = member.and_then(|member| {
            let ask = move || {
                committing.store(!member.longest_commit().is_zero(), Ordering::Relaxed);
                ASK_EVERY
            };
            Periodic::start("run-commits", ASK_EVERY, ask).ok()
        });
        let (began, longest_hold) = (Instant::now(), LONGEST_HOLD.max(limit.saturating_mul(10)));
        let (mut sampled, mut extended, mut held) = (began, began, Duration::ZERO);
        let sample = move || {
            let passed = std::mem::replace(&mut sampled, Instant::now()).elapsed();
            if is_committing.load(Ordering::Relaxed) || barrier.as_ref().is_some_and(|it| !it.longest_wait().is_zero())
            {
                held = longest_hold.min(held + passed);
            }
            if began.elapsed() >= limit.saturating_add(held) {
                expired.store(true, Ordering::Release);
                wake();
                return Duration::MAX;
            }
            if extended.elapsed() >= EXTEND_EVERY {
                extended = Instant::now();
                notify(&format!("EXTEND_TIMEOUT_USEC={}", AFTERWARDS.as_micros()));
            }
            SAMPLE
        };
        Self {
            began,
            limit,
            has_expired,
            sampler: Periodic::start("run-countdown", SAMPLE, sample).ok(),
            _asker: asker,
        }
    }

    pub(super) fn has_expired(&self) -> bool {
        match self.sampler {
            Some(_) => self.has_expired.load(Ordering::Acquire),
            None => self.began.elapsed() >= self.limit,
        }
    }
}
