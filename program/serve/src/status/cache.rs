//! Keeps the result of a slow question, so that any number of requests cause one question at a time, and none while nobody asks.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_common::threads::SpawnDetached;

use crate::service::lock;

/// How long a request waits for an answer if there is no recent one.
const WAIT: Duration = Duration::from_secs(1);
/// An answer that has been due for renewal this long is not shown, because it would pass for the present state.
const OUTDATED: Duration = Duration::from_secs(15);

/// Gets the previous answer, and returns the next one.
type Question<T> = Box<dyn Fn(Option<&T>) -> Option<T> + Send + Sync>;

pub(super) struct Cache<T> {
    question: Question<T>,
    /// Returns the pause before the next question, given the time that the last one took.
    pause: fn(Duration) -> Duration,
    state: Mutex<State<T>>,
    answered: Condvar,
}

struct State<T> {
    answer: Option<T>,
    /// When the next question is due, and how long the last one took.
    due: Option<(Instant, Duration)>,
    is_asking: bool,
}

impl<T> State<T> {
    fn is_recent(&self) -> bool {
        self.due.is_some_and(|(due, took)| due.elapsed() < OUTDATED + took)
    }
}

impl<T: Clone + Send + 'static> Cache<T> {
    pub(super) fn new(question: Question<T>, pause: fn(Duration) -> Duration) -> Arc<Self> {
        Arc::new(Self {
            question,
            pause,
            state: Mutex::new(State {
                answer: None,
                due: None,
                is_asking: false,
            }),
            answered: Condvar::new(),
        })
    }

    /// Returns the last answer, or None if there is no recent one. Asks again in the background if that is due.
    pub(super) fn get(self: &Arc<Self>) -> Option<T> {
        let mut state = lock(&self.state);
        if !state.is_asking && state.due.is_none_or(|(due, _)| due <= Instant::now()) {
            let (cache, previous) = (Arc::clone(self), state.answer.clone());
            let thread = thread::Builder::new().name("status-ask".to_owned());
            state.is_asking = thread.spawn_detached(move || cache.ask(previous.as_ref())).is_ok();
        }
        let waited = self
            .answered
            .wait_timeout_while(state, WAIT, |state| !state.is_recent());
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.answer.clone().filter(|_| state.is_recent())
    }

    fn ask(&self, previous: Option<&T>) {
        let began = Instant::now();
        let answer = (self.question)(previous);
        let took = began.elapsed();
        *lock(&self.state) = State {
            answer,
            due: Some((Instant::now() + (self.pause)(took), took)),
            is_asking: false,
        };
        self.answered.notify_all();
    }
}
