//! Cancels blocking calls by their numbers, so that a cancellation may arrive before its call, and never hits a later one.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::{Cancel, WakeSlot};

#[derive(Default)]
pub(crate) struct NumberedCalls(Mutex<State>);

#[derive(Default)]
struct State {
    /// The highest number that was cancelled.
    cancelled: u64,
    running: Vec<(u64, Arc<Cancel>)>,
}

impl NumberedCalls {
    /// Runs `body` as the call `number`. The number 0 cannot be cancelled.
    pub(crate) fn cover<T>(&self, number: u64, body: impl FnOnce() -> T) -> T {
        if number == 0 {
            return body();
        }
        let cancel = Arc::<Cancel>::default();
        let mut state = self.0.lock();
        if number <= state.cancelled {
            cancel.set();
        }
        state.running.push((number, Arc::clone(&cancel)));
        drop(state);
        let done = cancel.cover(body);
        self.0.lock().running.retain(|(_, it)| !Arc::ptr_eq(it, &cancel));
        done
    }

    /// Cancels the calls up to `number`, which wait on `wake`.
    pub(crate) fn cancel(&self, number: u64, wake: &WakeSlot) {
        let mut state = self.0.lock();
        state.cancelled = state.cancelled.max(number);
        for (_, cancel) in state.running.iter().filter(|(it, _)| *it <= number) {
            wake.cancel(cancel);
        }
    }
}
