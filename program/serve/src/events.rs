//! Wakes the main thread of `serve` when a signal comes or the library logs an error.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use dqlitepy::{LogLevel, set_log_callback};
use dqlitepy_base::failure::{Failure, Result, without_api_hints};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::service::Service;

/// The first signal asks the service to stop. The second one ends the process, whatever it is doing.
pub(super) fn listen(service: Arc<Service>) -> Result<Receiver<()>> {
    let failed = |error: std::io::Error| Failure::new(format!("listening for signals: {error}"));
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(failed)?;
    let (sender, events) = mpsc::channel();
    // The main thread may have stopped listening.
    let wake = move || sender.send(()).unwrap_or_default();
    forward_log(wake.clone())?;
    // A reload must not end a service, but a closed terminal ends its command.
    let has_terminal = std::io::stderr().is_terminal();
    let is_ending = move |signal: &i32| *signal != SIGHUP || has_terminal;
    let listener = move || {
        for (n, signal) in signals.forever().filter(is_ending).enumerate() {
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

/// Writes the library's log to stderr, and calls `wake` after each error, because the node may have failed.
pub fn forward_log(wake: impl Fn() + Send + Sync + 'static) -> Result<()> {
    Ok(set_log_callback(move |level, message| {
        log::log!(level_of(level), "{}", without_api_hints(message));
        if level == LogLevel::Error {
            wake();
        }
    })?)
}

fn level_of(level: LogLevel) -> log::Level {
    match level {
        LogLevel::Debug => log::Level::Debug,
        LogLevel::Info => log::Level::Info,
        LogLevel::Warn => log::Level::Warn,
        LogLevel::Error => log::Level::Error,
    }
}
