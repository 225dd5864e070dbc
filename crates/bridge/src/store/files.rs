//! Reads and writes the file `pages`, which holds the databases' pages, and the temporary files of large transactions. Also finds
//! the snapshots in the data directory.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlitepy_core::store::{CHECKPOINT_FORMAT, Disk, Fault, Space};
use parking_lot::RwLock;

use super::kernel_cache::KernelCache;
use super::{failures, reserve};
use crate::fork;
use crate::lz4::Decompressor;
use crate::pages::{PAGE_SIZE, Page};
use crate::raft_log::mark::MARK;
pub use crate::raft_log::names::PAGES;
use crate::raft_log::names::doubtful_meta;
use crate::raft_log::survey::snapshots::is_meta_of;

/// Exists while a snapshot may hold databases that the other members have contradicted. It lists their ids.
pub const OUTVOTED: &str = "outvoted";

/// The LZ4 magic number, with which a compressed snapshot begins.
const LZ4: [u8; 4] = 0x184d_2204_u32.to_le_bytes();

pub struct PageFile {
    dir: PathBuf,
    /// The open file, or None before `open` and after `close`. The write lock is taken only to change the file's length.
    file: RwLock<Option<File>>,
    /// The same file with O_DIRECT, if the file system supports that.
    direct: RwLock<Option<File>>,
    /// Every change of the file holds the read lock, and `write_again` holds the write lock.
    changing: RwLock<()>,
    keeps_reserve: bool,
    pub(super) kernel_cache: KernelCache,
}

/// The text in the file's first block, which holds no page. It keeps SQLite from mistaking the file for a database.
pub const HEADER: &[u8] = b"dqlitepy page file, storage format 2\n";

fn offset(slot: u32) -> u64 {
    (u64::from(slot) + 1) * PAGE_SIZE as u64
}

/// Returns true if the data directory is in file mode, in which the databases' pages are kept on disk. That is the case if it has
/// the file `pages`, or a snapshot that needs that file.
pub fn is_in_file_mode(dir: &Path) -> bool {
    dir.join(PAGES).exists()
        || snapshots_in(dir).is_ok_and(|snapshots| snapshots.iter().any(|it| is_checkpoint(&it.path)))
}

/// Returns true if the directory of a running node has a packed log. Its start has refused the mark of any other format.
pub fn has_packed_log(dir: &Path) -> bool {
    dir.join(MARK).is_dir()
}

/// Returns true if this snapshot file holds no pages itself, and refers to the page file.
pub fn is_checkpoint(snapshot: &Path) -> bool {
    let named = || SnapshotFile::named(snapshot.parent()?, snapshot.file_name()?.to_str()?);
    named().is_some_and(|snapshot| snapshot.format().is_ok_and(|format| format == CHECKPOINT_FORMAT))
}

/// Returns true if the page file exists and has at least one block after its header.
pub fn has_pages(dir: &Path) -> bool {
    fs::metadata(dir.join(PAGES)).is_ok_and(|file| file.len() > offset(0))
}

impl PageFile {
    /// Opens nothing, so all reads fail until `open` is called.
    pub fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            file: RwLock::new(None),
            direct: RwLock::new(None),
            changing: RwLock::new(()),
            keeps_reserve: true,
            kernel_cache: KernelCache::default(),
        }
    }

    pub(super) fn with_reserve(self, keeps_reserve: bool) -> Self {
        Self { keeps_reserve, ..self }
    }

    /// Opens the page file of a directory for reading.
    pub fn for_reading(dir: &Path) -> io::Result<Arc<dyn Disk>> {
        let file = Self::new(dir);
        file.open(false)?;
        Ok(Arc::new(file))
    }

    /// Opens the page file. With `is_written` it is opened for writing too, and created if it is missing.
    pub(super) fn open(&self, is_written: bool) -> io::Result<()> {
        let (path, mut options) = (self.dir.join(PAGES), File::options());
        let is_new = !path.exists();
        let file = options
            .read(true)
            .write(is_written)
            .create(is_written)
            .mode(0o600)
            .open(path)?;
        if is_written && file.metadata()?.len() == 0 {
            // Nothing reads it, so a full disk need not stop the start.
            let _ = self.reported("writing", file.write_all_at(HEADER, 0));
        }
        if is_new {
            File::open(&self.dir)?.sync_all()?;
        }
        self.kernel_cache.examine(&file);
        *self.file.write() = Some(file);
        self.open_direct();
        Ok(())
    }

    fn open_direct(&self) {
        let opened = File::options()
            .read(true)
            .custom_flags(libc::O_DIRECT)
            .open(self.dir.join(PAGES));
        *self.direct.write() = opened.ok();
    }

    /// Copies the open file to its path after it was deleted there. Never replaces another file. Reads continue meanwhile.
    pub(super) fn write_again(&self) -> io::Result<()> {
        let _unchanged = self.changing.write();
        let (path, original) = (self.dir.join(PAGES), self.with(File::metadata)?);
        if path.exists() {
            return Err(io::Error::other("another file has its name; move that one away"));
        }
        if self
            .space()
            .is_some_and(|space| (space.free * PAGE_SIZE) as u64 <= original.blocks() * 512)
        {
            return Err(ErrorKind::StorageFull.into());
        }
        let (draft, copy) = self.create_temporary("pages")?;
        let mut buffer = vec![0; 1 << 20];
        let copied = (0..original.len()).step_by(buffer.len()).try_for_each(|start| {
            buffer.truncate((original.len() - start) as usize);
            self.with(|file| file.read_exact_at(&mut buffer, start))?;
            match buffer.iter().all(|byte| *byte == 0) {
                true => copy.set_len(start + buffer.len() as u64),
                false => copy.write_all_at(&buffer, start),
            }
        });
        let linked = copied
            .and_then(|()| copy.sync_all())
            .and_then(|()| self.with(|_| fs::hard_link(&draft, &path)));
        let _ = fs::remove_file(draft);
        linked?;
        if let Some(file) = self.file.write().as_mut() {
            *file = copy;
            self.open_direct();
        }
        File::open(&self.dir)?.sync_all()
    }

    fn create_temporary(&self, purpose: &str) -> io::Result<(PathBuf, File)> {
        // If the process dies before the removal, the next start removes files with this prefix.
        let path = self.dir.join(format!("tmp-{purpose}-{:016x}", fork::random()));
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        Ok((path, file))
    }

    /// Closes the file, so that no thread writes to a directory that another node may have taken over. If I/O in progress does
    /// not finish within one second, leaves the file open, because a hung disk must not block the caller.
    pub(super) fn close(&self) {
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(1);
        for file in [&self.file, &self.direct] {
            if let Some(mut file) = file.try_write_until(deadline) {
                *file = None;
            }
        }
    }

    fn advise(&self, slot: u32, count: u32, advice: libc::c_int) {
        let (start, length) = (offset(slot) as libc::off_t, (count as usize * PAGE_SIZE) as libc::off_t);
        // SAFETY: the call takes only numbers.
        let _ = self.with(|file| Ok(unsafe { libc::posix_fadvise(file.as_raw_fd(), start, length, advice) }));
    }

    fn reported<T>(&self, verb: &'static str, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| failures::report_growth(&self.dir, verb, PAGES, error))
    }

    fn with<T>(&self, operation: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        operation(self.file.read_recursive().as_ref().ok_or(ErrorKind::NotConnected)?)
    }
}

/// Returns false if the disk only lacks the room or the feature for something that the node can do without.
fn is_unexpected(error: &io::Error) -> bool {
    !failures::is_unsupported(error) && Fault::of_write(error) != Fault::DiskFull
}

impl Disk for PageFile {
    fn read(&self, slot: u32, into: &mut Page, may_block: bool) -> io::Result<()> {
        self.with(|file| match may_block {
            true => file.read_exact_at(into, offset(slot)),
            false => self.kernel_cache.read(file, into, offset(slot)),
        })
    }

    fn write(&self, slot: u32, blocks: &[u8]) -> io::Result<()> {
        let _changing = self.changing.read();
        self.with(|file| self.reported("writing", file.write_all_at(blocks, offset(slot))))
    }

    fn read_direct(&self, slot: u32, into: &mut Page) -> io::Result<()> {
        #[repr(align(4096))]
        struct Aligned(Page);
        let mut block = Aligned([0; PAGE_SIZE]);
        let read = self
            .direct
            .read()
            .as_ref()
            .map(|file| file.read_exact_at(&mut block.0, offset(slot)));
        // Some file systems accept the flag and then refuse the read.
        match read.filter(|read| {
            !read
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::InvalidInput)
        }) {
            Some(read) => read.map(|()| *into = block.0),
            None => {
                self.advise(slot, 1, libc::POSIX_FADV_DONTNEED);
                self.read(slot, into, true)
            }
        }
    }

    fn prefetch(&self, slot: u32, count: u32) {
        /// The kernel shortens a hint to the device's largest request, which is rarely below 256 KiB.
        const AT_ONCE: u32 = 64;
        for done in (0..count).step_by(AT_ONCE as usize) {
            self.advise(slot + done, AT_ONCE.min(count - done), libc::POSIX_FADV_WILLNEED);
        }
    }

    fn read_header(&self, offset: usize, into: &mut [u8]) {
        let _ = self.with(|file| file.read_at(into, offset as u64));
    }

    fn write_header(&self, offset: usize, bytes: &[u8]) {
        let _changing = self.changing.read();
        let _ = self.with(|file| self.reported("writing", file.write_all_at(bytes, offset as u64)));
    }

    fn space(&self) -> Option<Space> {
        reserve::space_of(&self.dir)
    }

    fn set_reserve(&self, blocks: usize) {
        // The reserve of an earlier start counts as usable space, so it has to keep working.
        if !self.keeps_reserve && !self.dir.join(reserve::RESERVE).exists() {
            return;
        }
        // The next measurement shows what has succeeded.
        if let Some(error) = reserve::resize(&self.dir, blocks).err().filter(is_unexpected) {
            failures::report(&self.dir, "resizing", reserve::RESERVE, &error);
        }
    }

    fn is_missing(&self) -> bool {
        self.with(File::metadata)
            .is_ok_and(|open| match fs::metadata(self.dir.join(PAGES)) {
                Ok(named) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
                Err(error) => error.kind() == ErrorKind::NotFound,
            })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|file| self.reported("syncing", file.sync_data()))
    }

    fn discard(&self, slot: u32, count: u32) {
        let (start, length) = (offset(slot), u64::from(count) * PAGE_SIZE as u64);
        // After a failure the space stays in the file, where later pages use it.
        let _ = self.with(|file| {
            let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
            // SAFETY: the call takes only numbers.
            let result =
                unsafe { libc::fallocate(file.as_raw_fd(), mode, start as libc::off_t, length as libc::off_t) };
            let failure = (result != 0).then(io::Error::last_os_error).filter(is_unexpected);
            self.reported("freeing a part of", failure.map_or(Ok(()), Err))
        });
        let is_last = |file: &File| {
            file.metadata()
                .map(|found| (start..=start + length).contains(&found.len()))
        };
        if self.with(is_last).unwrap_or(false)
            && let Some(file) = self.file.write().as_ref()
            && is_last(file).unwrap_or(false)
        {
            let _ = self.reported("truncating", file.set_len(start));
        }
    }

    fn slots(&self) -> io::Result<u32> {
        let slots = fs::metadata(self.dir.join(PAGES))?.len() / PAGE_SIZE as u64;
        Ok(slots.saturating_sub(1).try_into().unwrap_or(u32::MAX))
    }

    fn snapshots(&self) -> io::Result<Vec<u64>> {
        Ok(snapshots_in(&self.dir)?.iter().map(|snapshot| snapshot.id).collect())
    }

    fn scratch(&self) -> io::Result<Arc<dyn Disk>> {
        let (path, file) = self.reported("creating a file for", self.create_temporary("transaction"))?;
        fs::remove_file(path)?;
        Ok(Arc::new(Self {
            file: RwLock::new(Some(file)),
            ..Self::new(&self.dir)
        }))
    }
}

/// The file "snapshot-TERM-INDEX-ID" of a data directory.
pub(super) struct SnapshotFile {
    pub(super) path: PathBuf,
    pub(super) term: u64,
    pub(super) index: u64,
    /// The ID in the file name, which orders snapshots with the same log index. dqlite takes it from a clock.
    pub(super) id: u64,
}

impl SnapshotFile {
    pub(super) fn named(dir: &Path, name: &str) -> Option<Self> {
        let (term, index, id) = crate::raft_log::names::parse_snapshot(name)?;
        let path = dir.join(name);
        Some(Self { path, term, index, id })
    }

    /// Returns the snapshot's format number, which is the first 64-bit word of its content.
    pub(super) fn format(&self) -> io::Result<u64> {
        let mut word = [0; 8];
        self.open_if_regular()?.read_exact(&mut word)?;
        Ok(u64::from_le_bytes(word))
    }

    /// Opens the snapshot if it is a regular file. Opening another kind of file could block.
    pub(super) fn open_if_regular(&self) -> io::Result<Box<dyn Read>> {
        match fs::metadata(&self.path)?.is_file() {
            true => Ok(open_snapshot(&self.path)?.0),
            false => Err(ErrorKind::InvalidInput.into()),
        }
    }
}

/// Returns true for an operator's file with a name such as `snapshot-30-12-2026.meta`. A file that cannot be read may be the node's.
pub fn is_foreign_meta(dir: &Path, name: &str) -> bool {
    const LARGEST: u64 = 1 << 20;
    doubtful_meta(name).is_some_and(|(term, index)| {
        let path = dir.join(name);
        fs::symlink_metadata(&path).is_ok_and(|it| !it.is_file() || it.len() > LARGEST)
            || fs::read(path).is_ok_and(|meta| !is_meta_of(&meta, term, index))
    })
}

pub(super) fn snapshots_in(dir: &Path) -> io::Result<Vec<SnapshotFile>> {
    let names: io::Result<Vec<_>> = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect();
    let mut names = names?;
    names.retain(|name| !is_foreign_meta(dir, &name.to_string_lossy()));
    let has_meta = |name: &str| names.iter().any(|it| *it == *format!("{name}.meta"));
    Ok(names
        .iter()
        .filter_map(|name| name.to_str())
        .filter(|name| crate::raft_log::names::kind_of(name).is_some() || has_meta(name))
        .filter_map(|name| SnapshotFile::named(dir, name))
        .collect())
}

/// Opens a snapshot, compressed or not. Returns a reader of the uncompressed content and that content's size in bytes. The size
/// is 0 if the snapshot is compressed and its LZ4 header omits the size.
pub fn open_snapshot(path: &Path) -> io::Result<(Box<dyn Read>, u64)> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    decompress_snapshot(file, size)
}

/// Like `open_snapshot`, for an open file of `size` bytes.
pub fn decompress_snapshot(file: impl Read + 'static, size: u64) -> io::Result<(Box<dyn Read>, u64)> {
    const BUFFER: usize = 1 << 18;
    /// The flag bit that is set in an LZ4 frame header if the header includes the uncompressed size.
    const HAS_SIZE: u8 = 8;
    let mut file = BufReader::with_capacity(BUFFER, file);
    let Some(header) = file.fill_buf()?.strip_prefix(&LZ4) else {
        return Ok((Box::new(file), size));
    };
    let stated = header
        .split_first_chunk::<2>()
        .filter(|([flags, _], _)| flags & HAS_SIZE != 0);
    let size = stated.and_then(|(_, rest)| rest.first_chunk().copied());
    Ok((Box::new(Decompressor::new(file)?), size.map_or(0, u64::from_le_bytes)))
}
