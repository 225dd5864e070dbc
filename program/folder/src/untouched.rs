//! Reads files and directories without changing their access times, by which programs expire their caches.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Opens a file for reading, with further flags. Only its owner and root can spare the time.
pub fn open(path: &Path, flags: i32) -> io::Result<File> {
    let open = |flags| File::options().read(true).custom_flags(flags).open(path);
    match open(flags | libc::O_NOATIME) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => open(flags),
        opened => opened,
    }
}

pub fn names(directory: &Path) -> io::Result<impl Iterator<Item = OsString> + use<>> {
    let entries = rustix::fs::Dir::new(open(directory, libc::O_DIRECTORY)?)?.map_while(Result::ok);
    let names = entries.map(|entry| OsStr::from_bytes(entry.file_name().to_bytes()).to_owned());
    Ok(names.filter(|name| name != "." && name != ".."))
}
