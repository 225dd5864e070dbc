//! Describes a file, a directory or a symbolic link.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) const SECOND: i64 = 1_000_000_000;

/// The first `size` bytes of the chunks with this id. A link's content is its target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) id: i64,
    pub(crate) size: i64,
    pub(crate) hash: [u8; 32],
}

/// What the cluster stores about a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// With the file's type, as `stat` gives it.
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    /// In nanoseconds since 1970.
    pub(crate) modified: i64,
    pub(crate) content: Content,
    /// Unless this is 0, paths with equal entries are hard links of one file.
    pub(crate) link: i64,
}

impl Entry {
    pub(crate) fn of(found: &Metadata, content: Content) -> Self {
        Self {
            mode: found.mode(),
            user: found.uid(),
            group: found.gid(),
            modified: found.mtime().saturating_mul(SECOND).saturating_add(found.mtime_nsec()),
            content,
            link: 0,
        }
    }

    /// Returns all but the hash, in the order of the index's records and of `COLUMNS`.
    pub(crate) fn numbers(&self) -> [i64; 7] {
        let ([mode, user, group], content) = ([self.mode, self.user, self.group].map(i64::from), self.content);
        [mode, user, group, self.modified, content.id, content.size, self.link]
    }

    pub(crate) fn kind(&self) -> u32 {
        self.mode & libc::S_IFMT
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.kind() == libc::S_IFDIR
    }

    pub(crate) fn has_kind_of(&self, found: &Metadata) -> bool {
        self.kind() == found.mode() & libc::S_IFMT
    }
}

/// A stored entry, and the local file that was last found equal to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) entry: Entry,
    pub(crate) inode: u64,
    /// The file's ctime, or 0 if only its content can tell whether it is still equal.
    pub(crate) changed: i64,
}

impl Known {
    pub(crate) fn unplaced(entry: Entry) -> Self {
        Self {
            entry,
            inode: 0,
            changed: 0,
        }
    }

    pub(crate) fn placed(entry: Entry, found: &Metadata) -> Self {
        Self {
            entry,
            inode: found.ino(),
            changed: changed(found),
        }
    }

    /// Describes a file that is about to be read. A write in the same tick of the file system's clock would keep its ctime.
    pub(crate) fn before_reading(found: &Metadata) -> Self {
        let tick = if found.ctime_nsec() == 0 {
            2 * SECOND
        } else {
            SECOND / 50
        };
        let mut known = Self::placed(Entry::of(found, Content::default()), found);
        if now().abs_diff(known.changed) < tick.unsigned_abs() {
            known.changed = 0;
        }
        known
    }

    /// Returns true if the file was last changed before this was known of it.
    pub(crate) fn is_later_than(&self, found: &Metadata) -> bool {
        match self.changed {
            0 => changed(found).max(Entry::of(found, Content::default()).modified) < self.entry.modified,
            known => changed(found) < known,
        }
    }

    pub(crate) fn is_unchanged(&self, found: &Metadata) -> bool {
        (self.inode, self.changed) == (found.ino(), changed(found))
            && self.changed != 0
            && self.entry.has_kind_of(found)
            && (found.is_dir() || self.entry.content.size == found.len() as i64)
    }
}

pub(crate) fn changed(found: &Metadata) -> i64 {
    found.ctime().saturating_mul(SECOND).saturating_add(found.ctime_nsec())
}

/// Returns the nanoseconds since 1970.
pub(crate) fn now() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_nanos() as i64
}
