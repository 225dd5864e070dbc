//! Defines the traits through which the log store reaches its directory. Errors name their file.

use std::io::{self, ErrorKind};

/// The size of a new segment, in bytes.
pub const SEGMENT_SIZE: usize = 8 << 20;

/// A data directory that is only read.
pub trait Files {
    fn size(&self, name: &str) -> io::Result<u64>;
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    fn list_folder(&self, folder: &str) -> io::Result<Vec<String>>;

    /// Only tests have smaller segments.
    fn segment_size(&self) -> usize {
        SEGMENT_SIZE
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    /// Writes a new file, and fails if the name exists.
    Create,
}

/// A node's own data directory. Until `sync`, a power loss may undo any of the creations, renamings and removals.
pub trait Disk: Files + Send + Sync {
    fn list(&self) -> io::Result<Vec<String>>;
    fn open(&self, name: &str, access: Access) -> io::Result<Box<dyn File>>;
    /// Creates a file of `segment_size` zeros, whose writes are durable when they end. About `expected` bytes will be used.
    fn allocate(&self, name: &str, expected: usize) -> io::Result<Box<dyn File>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Creates a folder with one file, or completes it. Only the folder's own name still needs `sync`.
    fn create_folder(&self, folder: &str, file: &str, content: &[u8]) -> io::Result<()>;
    /// Removes this file and its folder. A folder with other files gets another name instead.
    fn remove_folder(&self, folder: &str, file: &str) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;

    /// Fails if the files are no longer this node's. The functions above check that themselves, but those of `File` do not.
    fn may_change(&self) -> io::Result<()> {
        Ok(())
    }
}

/// An open file. Until `sync`, a power loss may undo the change of any sector, and that of the size.
pub trait File: Send {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all of at most 1024 consecutive parts.
    fn write_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()>;
    fn set_len(&self, size: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;

    /// Begins to send the written data to the device, after waiting for what the previous call has sent.
    fn write_back(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns true if another program has deleted, moved or shortened this file, which must come from `Disk::allocate`.
    /// Reads only the kernel's caches.
    fn is_deleted_or_cut(&self) -> bool {
        false
    }

    /// Reads the beginning of this file, which must come from `Disk::allocate`. No write may follow.
    fn read_back(&self, into: &mut [u8]) -> io::Result<()> {
        self.read_at(into, 0)
    }

    /// Returns the descriptor for asynchronous writes, if the file is a real one.
    fn descriptor(&self) -> Option<i32> {
        None
    }
}

/// Turns a missing file into None.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
