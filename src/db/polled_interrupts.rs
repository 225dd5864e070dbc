//! Ends the extension's waits after `sqlite3_interrupt`. That function only sets a flag in the program's own SQLite, so a thread
//! polls the flags of the calls that are waiting, and interrupts their sessions.

use std::cell::RefCell;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::client::{WakeSlot, interrupted};
use crate::error::Result;
use crate::fork::PerProcess;
use crate::sys;

const INTERVAL: Duration = Duration::from_millis(20);
/// A call ends when this many polls have found its flag set. A healthy cluster answers sooner, so the program gets the outcome of
/// its commit, and the connection stays open.
const SIGHTINGS: u32 = 2;

/// Returns true if the program has interrupted its statement. Any thread may call it, but only during `heeding`.
pub(crate) type Flag = Arc<dyn Fn() -> bool + Send + Sync>;

struct Call {
    flag: Flag,
    sightings: u32,
}

thread_local! {
    /// This thread's call, except while the poller has it.
    static CALL: RefCell<Option<Call>> = const { RefCell::new(None) };
}

static POLLER: PerProcess<Poller> = PerProcess::new();

#[derive(Default)]
struct Poller {
    state: Mutex<State>,
    needed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: Vec<(Arc<WakeSlot>, Call)>,
    /// Whether a wait has begun since the last poll. The thread then continues to poll, so that a busy program need not wake it
    /// for each wait.
    was_needed: bool,
    has_thread: bool,
}

/// Replaces this thread's call, and returns the previous one. Returns None if the thread's local variables have been destroyed.
fn exchange(call: Option<Call>) -> Option<Call> {
    CALL.try_with(|it| it.replace(call)).ok().flatten()
}

/// Restores the outer call, also after a panic. A busy handler may use another connection.
struct Outer(Option<Call>);

impl Drop for Outer {
    fn drop(&mut self) {
        exchange(self.0.take());
    }
}

/// Runs `body`, whose waits end if `flag` is set. Also returns whether the flag has interrupted the call.
pub(crate) fn heeding<T>(flag: Option<Flag>, body: impl FnOnce() -> T) -> (T, bool) {
    let _outer = Outer(exchange(flag.map(|flag| Call { flag, sightings: 0 })));
    let result = body();
    (result, exchange(None).is_some_and(|it| it.sightings >= SIGHTINGS))
}

/// Lends this thread's call to the poller, which interrupts the `WakeSlot` when it finds the call's flag set.
pub(crate) struct Polled(Arc<WakeSlot>);

impl Polled {
    /// Returns None if this thread's call has no flag.
    pub(crate) fn begin(slot: &Arc<WakeSlot>) -> Option<Self> {
        let call = exchange(None)?;
        // `enter` fails only for the call of a queue, and such a call has no flag.
        let _ = slot.enter();
        if call.sightings >= SIGHTINGS {
            slot.interrupt();
        }
        let poller = POLLER.get();
        let mut state = poller.state.lock();
        state.waiting.push((Arc::clone(slot), call));
        if !std::mem::replace(&mut state.was_needed, true) {
            // Without a thread, the waits end at their deadlines.
            state.has_thread = state.has_thread || sys::spawn("dqlite-poll", poll).is_ok();
            poller.needed.notify_one();
        }
        Some(Self(Arc::clone(slot)))
    }

    /// Returns true if the slot was interrupted.
    pub(crate) fn end(self) -> bool {
        self.0.leave()
    }
}

impl Drop for Polled {
    fn drop(&mut self) {
        let waiting = &mut POLLER.get().state.lock().waiting;
        let at = waiting.iter().position(|(slot, _)| Arc::ptr_eq(slot, &self.0));
        exchange(at.map(|at| waiting.swap_remove(at).1));
    }
}

fn poll() {
    let poller = POLLER.get();
    loop {
        thread::sleep(INTERVAL);
        let mut state = poller.state.lock();
        for (slot, call) in &mut state.waiting {
            call.sightings = call.sightings.saturating_add((call.flag)().into());
            if call.sightings >= SIGHTINGS {
                slot.interrupt();
            }
        }
        if !std::mem::take(&mut state.was_needed) {
            poller
                .needed
                .wait_while(&mut state, |it| !it.was_needed && it.waiting.is_empty());
        }
    }
}

/// Calls `wait` with near deadlines until it returns something. Returns None at `deadline`, and fails after an interrupt. Use
/// this function for waits that no `WakeSlot` can end.
pub(crate) fn wait_in_steps<T>(deadline: Instant, mut wait: impl FnMut(Instant) -> Option<T>) -> Result<Option<T>> {
    let is_interrupted = |call: &mut Call| {
        let is_set = (call.flag)();
        if is_set {
            call.sightings = SIGHTINGS;
        }
        is_set
    };
    loop {
        let has_flag = CALL.try_with(|it| it.borrow().is_some()) == Ok(true);
        let step = match has_flag {
            true => deadline.min(Instant::now() + INTERVAL),
            false => deadline,
        };
        let result = wait(step);
        if result.is_some() || step == deadline {
            return Ok(result);
        }
        if CALL.try_with(|it| it.borrow_mut().as_mut().is_some_and(is_interrupted)) == Ok(true) {
            return Err(interrupted());
        }
    }
}
