//! Reports what a single backup has stored.

use dqlitepy_backup::writing::single::Copied;
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::report;
use serde_json::{Value, json};

/// What a backup has stored, for its output and exit code.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) stored: Vec<Value>,
    pub(super) deleted: Vec<String>,
    pub(super) exit_code: i32,
}

impl Summary {
    pub(super) fn add(&mut self, name: &str, path: Option<&String>, copied: Copied, is_quiet: bool) {
        let (mut line, label) = (None, path.map_or(name, String::as_str));
        if let Some(step) = copied.step {
            let (time, bytes) = (step.time.to_string(), step.database_bytes());
            (self.stored).push(
                json!({"name": name, "path": path, "time": time, "bytes": bytes, "stored_bytes": step.file_bytes}),
            );
            let (size, stored) = (report::size(bytes), report::size(step.file_bytes));
            line = Some(format!(
                "{label} was stored as of {time} ({size}, {stored} in the store)."
            ));
        }
        if copied.was_deleted {
            self.deleted.push(name.to_owned());
            line = Some(format!("{name} was deleted; its backups stay."));
        }
        if let Some(line) = line.filter(|_| !is_quiet) {
            // A closed output must not end the backup.
            let _ = report::line(&line);
        }
        if let Some(failure) = copied.failure {
            eprintln!("Error: {}", for_terminal(&format!("{name}: {failure}")));
            self.exit_code = failure.exit_code();
        }
    }
}
