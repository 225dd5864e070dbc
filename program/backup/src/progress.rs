//! The callbacks through which the program shows messages and progress, and removes temporary files after a signal.

use std::path::PathBuf;
use std::sync::OnceLock;

/// Receives the bytes done and their total, and returns false to cancel.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> bool;

/// Returns the progress callback for one database. It is dropped when that database is done.
pub type NewProgress<'a> = &'a dyn Fn(&str) -> Box<dyn FnMut(u64, u64) -> bool>;

#[derive(Clone, Copy)]
pub struct Hooks {
    /// Logs a level and a message of background work. It must not block.
    pub log: fn(&str, &str),
    /// Shows a line to the user of a command.
    pub warn: fn(&str),
    /// Registers a file that has to be removed if the process exits, until `forget_file`.
    pub remember_file: fn(PathBuf),
    pub forget_file: fn(PathBuf),
}

static HOOKS: OnceLock<Hooks> = OnceLock::new();

/// Sets the hooks of this process; the first call counts. Until then, messages go to stderr.
pub fn install(hooks: Hooks) {
    HOOKS.get_or_init(|| hooks);
}

pub(crate) fn get() -> Hooks {
    HOOKS.get().copied().unwrap_or(Hooks {
        log: |level, message| eprintln!("{level}: {}", message.escape_debug()),
        warn: |line| eprintln!("{}", line.escape_debug()),
        remember_file: drop,
        forget_file: drop,
    })
}

pub(crate) fn say(level: &str, message: &str) {
    (get().log)(level, message);
}

pub(crate) fn warn(line: &str) {
    (get().warn)(line);
}
