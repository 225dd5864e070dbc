//! Defines the trait through which the database storage accesses files. crates/bridge/src/store/files.rs implements the trait, and tests
//! substitute a faulty disk.

use std::io;
use std::sync::Arc;

/// The state of the file system that holds the page file. All sizes count blocks.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    pub capacity: usize,
    pub free: usize,
    /// The blocks that the node has set aside with `Disk::set_reserve`.
    pub reserved: usize,
    /// The blocks that the log is about to take for its prepared segments. Each checkpoint frees one for a moment.
    pub unprepared: usize,
}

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

    /// Reads one block from the device, even if the kernel has cached it.
    fn read_direct(&self, slot: u32, into: &mut [u8; 4096]) -> io::Result<()> {
        self.read(slot, into, true)
    }

    /// Asks the kernel to begin reading `count` blocks. May block while the disk's queue is full.
    fn prefetch(&self, _slot: u32, _count: u32) {}

    /// Reads a part of the header, the block before slot 0. Leaves `into` unchanged after an error.
    fn read_header(&self, _offset: usize, _into: &mut [u8]) {}

    /// Writes a part of the header. Errors are ignored, because the header holds only hints.
    fn write_header(&self, _offset: usize, _bytes: &[u8]) {}

    /// Returns None if the file system does not report its size.
    fn space(&self) -> Option<Space> {
        None
    }

    /// Tries to keep this many blocks allocated, so that nothing else can use them.
    fn set_reserve(&self, _blocks: usize) {}

    /// Returns true if the open file was deleted or replaced, so that the next start would not find it.
    fn is_missing(&self) -> bool {
        false
    }
}
