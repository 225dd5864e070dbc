//! The exit codes of `run` that are not the program's. They are those of shells and of sysexits.h.

use dqlitepy_base::failure::Failure;
use dqlitepy_base::terminal::{renamed, report_error};

pub(super) const WRONG_ARGUMENTS: i32 = 2;
pub(super) const NOT_RUNNING: i32 = 69;
pub(super) const NODE_FAILED: i32 = 70;
/// `--attach` on a waiting host.
pub(super) const NOT_ACTIVE: i32 = 75;
/// Wrong settings or local data: a restart does not help.
pub(super) const NEEDS_OPERATOR: i32 = 78;
pub(super) const NOT_EXECUTABLE: i32 = 126;
pub(super) const NOT_FOUND: i32 = 127;

/// Why `run` ends with a code of its own.
pub(super) struct Exit(pub(super) i32, pub(super) String);

impl Exit {
    /// Prints the reason, and returns the code.
    pub(super) fn report(self) -> i32 {
        report_error(&renamed(&self.1));
        self.0
    }
}

impl From<Failure> for Exit {
    fn from(failure: Failure) -> Self {
        Self(
            if failure.needs_operator() {
                NEEDS_OPERATOR
            } else {
                NODE_FAILED
            },
            failure.message,
        )
    }
}
