//! How far a long operation is, with its rate and the time that remains. Nothing is shown unless stderr is a terminal.

use indicatif::{ProgressBar, ProgressStyle};

use super::interrupt::is_interrupted;

#[derive(Clone, Copy, Debug)]
pub enum Unit {
    Bytes,
    Rows,
}

pub struct Bar {
    bar: ProgressBar,
    unit: Unit,
}

impl Bar {
    pub fn new(what: &str, unit: Unit) -> Self {
        let bar = ProgressBar::new_spinner().with_message(what.to_owned());
        let bar = Self { bar, unit };
        bar.set_style(false);
        bar
    }

    /// Shows the state; false if the user wants the operation to end.
    pub fn update(&self, done: u64, total: u64) -> bool {
        if total > 0 && self.bar.length() != Some(total) {
            self.bar.set_length(total);
            self.set_style(true);
        }
        self.bar.set_position(done);
        !is_interrupted()
    }

    fn set_style(&self, knows_total: bool) {
        let template = match (self.unit, knows_total) {
            (Unit::Bytes, false) => "{msg}: {bytes}, {bytes_per_sec}",
            (Unit::Rows, false) => "{msg}: {human_pos} rows, {per_sec}",
            (Unit::Bytes, true) => "{msg} [{bar:30}] {percent}% of {total_bytes}, {bytes_per_sec}, {eta} left",
            (Unit::Rows, true) => "{msg} [{bar:30}] {percent}% of {human_len} rows, {per_sec}, {eta} left",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.bar.set_style(style.progress_chars("=> "));
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
