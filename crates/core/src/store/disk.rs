//! Defines the trait through which the database storage accesses files. src/engine/store/files.rs implements the trait, and tests
//! substitute a faulty disk.

use std::io;
use std::sync::Arc;

/// A file of blocks of 4096 bytes. A block's position is its *slot*.
pub trait Disk: Send + Sync {
    /// Reads one block. Unless `may_block`, fails with `ErrorKind::WouldBlock` if the kernel has not cached it.
    fn read(&self, slot: u32, into: &mut [u8; 4096], may_block: bool) -> io::Result<()>;
    /// Writes consecutive blocks.
    fn write(&self, slot: u32, blocks: &[u8]) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    /// Frees the disk space of `count` unused blocks, starting at the block position `slot`, if the file system supports that.
    fn discard(&self, slot: u32, count: u32);
    /// Returns the size of the file in blocks of 4096 bytes.
    fn slots(&self) -> io::Result<u32>;
    /// Returns the ids of the snapshot files beside this file.
    fn snapshots(&self) -> io::Result<Vec<u64>>;
    /// Creates a temporary file on the same file system. It vanishes when it is dropped.
    fn scratch(&self) -> io::Result<Arc<dyn Disk>>;
}
