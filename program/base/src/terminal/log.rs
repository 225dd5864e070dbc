//! The log on stderr: with times for people, with levels for systemd's journal, which has times of its own.

use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use super::stderr;
use super::systemd::is_journal;
use crate::output::for_terminal;

static RENAMED: OnceLock<[String; 2]> = OnceLock::new();

/// Makes messages show a path that means nothing to the operator as another one.
pub(crate) fn rename_in_log(internal: &str, shown: &str) {
    let _ = RENAMED.set([internal, shown].map(str::to_owned));
}

pub(crate) fn renamed(message: &str) -> String {
    RENAMED.get().map_or_else(
        || message.to_owned(),
        |[internal, shown]| message.replace(internal, shown),
    )
}

pub(crate) fn say(level: &str, message: &str) {
    static JOURNAL: OnceLock<bool> = OnceLock::new();
    let journal = *JOURNAL.get_or_init(is_journal);
    let message = for_terminal(&renamed(message)).replace('\n', " ");
    let line = if journal {
        let priority = match level {
            "debug" => 7,
            "info" => 6,
            "warning" => 4,
            _ => 3,
        };
        format!("<{priority}>{message}\n")
    } else {
        let now = humantime::format_rfc3339_millis(SystemTime::now().max(UNIX_EPOCH));
        format!("{now} {level}: {message}\n")
    };
    stderr::write(line);
}
