//! Runs disk accesses on a separate thread, so that the caller can time out if the disk hangs.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::sys;

#[derive(Clone, Default)]
pub(crate) struct DiskProbe(Arc<State>);

#[derive(Default)]
struct State {
    under_way: Mutex<bool>,
    ended: Condvar,
}

/// Dropping this guard allows the next disk access to begin, even after a panic.
struct ProbeGuard(DiskProbe);

impl Drop for ProbeGuard {
    fn drop(&mut self) {
        *self.0.0.under_way.lock() = false;
        self.0.0.ended.notify_one();
    }
}

impl DiskProbe {
    /// Runs the disk access `look` on another thread, after any previous access has ended. Returns None if there is no result
    /// within `timeout`.
    pub(crate) fn within<T: Send + 'static>(
        &self,
        timeout: Duration,
        look: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let deadline = Instant::now() + timeout;
        let turn = self.turn(deadline)?;
        let (found, answer) = mpsc::sync_channel(1);
        let thread = sys::spawn("dqlite-look", move || {
            let _turn = turn;
            // Who asked may have gone.
            let _ = found.send(look());
        });
        thread.ok()?;
        answer
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .ok()
    }

    fn turn(&self, deadline: Instant) -> Option<ProbeGuard> {
        let mut under_way = self.0.under_way.lock();
        while *under_way {
            if self.0.ended.wait_until(&mut under_way, deadline).timed_out() {
                return None;
            }
        }
        *under_way = true;
        Some(ProbeGuard(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    #[test]
    fn one_that_hangs_keeps_nobody_and_is_not_joined_by_others() {
        let look = DiskProbe::default();
        let (end, ended) = mpsc::channel::<()>();
        assert_eq!(
            look.within(Duration::from_millis(10), move || ended.recv().is_ok()),
            None
        );
        let (ran, runs) = mpsc::channel();
        assert_eq!(look.within(Duration::from_millis(10), move || ran.send(())), None);
        assert!(runs.recv().is_err(), "a second look began beside the first");
        end.send(()).unwrap();
        assert_eq!(look.within(LONG, || 7), Some(7));
    }

    #[test]
    fn many_at_once_all_get_an_answer() {
        let look = DiskProbe::default();
        let asked: Vec<_> = (0..8)
            .map(|n| {
                let look = look.clone();
                std::thread::spawn(move || look.within(LONG, move || n))
            })
            .collect();
        let found: Vec<_> = asked.into_iter().map(|asked| asked.join().unwrap()).collect();
        assert_eq!(found, (0..8).map(Some).collect::<Vec<_>>());
    }

    #[test]
    fn one_that_panics_makes_way() {
        let look = DiskProbe::default();
        assert_eq!(
            look.within(LONG, || -> u8 { std::panic::resume_unwind(Box::new(())) }),
            None
        );
        assert_eq!(look.within(LONG, || 1), Some(1));
    }
}
