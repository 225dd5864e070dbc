//! Keeps a checksummed copy, such as `info.yaml.copy`, of each small file that a node relies on during startup.
//!
//! The originals cannot hold a checksum, because they must keep go-dqlite's format. A copy is removed before its original changes
//! and is written afterwards, so a crash leaves no outdated copy.
//!
//! go-dqlite and libdqlitepy 0.2 change the originals without updating the copies. The outdated copies are never used, because
//! verifying a copy needs the checksum seed (`manifest::token`), and both libraries delete the file that holds this seed.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::reading::Reading;
use crate::engine::checksum::checksum;
use crate::engine::store::failures;
use crate::raft_log::{Files, manifest};

fn path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.copy"))
}

/// Returns the content followed by a line with its checksum.
fn encode(name: &str, content: &[u8], token: u32) -> Vec<u8> {
    let sum = checksum(content, checksum(name.as_bytes(), token));
    [content, format!("{sum:08x}\n").as_bytes()].concat()
}

/// Returns the content of the copy of file `name`, without the checksum. None if the copy is missing or invalid.
pub(super) fn read(dir: &Path, name: &str) -> Option<String> {
    read_with(dir, name, manifest::token)
}

/// Like `read`, but takes the token from the manifest instead of `.probe`. So the copy is intact, but may be outdated.
pub(super) fn read_former(dir: &Path, name: &str) -> Option<String> {
    read_with(dir, name, manifest::former_token)
}

fn read_with(dir: &Path, name: &str, token: fn(&dyn Files) -> Option<u32>) -> Option<String> {
    let copy = fs::read_to_string(path(dir, name)).ok()?;
    let content = copy.get(..copy.len().checked_sub(9)?)?;
    (encode(name, content.as_bytes(), token(&Reading::Strict.of(dir))?) == copy.as_bytes()).then(|| content.to_owned())
}

pub(super) fn remove(dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(path(dir, name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Renames the copy of the file `name` to `draft`, and opens it for writing. The copy's block thus stays allocated, because another
/// program could take a freed block.
pub(super) fn reuse(dir: &Path, name: &str, draft: &Path) -> io::Result<fs::File> {
    let file = OpenOptions::new()
        .write(true)
        .custom_flags(libc::O_NOFOLLOW)
        .open(path(dir, name))?;
    fs::rename(path(dir, name), draft)?;
    Ok(file)
}

/// The reverse of `reuse`: writes the next copy into `former`, the old version of the file, which has been replaced durably. The old
/// content has no checksum, so it is never mistaken for a copy.
pub(super) fn refill(dir: &Path, name: &str, former: &Path) {
    if fs::rename(former, path(dir, name)).is_ok() {
        write_with(dir, name, &mut OpenOptions::new());
    }
}

/// Writes a checksummed copy of the file `name`. Errors are only reported, because the original is still usable without a copy. It just
/// cannot be verified.
pub(super) fn write(dir: &Path, name: &str) {
    write_with(dir, name, OpenOptions::new().create(true).truncate(true).mode(0o600));
}

fn write_with(dir: &Path, name: &str, options: &mut OpenOptions) {
    let original = || fs::read(dir.join(name)).ok();
    let (Some(token), Some(content)) = (manifest::token(&Reading::Strict.of(dir)), original()) else {
        return;
    };
    let (file, copy) = (options.write(true).open(path(dir, name)), encode(name, &content, token));
    let written = file.and_then(|mut file| file.write_all(&copy).and_then(|()| file.set_len(copy.len() as u64)));
    let written = written.inspect_err(|error| failures::report(dir, "copying", name, error));
    // Another thread may have replaced the original meanwhile.
    if written.is_err() || original() != Some(content) {
        let _ = remove(dir, name);
    }
}
