//! Sends log messages to the host application's callback (the "sink"). Until the host sets or removes one, warnings and errors go
//! to the fallback, if the host has asked for one.
//!
//! A separate thread delivers queued messages. Code may therefore log while it holds a lock, and the callback may be
//! slow or call this library. Without a callback a message below a warning costs one atomic load.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::error::{Error, Kind, Result};
use crate::fork::{Inherited, PerProcess};
use crate::limits;
use crate::secret;

/// The severity of a message. `ffi::log` maps it to a C constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
}

/// The log callback, which receives each message with its severity.
pub type Sink = Box<dyn Fn(Level, &str) + Send + Sync>;

/// Starts the log thread, and receives the thread's name and body.
type Spawn = fn(&str, fn()) -> io::Result<()>;

#[derive(Clone, Copy)]
struct Fallback {
    sink: fn(Level, &str),
    spawn: Spawn,
}

/// A forked child keeps it, because a server may load its program before it forks the workers.
static FALLBACK: Inherited<Fallback> = Inherited::new();

/// A fast check before logging: if this flag is false, no log callback is installed. It can be true without a callback, because a
/// forked child inherits the flag but not the callback.
static WANTED: AtomicBool = AtomicBool::new(false);

static STATE: PerProcess<Mutex<State>> = PerProcess::new();

thread_local! {
    /// A flag that is true on the thread that calls the log callback. It is used instead of a thread id, because a thread that is
    /// exiting cannot call `thread::current` to get its id.
    static HANDS_OVER: Cell<bool> = const { Cell::new(false) };
}

/// The condition variable of the log state. It is notified when a message is queued, or the log callback returns or is replaced.
static CHANGED: PerProcess<Condvar> = PerProcess::new();

#[derive(Default)]
struct State {
    sink: Option<Arc<Sink>>,
    /// Whether the host has set or removed a callback, which ends the fallback.
    is_chosen: bool,
    queue: VecDeque<(Level, String)>,
    /// The number of messages that were dropped because the queue was full.
    dropped: u64,
    /// Whether the log callback is running right now.
    calling: bool,
    /// The number of threads that are waiting in `set` or `remove_within` for the old log callback to finish. New messages are
    /// discarded meanwhile.
    ending: usize,
    /// Whether the thread that delivers messages is running. It exits when the log callback is removed.
    has_thread: bool,
}

pub fn debug(message: fmt::Arguments<'_>) {
    write(Level::Debug, message);
}

pub fn info(message: fmt::Arguments<'_>) {
    write(Level::Info, message);
}

#[allow(dead_code)] // as above
pub fn warn(message: fmt::Arguments<'_>) {
    write(Level::Warn, message);
}

/// Logs a state that may be a fault, or a part of a planned operation.
pub fn warn_if(is_fault: bool, message: fmt::Arguments<'_>) {
    write(if is_fault { Level::Warn } else { Level::Info }, message);
}

pub fn error(message: fmt::Arguments<'_>) {
    write(Level::Error, message);
}

fn write(level: Level, message: fmt::Arguments<'_>) {
    if WANTED.load(Ordering::Relaxed) || fallback_for(level).is_some() {
        queue(level, secret::redact(&message.to_string()).into_owned());
    }
}

fn fallback_for(level: Level) -> Option<Fallback> {
    matches!(level, Level::Warn | Level::Error).then(|| FALLBACK.get())?
}

/// Gives `sink` the warnings and errors of each process that has neither set nor removed a callback. The log thread starts only
/// with the first of them, so that a program can still fork without threads.
pub fn set_fallback(sink: fn(Level, &str), spawn: Spawn) {
    FALLBACK.set(Some(Fallback { sink, spawn }));
}

/// Replaces the log callback with `sink`. First waits up to `LOG_DRAIN` for the old callback to receive the queued messages. The
/// old callback is never called after this function returns.
///
/// If the callback itself calls this function, the queued messages are dropped without waiting.
pub fn set(sink: Option<Sink>, spawn: Spawn) -> Result<()> {
    let mut state = STATE.get().lock();
    replace(&mut state, sink, None);
    start_thread(&mut state, spawn)
}

/// Starts the log thread if a sink lacks it. A failure removes that sink.
fn start_thread(state: &mut State, spawn: Spawn) -> Result<()> {
    if state.sink.is_some() && !state.has_thread {
        match spawn("dqlite-log", hand_over) {
            Ok(()) => state.has_thread = true,
            Err(error) => {
                WANTED.store(false, Ordering::Relaxed);
                state.sink = None;
                return Err(Error::internal(format!(
                    "no thread to call the log callback on: {error}"
                )));
            }
        }
    }
    Ok(())
}

/// Removes the log callback like `set`, but waits no longer than `wait`. Fails with `Kind::Timeout` if the callback's last call is
/// still running. The callback is removed in that case too.
pub fn remove_within(wait: Duration) -> Result<()> {
    let mut state = STATE.get().lock();
    replace(&mut state, None, Instant::now().checked_add(wait));
    if state.calling {
        return Err(Error::new(
            Kind::Timeout,
            "the log callback is removed, but its last call is still running: keep the callback and its data, let it \
             finish, and call this function again",
        ));
    }
    Ok(())
}

fn replace(state: &mut MutexGuard<'_, State>, sink: Option<Sink>, deadline: Option<Instant>) {
    state.is_chosen = true;
    if HANDS_OVER.get() {
        state.queue.clear();
    } else {
        wait_for_last_call(state, deadline);
    }
    WANTED.store(sink.is_some(), Ordering::Relaxed);
    state.sink = sink.map(Arc::new);
    CHANGED.get().notify_all();
}

/// Waits until the log callback has finished, or until `deadline`. Queued messages get up to `LOG_DRAIN` to be delivered, and the
/// rest are dropped.
fn wait_for_last_call(state: &mut MutexGuard<'_, State>, deadline: Option<Instant>) {
    let changed = CHANGED.get();
    let drained = Instant::now() + limits::LOG_DRAIN;
    let drained = deadline.map_or(drained, |deadline| deadline.min(drained));
    state.ending += 1;
    changed.wait_while_until(state, |state| state.sink.is_some() && !state.queue.is_empty(), drained);
    state.queue.clear();
    if let Some(deadline) = deadline {
        changed.wait_while_until(state, |state| state.calling, deadline);
    } else {
        changed.wait_while(state, |state| state.calling);
    }
    state.dropped = 0;
    state.ending -= 1;
}

fn queue(level: Level, mut message: String) {
    if message.len() > limits::LOG_MESSAGE {
        let end = (0..=limits::LOG_MESSAGE)
            .rev()
            .find(|end| message.is_char_boundary(*end));
        message.truncate(end.unwrap_or(0));
        message.push_str("...");
    }
    let mut state = STATE.get().lock();
    if !state.is_chosen {
        let Some(Fallback { sink, spawn }) = fallback_for(level) else {
            return;
        };
        state.sink = Some(Arc::new(Box::new(sink)));
        // If no thread can be started, the next message tries again.
        let _ = start_thread(&mut state, spawn);
    }
    if state.sink.is_none() || state.ending > 0 {
        return;
    }
    if state.queue.len() < limits::LOG_QUEUE {
        state.queue.push_back((level, message));
        CHANGED.get().notify_all();
    } else {
        state.dropped += 1;
    }
}

/// The body of the log thread: delivers queued messages to the log callback until the callback is removed.
fn hand_over() {
    HANDS_OVER.set(true);
    let mut state = STATE.get().lock();
    loop {
        let Some(sink) = state.sink.clone() else {
            state.has_thread = false;
            return;
        };
        if state.queue.is_empty() && state.dropped > 0 {
            let dropped = std::mem::take(&mut state.dropped);
            let text = format!("{dropped} messages were dropped here: the log callback is slower than what it is told");
            state.queue.push_back((Level::Warn, text));
        }
        let Some((level, message)) = state.queue.pop_front() else {
            drop(sink);
            CHANGED.get().wait(&mut state);
            continue;
        };
        state.calling = true;
        MutexGuard::unlocked(&mut state, || {
            // Nobody is left to hear of a panic.
            let _ = catch_unwind(AssertUnwindSafe(|| sink(level, &message)));
            let _ = catch_unwind(AssertUnwindSafe(|| drop(sink)));
        });
        state.calling = false;
        CHANGED.get().notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver, Sender};
    use std::thread;

    use super::*;

    /// A lock that serializes this module's tests, because the log callback is process-wide.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    const SOON: Duration = Duration::from_secs(10);

    fn spawn(name: &str, body: fn()) -> io::Result<()> {
        crate::sys::spawn(name, body)
    }

    fn set_to(sink: impl Fn(Level, &str) + Send + Sync + 'static) {
        set(Some(Box::new(sink)), spawn).unwrap();
    }

    fn remove() {
        set(None, spawn).unwrap();
    }

    /// Returns true if the message was logged by a test in this module. Other tests run concurrently and log too.
    fn mine(text: &str) -> bool {
        text.starts_with("test ")
    }

    fn collecting() -> Receiver<(Level, String)> {
        let (told, heard): (Sender<(Level, String)>, _) = mpsc::channel();
        set_to(move |level, text| {
            if mine(text) {
                told.send((level, text.to_owned())).unwrap();
            }
        });
        heard
    }

    #[test]
    fn messages_arrive_in_order_with_their_level() {
        let _alone = ONE_AT_A_TIME.lock();
        let heard = collecting();
        debug(format_args!("test {}", 1));
        info(format_args!("test {}", 2));
        warn(format_args!("test {}", 3));
        error(format_args!("test {}", 4));
        for (number, expected) in [Level::Debug, Level::Info, Level::Warn, Level::Error]
            .into_iter()
            .enumerate()
        {
            assert_eq!(
                heard.recv_timeout(SOON).unwrap(),
                (expected, format!("test {}", number + 1))
            );
        }
        remove();
    }

    #[test]
    fn without_a_callback_a_message_is_not_even_formatted() {
        struct Never;
        impl fmt::Display for Never {
            fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
                panic!("formatted")
            }
        }
        let _alone = ONE_AT_A_TIME.lock();
        remove();
        error(format_args!("{Never}"));
    }

    #[test]
    fn removal_hands_over_what_was_logged_and_then_the_sink_is_gone() {
        let _alone = ONE_AT_A_TIME.lock();
        for _ in 0..200 {
            let heard = collecting();
            for number in 0..20 {
                info(format_args!("test {number}"));
            }
            let began = Instant::now();
            remove();
            info(format_args!("test too late"));
            // The channel is closed: the sink, which owned its other end, was dropped.
            let all: Vec<String> = heard.iter().map(|(_, text)| text).collect();
            if began.elapsed() >= limits::LOG_DRAIN {
                // A busy machine: nobody waits any longer for the rest.
                continue;
            }
            let expected: Vec<String> = (0..20).map(|number| format!("test {number}")).collect();
            assert_eq!(all, expected);
        }
    }

    #[test]
    fn removal_waits_for_the_call_in_flight() {
        let _alone = ONE_AT_A_TIME.lock();
        let (inside, is_inside) = mpsc::channel();
        let left = Arc::new(AtomicBool::new(false));
        let leaving = Arc::clone(&left);
        set_to(move |_, text| {
            if mine(text) {
                inside.send(()).unwrap();
                thread::sleep(Duration::from_millis(200));
                leaving.store(true, Ordering::SeqCst);
            }
        });
        info(format_args!("test slow"));
        is_inside.recv_timeout(SOON).unwrap();
        remove();
        assert!(left.load(Ordering::SeqCst));
    }

    #[test]
    fn a_removal_from_inside_returns_at_once_and_is_the_last_call() {
        let _alone = ONE_AT_A_TIME.lock();
        let (told, heard) = mpsc::channel();
        let told = Mutex::new(told);
        set_to(move |_, text| {
            if mine(text) {
                remove();
                info(format_args!("test from inside"));
                told.lock().send(text.to_owned()).unwrap();
            }
        });
        info(format_args!("test first"));
        assert_eq!(heard.recv_timeout(SOON).unwrap(), "test first");
        info(format_args!("test second"));
        assert!(
            heard
                .recv_timeout(SOON)
                .is_err_and(|error| error == mpsc::RecvTimeoutError::Disconnected)
        );
        remove();
    }

    #[test]
    fn a_panic_inside_is_caught_and_the_next_message_comes() {
        let _alone = ONE_AT_A_TIME.lock();
        let (told, heard) = mpsc::channel();
        let told = Mutex::new(told);
        set_to(move |_, text| {
            if mine(text) {
                told.lock().send(()).unwrap();
                std::panic::resume_unwind(Box::new("without the hook's output"));
            }
        });
        info(format_args!("test one"));
        info(format_args!("test two"));
        heard.recv_timeout(SOON).unwrap();
        heard.recv_timeout(SOON).unwrap();
        remove();
    }

    #[test]
    fn a_slow_callback_costs_messages_and_not_the_callers() {
        let _alone = ONE_AT_A_TIME.lock();
        let (go, wait) = mpsc::channel::<()>();
        let (told, heard) = mpsc::channel();
        let (wait, told) = (Mutex::new(wait), Mutex::new(told));
        set_to(move |_, text| {
            let _ = wait.lock().recv();
            let _ = told.lock().send(text.to_owned());
        });
        for number in 0..limits::LOG_QUEUE + 100 {
            info(format_args!("test {number}"));
        }
        info(format_args!("test {}", "x".repeat(limits::LOG_MESSAGE * 2)));
        drop(go);
        let all: Vec<String> = std::iter::from_fn(|| heard.recv_timeout(SOON).ok())
            .take_while(|text| !text.contains("dropped here"))
            .collect();
        assert!(
            (limits::LOG_QUEUE..=limits::LOG_QUEUE + 1).contains(&all.len()),
            "{}",
            all.len()
        );
        info(format_args!("test {}", "\u{e4}".repeat(limits::LOG_MESSAGE)));
        let long = std::iter::from_fn(|| heard.recv_timeout(SOON).ok())
            .find(|text| mine(text))
            .unwrap();
        assert!(long.len() <= limits::LOG_MESSAGE + 3 && long.ends_with("..."));
        remove();
    }

    #[test]
    fn calls_are_serialised_while_threads_log_set_and_remove() {
        let _alone = ONE_AT_A_TIME.lock();
        let inside = Arc::new(AtomicBool::new(false));
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    while !stop.load(Ordering::Relaxed) {
                        info(format_args!("test"));
                    }
                });
            }
            let setters: Vec<_> = (0..3)
                .map(|_| {
                    scope.spawn(|| {
                        for _ in 0..300 {
                            let inside = Arc::clone(&inside);
                            set_to(move |_, _| {
                                assert!(!inside.swap(true, Ordering::SeqCst));
                                inside.store(false, Ordering::SeqCst);
                            });
                            remove();
                        }
                    })
                })
                .collect();
            for setter in setters {
                setter.join().unwrap();
            }
            stop.store(true, Ordering::Relaxed);
        });
        assert!(!inside.load(Ordering::SeqCst), "two calls at a time");
        remove();
    }
}
