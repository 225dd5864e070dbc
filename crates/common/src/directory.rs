//! Creates the data directory of a node that is configured in a marker file (a text file that names a replicated database), and
//! resolves the paths of data directories. Also recognizes a node's files, and tells whether a service owns a directory.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// The file with which `dqlitepy serve --service` says that only it starts the directory's node.
pub const SERVICE_RECORD: &str = "owned-by-service";

/// Every data directory has this file.
pub const LOCK: &str = "dqlite-lock";

/// The fixed names of docs/reference/data-directory.md, apart from the lock file and the certificates.
const STATE_FILES: &str = "info.yaml cluster.yaml join replaced cluster-id in-doubt starts handed-over like-indexes metadata1 \
    metadata2 pages reserve manifest .probe outvoted 999999999999999-999999999999999 owned-by-service backup-behind \
    restore-pending run.json run.lock run.position run.access run.files run.busy";

/// Returns true for the name of a file in which a node keeps its data or its state.
pub fn is_state_file(name: &str) -> bool {
    let name = name.trim_end_matches(".copy");
    let has_numbers = |text: &str, count: usize| {
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        text.split('-').count() == count && text.split('-').all(is_number)
    };
    let snapshot = name.trim_end_matches(".meta").strip_prefix("snapshot-");
    STATE_FILES.split(' ').any(|known| known == name)
        || name.strip_prefix("open-").is_some_and(|rest| has_numbers(rest, 1))
        || snapshot.is_some_and(|rest| has_numbers(rest, 3))
        || (name.len() == 33 && has_numbers(name, 2))
}

pub fn is_owned_by_service(dir: &Path) -> bool {
    dir.join(SERVICE_RECORD).symlink_metadata().is_ok()
}

/// Returns the line of `SERVICE_RECORD` that identifies this very directory. It differs for a copy, a snapshot and a renamed
/// directory, and on another host. A reboot changes it too, because nothing else tells a host from its clone.
pub fn place_line(dir: &Path) -> io::Result<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let (boot, found, path) = (boot.trim(), fs::metadata(dir)?, resolve(dir)?);
    let path = path.as_os_str().as_encoded_bytes().escape_ascii();
    Ok(format!("place: {boot} {} {} {path}\n", found.dev(), found.ino()))
}

/// Returns true if a service has run the node in this very directory since the host's boot.
pub fn has_service_run_in(dir: &Path) -> bool {
    let record = fs::read_to_string(dir.join(SERVICE_RECORD));
    record.is_ok_and(|text| place_line(dir).is_ok_and(|line| text.contains(&line)))
}

/// Opens the directory `dir`, first creating it and its parents if they are missing. If the process runs as root, each new
/// directory gets the owner of its parent, so that the application's user can still access it.
pub fn open(dir: &Path) -> io::Result<File> {
    let parent = match (File::open(dir), dir.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => parent,
        (opened, _) => return opened,
    };
    let parent = fs::metadata(parent).or_else(|_| open(parent)?.metadata())?;
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return File::open(dir),
        created => created?,
    }
    let opened = File::open(dir)?;
    let (created, named) = (opened.metadata()?, dir.symlink_metadata()?);
    // The parent's owner may have put a link there meanwhile.
    let is_new = (created.dev(), created.ino()) == (named.dev(), named.ino());
    if is_new && created.uid() == 0 && parent.uid() != 0 {
        // A file system that refuses this has no owners that could lock anybody out.
        let _ = fchown(&opened, Some(parent.uid()), Some(parent.gid()));
    }
    Ok(opened)
}

/// Fails if the parent of `dir` is missing. Call it before a lone node creates `dir`: the parent may lie on a volume that is not
/// mounted, and the node would serve an empty database there.
pub fn check_parent(dir: &Path) -> Result<(), String> {
    let parent = dir.parent().filter(|it| !it.as_os_str().is_empty());
    match parent.filter(|it| matches!(it.try_exists(), Ok(false))) {
        Some(parent) => Err(format!(
            "the folder {} does not exist, so no new database is created in {}. What to do: if the data lies on a volume, mount \
             it. At a first start, create that folder with `mkdir -p`",
            parent.display(),
            dir.display()
        )),
        None => Ok(()),
    }
}

/// Returns whether a path begins at a descriptor. `run --mount` reaches the files beneath its mount in this way, and with its
/// links resolved the path would lead into the mount.
pub fn is_behind_descriptor(path: &Path) -> bool {
    path.strip_prefix("/proc/self/fd")
        .is_ok_and(|rest| rest.iter().count() > 1)
}

/// Returns the absolute path without symbolic links, unless it begins at a descriptor.
pub fn resolve(path: &Path) -> io::Result<PathBuf> {
    match is_behind_descriptor(path) {
        true => fs::metadata(path).map(|_| path.to_owned()),
        false => fs::canonicalize(path),
    }
}

/// Names the places for which `is_volatile` is true, for use in messages.
pub const VOLATILE: &str = "tmpfs or a container's own file system, so a reboot or a new container loses it";

/// Returns true if the `f_type` of `statfs` is that of tmpfs, ramfs or overlayfs.
pub fn is_volatile(file_system: impl Into<i128>) -> bool {
    [0x0102_1994, 0x8584_58f6, 0x794c_7630].contains(&file_system.into())
}
