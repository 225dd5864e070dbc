//! Defines what accompanies each start and end of the program.

use dqlitepy_base::failure::Result;

use super::status::Exit;

/// The main thread makes these calls. They may block, because another thread renews the lease.
pub(super) trait Companion {
    /// Precedes each start. `fence` is empty without `--one-instance`. An error of the kind `Invalid` ends `run`, and any other
    /// one counts as a failure of the program.
    fn before_start(&self, fence: &str) -> Result<()>;

    /// Follows each `before_start`, when all of the program's processes are gone and before the lease is released.
    fn after_end(&self, has_lease: &dyn Fn() -> bool) -> Result<()>;

    /// Returns why the program has to start again, if it has. That is no failure.
    fn reason_to_restart(&self) -> Option<&'static str> {
        None
    }

    /// Returns why the program has to be killed and `run` has to end, if it has.
    fn reason_to_stop(&self) -> Option<Exit> {
        None
    }
}
