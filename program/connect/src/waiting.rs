//! Tells a person at a terminal that a command waits for a leader.

use std::io::{self, IsTerminal};
use std::sync::{Mutex, Once, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::terminal::warn;
use dqlitepy_common::threads::SpawnDetached;

use super::list;
use super::session::client;

/// How long an operation runs before the members are asked for a leader, and how long they get to name one.
const PATIENCE_MS: u32 = 1000;

/// The start of the operation that is watched, and its cluster's addresses.
static WATCHED: Mutex<Option<(Instant, String)>> = Mutex::new(None);

/// Watches an operation until it is dropped. The library does not say whether a call waits for a leader or runs a long statement,
/// so another thread asks the members.
pub struct LeaderWatch;

impl LeaderWatch {
    pub fn start(addresses: &str) -> Self {
        static THREAD: Once = Once::new();
        THREAD.call_once(|| {
            if io::stderr().is_terminal() {
                // The command works without the notice.
                let _ = thread::Builder::new()
                    .name("leader-watch".to_owned())
                    .spawn_detached(watch);
            }
        });
        set(Some((Instant::now(), addresses.to_owned())));
        Self
    }
}

impl Drop for LeaderWatch {
    fn drop(&mut self) {
        set(None);
    }
}

fn set(operation: Option<(Instant, String)>) {
    *WATCHED.lock().unwrap_or_else(PoisonError::into_inner) = operation;
}

fn watch() {
    let patience = Duration::from_millis(PATIENCE_MS.into());
    let watched = || WATCHED.lock().unwrap_or_else(PoisonError::into_inner).clone();
    loop {
        thread::sleep(patience);
        let Some((began, addresses)) = watched().filter(|(began, _)| began.elapsed() >= patience) else {
            continue;
        };
        let leader = client(&addresses, PATIENCE_MS).and_then(|client| Ok(client.leader()?));
        if leader.is_err_and(|failure| failure.is_unanswered())
            && watched().is_some_and(|(current, _)| current == began)
        {
            warn(&format!(
                "Waiting for a leader at {}. Ctrl-C cancels; --timeout limits the wait.",
                list::addresses(&addresses).join(",")
            ));
            set(None);
        }
    }
}
