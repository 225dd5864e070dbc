//! Finds the processes that can write to a file, as far as /proc shows them to this user.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// A descriptor of some process that is open for writing.
pub(crate) struct Holder {
    link: PathBuf,
    details: PathBuf,
    target: PathBuf,
}

impl Holder {
    fn field(&self, name: &str, radix: u32) -> Option<u64> {
        let details = fs::read_to_string(&self.details).ok()?;
        u64::from_str_radix(details.lines().find_map(|line| line.strip_prefix(name))?.trim(), radix).ok()
    }

    /// Returns the offset of the next write, or None if the descriptor was closed.
    pub(crate) fn offset(&self) -> Option<u64> {
        let may_write = self.field("flags:", 8)? & dqlitepy_c_library::O_ACCMODE as u64 != libc::O_RDONLY as u64;
        (may_write && fs::read_link(&self.link).ok()? == self.target).then(|| self.field("pos:", 10))?
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

fn processes() -> impl Iterator<Item = PathBuf> {
    let is_process = |entry: &fs::DirEntry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit);
    entries(Path::new("/proc")).filter(is_process).map(|entry| entry.path())
}

/// Returns the holders of each file, given its full path and its inode. It follows no link, which could block on another
/// process's file system.
pub(crate) fn holders(files: &[(PathBuf, u64)]) -> Vec<Vec<Holder>> {
    if files.is_empty() {
        return Vec::new();
    }
    let mut found: Vec<_> = files.iter().map(|_| Vec::new()).collect();
    for process in processes() {
        for descriptor in entries(&process.join("fd")) {
            let holder = Holder {
                link: descriptor.path(),
                details: process.join("fdinfo").join(descriptor.file_name()),
                target: fs::read_link(descriptor.path()).unwrap_or_default(),
            };
            // A container may have the folder at another path.
            let is_held = |(path, inode): &(PathBuf, u64)| {
                *path == holder.target
                    || (path.file_name() == holder.target.file_name() && holder.field("ino:", 10) == Some(*inode))
            };
            if let Some(at) = files.iter().position(is_held).filter(|_| holder.offset().is_some()) {
                found[at].push(holder);
            }
        }
    }
    found
}

/// Returns the inode and the last name of each file that has a shared, writable mapping.
pub(crate) fn mapped_files() -> BTreeSet<(u64, String)> {
    let mapped = |line: &str| {
        let mut fields = line.split(' ');
        fields
            .nth(1)
            .filter(|rights| rights.contains('w') && rights.ends_with('s'))?;
        Some((fields.nth(2)?.parse().ok()?, line.rsplit_once('/')?.1.to_owned()))
    };
    let mut found = BTreeSet::new();
    for maps in processes().filter_map(|process| fs::read(process.join("maps")).ok()) {
        found.extend(String::from_utf8_lossy(&maps).lines().filter_map(mapped));
    }
    found
}
