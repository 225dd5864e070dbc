//! Shows the progress of a backup or of its check.

use dqlitepy_base::output::for_terminal;
use dqlitepy_base::terminal::{Bar, Unit};

/// Returns a function that starts a progress bar for a database.
pub(super) fn bars(action: &'static str) -> impl Fn(&str) -> Box<dyn FnMut(u64, u64) -> bool> {
    move |database| {
        let bar = Bar::new(&format!("{action} {}", for_terminal(database)), Unit::Bytes);
        Box::new(move |done, total| bar.update(done, total))
    }
}
