//! Describes files in the same way for both sides.
//!
//! `run` hands out temporary files that it has deleted. Their former names tell the library what they are, so it needs no table
//! of descriptors, and the files survive `dup`, `fork` and `exec`.

use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

/// The size of every placeholder in bytes. It is no multiple of 512, so no SQLite file has it, and `unlink` needs only a `stat`
/// to pass on other files.
pub const PLACEHOLDER_SIZE: u64 = 1499;
/// The name of a file that replaces a database when it is closed, without its id.
pub const REPLACEMENT_PREFIX: &str = ".dqlitepy-run-replacement-";
const SNAPSHOT_PREFIX: &str = ".dqlitepy-run-snapshot-";
/// The name of a file that holds the record locks of a path.
pub const RECORD_LOCKS: &str = ".dqlitepy-run-locks";

pub const JOURNAL_REFUSAL: &str = "a replicated database cannot take the changes of a WAL or a journal. What to do: restore the \
    pair with SQLite's .restore, or delete the database before you copy both files";

/// Returns the path of the database, if this is the path of a WAL or a rollback journal.
pub fn journal_database(path: &str) -> Option<&str> {
    path.strip_suffix("-wal").or_else(|| path.strip_suffix("-journal"))
}

/// Returns whether SQLite could have written a WAL, its index or a journal that begins with these bytes. Any other file under
/// such a name is the program's own.
pub fn begins_like_side_file(bytes: &[u8]) -> bool {
    const INDEX_VERSION: u32 = 3_007_000;
    const BEGINNINGS: [&[u8]; 6] = [
        &[0x37, 0x7f, 0x06, 0x82],
        &[0x37, 0x7f, 0x06, 0x83],
        &INDEX_VERSION.to_le_bytes(),
        &INDEX_VERSION.to_be_bytes(),
        &[0xd9, 0xd5, 0x05, 0xf9],
        // A header is written last, and that of a persistent journal is erased.
        &[0; 8],
    ];
    BEGINNINGS.iter().any(|it| it.iter().zip(bytes).all(|(a, b)| a == b))
}

/// Returns whether the file is a WAL with more than its header, or the journal of an interrupted transaction.
pub fn is_hot_journal(path: &Path) -> bool {
    let mut start = [0; 33];
    // Reading a placeholder raises an alarm. No WAL or journal has its odd size.
    path.symlink_metadata()
        .is_ok_and(|found| found.is_file() && found.len() != PLACEHOLDER_SIZE)
        && File::open(path)
            .and_then(|file| file.read_exact_at(&mut start, 0))
            .is_ok()
        && matches!(
            start,
            [0x37, 0x7f, 0x06, 0x82 | 0x83, ..] | [0xd9, 0xd5, 0x05, 0xf9, ..]
        )
}

/// A file with one committed state of a database, and what `fstat` has to show for it.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot {
    pub id: u64,
    pub device: u64,
    pub inode: u64,
    /// In nanoseconds since 1970.
    pub time: u64,
    pub mode: u32,
    pub user: u32,
    pub group: u32,
}

impl Snapshot {
    pub fn name(&self) -> String {
        let Self {
            id,
            device,
            inode,
            time,
            mode,
            user,
            group,
        } = self;
        format!("{SNAPSHOT_PREFIX}{id}-{device}-{inode}-{time}-{mode}-{user}-{group}")
    }

    pub fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.strip_prefix(SNAPSHOT_PREFIX)?.split('-');
        Some(Self {
            id: numbers.next()?.parse().ok()?,
            device: numbers.next()?.parse().ok()?,
            inode: numbers.next()?.parse().ok()?,
            time: numbers.next()?.parse().ok()?,
            mode: numbers.next()?.parse().ok()?,
            user: numbers.next()?.parse().ok()?,
            group: numbers.next()?.parse().ok()?,
        })
    }
}

/// Returns a text that changes when the file is written or replaced, but not when it is renamed.
pub fn stamp(file: &File, found: &Metadata) -> String {
    format_stamp(found, dqlitepy_c_library::birth(file, found))
}

/// Like `stamp`, for the result of `symlink_metadata`.
pub fn stamp_at(path: &Path, found: &Metadata) -> String {
    format_stamp(found, dqlitepy_c_library::birth_at(path, found))
}

fn format_stamp(file: &Metadata, birth: Option<Duration>) -> String {
    // File systems reuse inodes at once.
    let birth = birth.unwrap_or_default().as_nanos();
    format!(
        "{}.{birth} {} {}.{}",
        file.ino(),
        file.len(),
        file.mtime(),
        file.mtime_nsec()
    )
}

/// Returns whether two stamps are of one file, which may have changed in between.
pub fn is_same_file(one: &str, other: &str) -> bool {
    one.split(' ').next() == other.split(' ').next()
}
