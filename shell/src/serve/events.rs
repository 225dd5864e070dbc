//! Wakes the main thread of `serve` when a signal comes or the library logs an error.

use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::thread;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::{Service, say};
use crate::library::{Failure, Result, set_log};

/// The library's log callback has no other way to the channel.
static WAKE: OnceLock<Sender<()>> = OnceLock::new();

/// The first signal asks the service to stop. The second one ends the process, whatever it is doing.
pub(super) fn listen(service: Arc<Service>) -> Result<Receiver<()>> {
    let failed = |error: std::io::Error| Failure::new(format!("listening for signals: {error}"));
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(failed)?;
    let (sender, events) = mpsc::channel();
    let _ = WAKE.set(sender);
    set_log(log)?;
    let listener = move || {
        for (n, signal) in signals.forever().enumerate() {
            if n > 0 {
                std::process::exit(128 + signal);
            }
            service.begin_stopping();
            wake();
        }
    };
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(listener)
        .map_err(failed)?;
    Ok(events)
}

fn log(level: &str, message: &str) {
    say(level, message);
    if level == "error" {
        wake();
    }
}

fn wake() {
    // The main thread may have stopped listening.
    let _ = WAKE.get().map(|sender| sender.send(()));
}
