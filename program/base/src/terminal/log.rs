//! The log on stderr: with times for people, with levels for systemd's journal, which has times of its own.

use std::sync::OnceLock;
use std::time::SystemTime;

use log::{Level, LevelFilter, Log, Metadata, Record};

use super::stderr;
use super::systemd::is_journal;
use crate::output::for_terminal;
use crate::timestamps::rfc3339;

static RENAMED: OnceLock<[String; 2]> = OnceLock::new();

/// Makes messages show a path that means nothing to the operator as another one.
pub fn rename_in_log(internal: &str, shown: &str) {
    let _ = RENAMED.set([internal, shown].map(str::to_owned));
}

pub fn renamed(message: &str) -> String {
    RENAMED.get().map_or_else(
        || message.to_owned(),
        |[internal, shown]| replace_path(message, internal, shown),
    )
}

/// Leaves longer names alone, such as /proc/self/fd/38 for /proc/self/fd/3.
fn replace_path(message: &str, internal: &str, shown: &str) -> String {
    let mut parts = message.split(internal);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        let is_longer = rest.starts_with(char::is_alphanumeric);
        text.extend([if is_longer { internal } else { shown }, rest]);
    }
    text
}

/// Sends the messages of the crate `log` to stderr.
pub fn start_log() {
    if log::set_logger(&Logger).is_ok() {
        log::set_max_level(LevelFilter::Debug);
    }
}

struct Logger;

impl Log for Logger {
    /// Dependencies log too. Their messages are not meant for operators, and may contain keys.
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("dqlitepy")
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            write(record.level(), &record.args().to_string());
        }
    }

    fn flush(&self) {
        stderr::flush();
    }
}

fn write(level: Level, message: &str) {
    static JOURNAL: OnceLock<bool> = OnceLock::new();
    let journal = *JOURNAL.get_or_init(is_journal);
    let message = for_terminal(&renamed(message)).replace('\n', " ");
    let (level, priority) = match level {
        Level::Trace | Level::Debug => ("debug", 7),
        Level::Info => ("info", 6),
        Level::Warn => ("warning", 4),
        Level::Error => ("error", 3),
    };
    let line = if journal {
        format!("<{priority}>{message}\n")
    } else {
        format!("{} {level}: {message}\n", rfc3339(SystemTime::now()))
    };
    stderr::write(line);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_renamed() {
        let message = "/fd/3/a, /fd/38/a, /fd/3: /fd/30 and /fd/3";
        assert_eq!(
            replace_path(message, "/fd/3", "/app"),
            "/app/a, /fd/38/a, /app: /fd/30 and /app"
        );
    }
}
