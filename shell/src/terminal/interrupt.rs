//! Ctrl-C ends the operation that runs. Without one, or at the second time, it ends the program, unless there is a prompt.

use std::io;
use std::path::PathBuf;
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use dqlitepy::{Client, Connection as Session, InterruptHandle};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The last session and the last client that began an operation.
static SESSION: Mutex<Option<InterruptHandle>> = Mutex::new(None);
static CLIENT: Mutex<Option<InterruptHandle>> = Mutex::new(None);
/// Some operation runs that looks at `PRESSED`.
static RUNNING: AtomicBool = AtomicBool::new(false);
static PRESSED: AtomicBool = AtomicBool::new(false);
/// The program has a prompt, and ends by its commands.
static PROMPT: AtomicBool = AtomicBool::new(false);
/// Files that are not complete: nobody else removes them if the program ends now.
static UNFINISHED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Starts to listen for signals, on a thread of its own.
pub(crate) fn listen() -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        for signal in signals.forever() {
            let again = PRESSED.swap(true, Ordering::SeqCst);
            let ends = !PROMPT.load(Ordering::SeqCst) && (again || !RUNNING.load(Ordering::SeqCst));
            if signal != SIGINT || ends {
                exit(128 + signal);
            }
            for target in [&SESSION, &CLIENT] {
                if let Some(handle) = *target.lock().unwrap_or_else(PoisonError::into_inner) {
                    handle.interrupt();
                }
            }
        }
    })?;
    Ok(())
}

/// From now on Ctrl-C never ends the program.
pub(crate) fn stay() {
    PROMPT.store(true, Ordering::SeqCst);
}

/// Ends the program and leaves no incomplete file behind.
pub(crate) fn exit(code: i32) -> ! {
    for path in UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
        let _ = std::fs::remove_file(path);
    }
    process::exit(code)
}

pub(crate) fn remember(path: PathBuf) {
    UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner).push(path);
}

pub(crate) fn forget(path: &PathBuf) {
    UNFINISHED
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .retain(|known| known != path);
}

/// Whether Ctrl-C was pressed since the operation began.
pub(crate) fn is_interrupted() -> bool {
    PRESSED.load(Ordering::SeqCst)
}

/// An operation that Ctrl-C ends, until it is dropped.
pub(crate) struct Running {
    outermost: bool,
}

impl Running {
    pub(crate) fn session(session: &Session) -> Self {
        *SESSION.lock().unwrap_or_else(PoisonError::into_inner) = Some(session.get_interrupt_handle());
        Self::begin()
    }

    pub(crate) fn client(client: &Client) -> Self {
        *CLIENT.lock().unwrap_or_else(PoisonError::into_inner) = Some(client.get_interrupt_handle());
        Self::begin()
    }

    /// An operation may be part of another one, which keeps the user's wish.
    fn begin() -> Self {
        let outermost = !RUNNING.swap(true, Ordering::SeqCst);
        if outermost {
            PRESSED.store(false, Ordering::SeqCst);
        }
        Self { outermost }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.outermost {
            RUNNING.store(false, Ordering::SeqCst);
        }
    }
}
