//! Records in a data directory that a service owns its node. The library's `open` and the extension then start none there.

use std::cell::Cell;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::directory::{SERVICE_RECORD, has_service_run_in, is_owned_by_service, place_line};
use dqlitepy_connect::tls_files;

const TEXT: &str =
    "`dqlitepy serve --service` runs this node. While this file exists, open and the extension start none here.\n";

/// Fails if another process runs the node. Call it before the service changes any file, such as the certificates.
pub(super) fn check_unused(directory: &Path) -> Result<()> {
    let lock = File::open(directory.join("dqlite-lock"));
    if !lock.is_ok_and(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock))) {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{} is in use: an application or another service runs this node. What to do: stop it first, with all its workers",
        directory.display()
    )))
}

/// Starts the node with `start`, which calls its argument once the node runs. A start that fails before that leaves no record.
pub(super) fn around<T>(directory: &Path, start: impl FnOnce(&dyn Fn()) -> Result<T>) -> Result<T> {
    // Write a new node's record before the start. It takes the directory's lock only after it has waited for its hosts or its
    // backup, and an application could take the node meanwhile.
    let is_provisional = Cell::new(!directory.join("info.yaml").exists() && !is_owned_by_service(directory));
    if is_provisional.get() {
        write(directory);
    }
    let started = start(&|| {
        is_provisional.set(false);
        write(directory);
        if let Err(error) = note_place(directory) {
            log::warn!("applications can attach only while the node runs: writing {SERVICE_RECORD}: {error}");
        }
    });
    if started.is_err() && is_provisional.get() {
        // The failure of the start is the one to report.
        let _ = fs::remove_file(directory.join(SERVICE_RECORD)).and_then(|()| File::open(directory)?.sync_all());
    }
    started
}

/// Lets a process that attaches while the node is stopped tell this directory from a copy. It needs no sync: a reboot outdates it.
fn note_place(directory: &Path) -> io::Result<()> {
    if has_service_run_in(directory) {
        return Ok(());
    }
    let (path, text) = (
        directory.join(SERVICE_RECORD),
        TEXT.to_owned() + &place_line(directory)?,
    );
    let mut file = File::options().read(true).write(true).open(&path)?;
    // Refuse a symbolic link, with which the directory's owner could make root overwrite another file.
    let (opened, named) = (file.metadata()?, path.symlink_metadata()?);
    if !named.is_file() || (opened.dev(), opened.ino()) != (named.dev(), named.ino()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}

/// A failure is only logged, because a full disk must not keep the node from serving reads.
fn write(directory: &Path) {
    let written = tls_files::make_dir(directory).map_err(|failure| failure.message);
    if let Err(reason) = written.and_then(|()| create(directory).map_err(|error| error.to_string())) {
        log::warn!(
            "an application may take this node while the service is stopped: writing {SERVICE_RECORD}: {reason}"
        );
    }
}

fn create(directory: &Path) -> io::Result<()> {
    let mut file = match File::create_new(directory.join(SERVICE_RECORD)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    };
    // Ignore a failed write, because even an empty file keeps applications from starting the node.
    let _ = file.write_all(TEXT.as_bytes());
    file.sync_all()?;
    File::open(directory)?.sync_all()?;
    // The node syncs only the folders that it has created itself. Some ancestors cannot be read or synced.
    for folder in path::absolute(directory)?.ancestors().skip(1) {
        let _ = File::open(folder).and_then(|it| it.sync_all());
    }
    Ok(())
}
