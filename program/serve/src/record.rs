//! Records in a data directory that a service owns its node. The library's `open` and the extension then start none there.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{self, Path};

use dqlitepy_common::directory::SERVICE_RECORD;
use dqlitepy_connect::tls_files;

const TEXT: &str =
    "`dqlitepy serve --service` runs this node. While this file exists, open and the extension start none here.\n";

/// A failure is only logged, because a full disk must not keep the node from serving reads.
pub(super) fn write(directory: &Path) {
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
    // Only the name counts, and the text is for people.
    let _ = file.write_all(TEXT.as_bytes());
    file.sync_all()?;
    File::open(directory)?.sync_all()?;
    // The node syncs only the folders that it has created itself. Some ancestors cannot be read or synced.
    for folder in path::absolute(directory)?.ancestors().skip(1) {
        let _ = File::open(folder).and_then(|it| it.sync_all());
    }
    Ok(())
}
