//! What the mount needs from the process that serves it.

/// Any thread may call these functions.
pub trait Host: Send + Sync {
    /// Returns whether no program on another host can write: the node is alone, or the program runs only once.
    fn is_only_writer(&self) -> bool;

    /// Returns whether another host may run the only instance of the program.
    fn is_waiting(&self) -> bool;

    /// Waits until the ordinary files that were closed are replicated. An error fails the commit.
    fn before_commit(&self) -> Result<(), String>;

    /// Returns who takes the changes of ordinary files, if those are replicated.
    fn recorder(&self) -> Option<&dqlitepy_files::Recorder>;

    /// The file system has ended, for example because somebody has unmounted it.
    fn unmounted(&self);
}
