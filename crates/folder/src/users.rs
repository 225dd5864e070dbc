//! Finds other processes that use a file.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::error::{Error, Result, file_failed};

/// Fails if another process has the file open or locked. It sees the descriptors of processes that this user may
/// inspect, and all locks. SQLite holds a lock during a transaction, and in WAL mode as long as it is connected.
pub fn refuse_others(path: &Path) -> Result<()> {
    let user = match holder(path)? {
        Some(pid) => format!("process {pid}"),
        None if is_locked(path) => "another process".to_owned(),
        None => return Ok(()),
    };
    Err(Error::new(format!(
        "{user} has {} open. What to do: stop the programs that use it",
        path.display()
    )))
}

fn holder(path: &Path) -> Result<Option<u32>> {
    let file = fs::metadata(path).map_err(file_failed(path))?;
    let entries = |folder: &str| fs::read_dir(folder).into_iter().flatten().flatten();
    // The name is compared first, because a look at a file of a hung mount would never return.
    let is_it = |link: &Path| {
        fs::read_link(link).is_ok_and(|target| target.file_name() == path.file_name())
            && fs::metadata(link).is_ok_and(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()))
    };
    let mut pids = entries("/proc").filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(pids.find(|pid| *pid != process::id() && entries(&format!("/proc/{pid}/fd")).any(|fd| is_it(&fd.path()))))
}

fn is_locked(path: &Path) -> bool {
    File::options().write(true).open(path).is_ok_and(|file| {
        let locked = fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive);
        matches!(locked, Err(Errno::AGAIN | Errno::ACCESS))
    })
}
