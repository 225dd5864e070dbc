//! The terminal: signals, progress, questions, and the destination of output.

mod confirm;
mod file;
mod interrupt;
mod log;
mod pager;
mod progress;
mod sink;
mod stderr;
mod systemd;

use std::io::IsTerminal;

pub use confirm::confirm;
pub use interrupt::{Running, exit, forget, is_interrupted, listen, remember, reset_interrupt, stay};
pub use log::{rename_in_log, renamed, start_log};
pub use progress::{Bar, Unit};
pub use sink::Sink;
pub use stderr::{log_metrics, never_block};
pub use systemd::{notify, notify_status};

/// Whether a person types and reads here.
pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// Tells stderr and `systemctl status` why this process ends.
pub fn report_error(message: &str) {
    warn(&format!("Error: {message}"));
    // systemd drops a message of more than 4 KiB.
    notify_status(&format!("failed: {message:.1000}"));
}

/// Writes a line to stderr, with its control characters made visible.
pub fn warn(message: &str) {
    stderr::write(format!("{}\n", crate::output::for_terminal(message)));
}
