//! Handles Ctrl-C: it interrupts the running operation. Without one, or when pressed again, it ends the program unless
//! there is a prompt.

use std::io;
use std::path::PathBuf;
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use dqlitepy::{Client, Connection as Session, InterruptHandle};
use dqlitepy_common::threads::SpawnDetached;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The last session and the last client that began an operation.
static SESSION: Mutex<Option<InterruptHandle>> = Mutex::new(None);
static CLIENT: Mutex<Option<InterruptHandle>> = Mutex::new(None);
/// The session of the SQL statement that runs.
static STATEMENT: Mutex<Option<InterruptHandle>> = Mutex::new(None);
/// Whether an operation is running that checks `PRESSED`.
static RUNNING: AtomicBool = AtomicBool::new(false);
/// Whether Ctrl-C was pressed. The signal handler sets it directly, because the signal thread may run so late that it
/// would hit the next input.
static PRESSED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
/// The thread of the signals has acted on `PRESSED`.
static HANDLED: AtomicBool = AtomicBool::new(false);
/// The program has a prompt, and ends by its commands.
static PROMPT: AtomicBool = AtomicBool::new(false);
/// Files that are not complete: nobody else removes them if the program ends now.
static UNFINISHED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// How often a statement is interrupted again.
const REPEAT: Duration = Duration::from_millis(20);

/// Starts to listen for signals, on a thread of its own.
pub fn listen() -> io::Result<()> {
    signal_hook::flag::register(SIGINT, Arc::clone(&PRESSED))?;
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        for signal in signals.forever() {
            let again = HANDLED.swap(true, Ordering::SeqCst);
            let ends = !PROMPT.load(Ordering::SeqCst) && (again || !RUNNING.load(Ordering::SeqCst));
            if signal != SIGINT || ends {
                exit(128 + signal);
            }
            if !PROMPT.load(Ordering::SeqCst) {
                // An operation that has begun since the signal has reset it.
                PRESSED.store(true, Ordering::SeqCst);
            }
            interrupt(&SESSION);
            interrupt(&CLIENT);
            // The library ignores an interruption that comes just before a call. Other operations get only one, because they
            // clean up after it.
            let _ = thread::Builder::new().spawn_detached(|| {
                while interrupt(&STATEMENT) {
                    thread::sleep(REPEAT);
                }
            });
        }
    })?;
    Ok(())
}

/// Returns whether there was something to interrupt.
fn interrupt(target: &Mutex<Option<InterruptHandle>>) -> bool {
    let target = target.lock().unwrap_or_else(PoisonError::into_inner);
    let handle = target.filter(|_| is_interrupted());
    handle.inspect(|handle| handle.interrupt()).is_some()
}

/// Forgets earlier presses of Ctrl-C. A prompt calls this when the user has entered a line.
pub fn reset_interrupt() {
    PRESSED.store(false, Ordering::SeqCst);
    HANDLED.store(false, Ordering::SeqCst);
}

/// From now on Ctrl-C never ends the program.
pub fn stay() {
    PROMPT.store(true, Ordering::SeqCst);
}

/// Ends the program and leaves no incomplete file behind.
pub fn exit(code: i32) -> ! {
    for path in UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
        let _ = std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path));
    }
    super::stderr::flush();
    process::exit(code)
}

pub fn remember(path: PathBuf) {
    UNFINISHED.lock().unwrap_or_else(PoisonError::into_inner).push(path);
}

pub fn forget(path: &PathBuf) {
    UNFINISHED
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .retain(|known| known != path);
}

/// Whether Ctrl-C was pressed since the operation began, or at a prompt since the line was entered.
pub fn is_interrupted() -> bool {
    PRESSED.load(Ordering::SeqCst)
}

/// An operation that Ctrl-C ends, until it is dropped.
pub struct Running {
    outermost: bool,
}

impl Running {
    pub fn session(session: &Session) -> Self {
        *SESSION.lock().unwrap_or_else(PoisonError::into_inner) = Some(session.get_interrupt_handle());
        Self::begin()
    }

    /// A single SQL statement. Returns None if Ctrl-C came before it, so that it must not run.
    pub fn statement(session: &Session) -> Option<Self> {
        *STATEMENT.lock().unwrap_or_else(PoisonError::into_inner) = Some(session.get_interrupt_handle());
        Some(Self::session(session)).filter(|_| !is_interrupted())
    }

    pub fn client(client: &Client) -> Self {
        *CLIENT.lock().unwrap_or_else(PoisonError::into_inner) = Some(client.get_interrupt_handle());
        Self::begin()
    }

    /// Begins an operation. A nested one keeps a Ctrl-C that was pressed during the outer one.
    fn begin() -> Self {
        let outermost = !RUNNING.load(Ordering::SeqCst);
        if outermost && !PROMPT.load(Ordering::SeqCst) {
            reset_interrupt();
        }
        RUNNING.store(true, Ordering::SeqCst);
        Self { outermost }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        *STATEMENT.lock().unwrap_or_else(PoisonError::into_inner) = None;
        if self.outermost {
            RUNNING.store(false, Ordering::SeqCst);
        }
    }
}
