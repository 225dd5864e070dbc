//! Gives the log store a real directory. All names are relative to one descriptor, so they never reach a directory that has taken
//! over the path.

use std::ffi::{CStr, CString, c_char, c_int};
use std::fs;
use std::io::{self, ErrorKind, IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_setfl, statx};
use rustix::io::Errno;

use crate::engine::store::failures::{self, is_unsupported};
use crate::engine::store::files::is_foreign_meta;
use crate::raft_log::{Access, Disk, File, Files, if_found};

pub(super) const DONT_SYNC: AtFlags = AtFlags::from_bits_retain(dqlitepy_c_library::AT_STATX_DONT_SYNC);

// SAFETY: vendor/glue/node/descriptors.h declares both so.
unsafe extern "C" {
    fn glue_open_at(directory: c_int, name: *const c_char, flags: c_int) -> c_int;
    fn glue_descriptor_is_ours(fd: c_int) -> bool;
}

const LOCK: &str = "dqlite-lock";
const INFO: &str = "info.yaml";
const ALLOCATING: &str = "allocating";
/// If a segment lasts less than this, the disk's throughput matters more than the latency of one write.
const HEAVY_LOAD: Duration = Duration::from_millis(100);

pub(super) struct Directory {
    handle: Arc<OpenFile>,
    segment_size: usize,
    pub(super) has_direct_io: AtomicBool,
    /// The most bytes of a new segment that are filled with zeros.
    pub(super) most_zeros: AtomicUsize,
    /// Set when the node fails, because its successor may take over the directory.
    pub(super) is_abandoned: AtomicBool,
    /// The device and inode of the lock file. The node keeps it open, so no later file gets the same numbers.
    lock: OnceLock<(u64, u64)>,
    /// `info.yaml`, which is open for the same reason, and its `info_stamp`.
    info: OnceLock<(OpenFile, [i128; 3])>,
    last_allocation: Mutex<Option<Instant>>,
}

/// Makes a system call, again if a signal interrupts it.
fn call<T: Default + PartialOrd>(mut function: impl FnMut() -> T) -> io::Result<T> {
    loop {
        let (result, error) = (function(), io::Error::last_os_error());
        if result >= T::default() {
            return Ok(result);
        } else if error.kind() != ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

impl Directory {
    pub(super) fn new(path: &Path, segment_size: usize) -> io::Result<Self> {
        let file = fs::File::options()
            .read(true)
            .custom_flags(libc::O_DIRECTORY)
            .open(path)?;
        let handle = OpenFile {
            file,
            name: "the data directory".to_owned(),
            dir: path.into(),
            allocated: None,
        };
        Ok(Self::of(handle, segment_size))
    }

    fn of(handle: OpenFile, segment_size: usize) -> Self {
        Self {
            handle: Arc::new(handle),
            segment_size,
            has_direct_io: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            lock: OnceLock::new(),
            info: OnceLock::new(),
            last_allocation: Mutex::new(None),
            most_zeros: AtomicUsize::new(segment_size),
        }
    }

    /// Remembers the lock file, which the node holds now. Fails if the path has led to another directory meanwhile.
    pub(super) fn note_lock(&self, path: &Path) -> io::Result<()> {
        let (own, locked) = (self.lock_file()?, fs::metadata(path.join(LOCK))?);
        if let Some(stamp) = self.info_stamp()? {
            let _ = self.info.set((self.open_with(INFO, libc::O_RDONLY)?, stamp));
        }
        match *self.lock.get_or_init(|| own) == (locked.dev(), locked.ino()) {
            true => Ok(()),
            false => Err(io::Error::other("the data directory was replaced during the start")),
        }
    }

    fn lock_file(&self) -> io::Result<(u64, u64)> {
        self.stat(LOCK).map(|found| (found.st_dev, found.st_ino))
    }

    /// Returns the inode of `info.yaml` and the time of its last write. Neither a running node nor `chown` changes them.
    fn info_stamp(&self) -> io::Result<Option<[i128; 3]>> {
        Ok(if_found(self.stat(INFO))?.map(|it| [it.st_ino.into(), it.st_mtime.into(), it.st_mtime_nsec.into()]))
    }

    /// Calls `function` with the directory's open descriptor and a string.
    fn at(
        &self,
        verb: &'static str,
        name: &str,
        mut function: impl FnMut(c_int, *const c_char) -> c_int,
    ) -> io::Result<c_int> {
        let (directory, text) = (self.handle.with(verb, |it| Ok(it.as_raw_fd()))?, CString::new(name)?);
        call(|| function(directory, text.as_ptr())).map_err(|error| {
            // The caller knows whether the file has to exist.
            if error.kind() != ErrorKind::NotFound {
                failures::report(&self.handle.dir, verb, name, &error);
            }
            named(error.kind(), verb, name, &error)
        })
    }

    fn stat(&self, name: &str) -> io::Result<libc::stat> {
        let mut found = MaybeUninit::uninit();
        // SAFETY: `at` passes a string, and the call fills the structure if it succeeds.
        unsafe {
            self.at("examining", name, |directory, name| {
                libc::fstatat(directory, name, found.as_mut_ptr(), 0)
            })?;
            Ok(found.assume_init())
        }
    }

    fn open_with(&self, name: &str, flags: c_int) -> io::Result<OpenFile> {
        if flags != libc::O_RDONLY {
            self.may_change()?;
        }
        // SAFETY: `at` passes a string, and nothing else owns the new descriptor.
        let file =
            unsafe { fs::File::from_raw_fd(self.at("opening", name, |at, name| glue_open_at(at, name, flags))?) };
        // The name may have passed to a copy's file since the first check.
        if flags == libc::O_WRONLY {
            self.may_change()?;
        }
        // With O_EXCL the name cannot be a link to another file of root's.
        if flags & libc::O_EXCL != 0 {
            self.give_to_owner(&file);
        }
        Ok(OpenFile {
            file,
            name: name.to_owned(),
            dir: Arc::clone(&self.handle.dir),
            allocated: None,
        })
    }

    /// Gives what root has created to the directory's owner, as in file_owner.rs.
    fn give_to_owner(&self, file: &fs::File) {
        if crate::sys::user() == 0
            && let Some(owner) = self.handle.file.metadata().ok().filter(|owner| owner.uid() != 0)
        {
            let _ = fchown(file, Some(owner.uid()), Some(owner.gid()));
        }
    }

    /// Follows no link, so that root changes nothing outside the directory.
    fn open_folder(&self, name: &str) -> io::Result<Self> {
        let handle = self.open_with(name, libc::O_RDONLY | libc::O_DIRECTORY | libc::O_NOFOLLOW)?;
        Ok(Self::of(handle, self.segment_size))
    }

    fn create_segment(&self, name: &str, zeros: usize) -> io::Result<Box<dyn File>> {
        let mut segment = self.open_with(name, libc::O_RDWR | libc::O_CREAT | libc::O_EXCL | libc::O_DSYNC)?;
        let allocated = segment.with(ALLOCATING, |file| {
            // An allocation that does not fit would hold all free blocks for a moment, and fail a checkpoint that needs them.
            if free_bytes(file).is_some_and(|free| free < self.segment_size as u64) {
                return Err(Errno::NOSPC.into());
            }
            if self.has_direct_io.load(SeqCst) {
                // SAFETY: the call takes only numbers. It cannot change O_DSYNC.
                call(|| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, libc::O_DIRECT | libc::O_DSYNC) })?;
            }
            // SAFETY: the call takes only numbers.
            match call(|| unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, self.segment_size as libc::off_t) }) {
                Ok(_) => write_zeros(file, zeros),
                Err(error) if !is_unsupported(&error) => Err(error),
                Err(_) => write_zeros(file, self.segment_size),
            }
        });
        allocated.inspect_err(|_| drop(self.remove(name)))?;
        segment.allocated = statx(&segment.file, c"", AtFlags::EMPTY_PATH, StatxFlags::INO)
            .ok()
            .map(|found| Allocated {
                directory: Arc::clone(&self.handle),
                inode: found.stx_ino,
                size: self.segment_size as u64,
            });
        // Some file systems have no stable inode numbers, or report sizes late.
        if segment.is_deleted_or_cut() && self.size(name).is_ok() {
            segment.allocated = None;
        }
        Ok(Box::new(segment))
    }

    /// On ext4 and XFS a write into space that is only allocated also changes the file system's records, which is a second write.
    fn gains_by_zeros(&self) -> bool {
        const IN_PLACE: [i128; 2] = [0xef53, 0x5846_5342];
        rustix::fs::fstatfs(&self.handle.file).is_ok_and(|found| IN_PLACE.contains(&found.f_type.into()))
    }
}

impl Files for Directory {
    fn size(&self, name: &str) -> io::Result<u64> {
        self.stat(name).map(|found| found.st_size as u64)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.open_with(name, libc::O_RDONLY)?.with("reading", |mut file| {
            let mut bytes = Vec::new();
            bytes.try_reserve_exact(usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX))?;
            file.read_to_end(&mut bytes).map(|_| bytes)
        })
    }

    /// Opens the directory anew, because some file systems hide newer files from a descriptor that is only rewound.
    fn list_folder(&self, folder: &str) -> io::Result<Vec<String>> {
        /// The offsets of the record's length and of the name in the kernel's `linux_dirent64`.
        const LENGTH: usize = 16;
        const NAME: usize = 19;
        let (mut names, mut buffer) = (Vec::new(), [0_u8; 32 << 10]);
        self.open_with(folder, libc::O_RDONLY)?.with("listing", |file| {
            loop {
                // SAFETY: the kernel writes at most so many bytes.
                let size = call(|| unsafe {
                    libc::syscall(
                        libc::SYS_getdents64,
                        file.as_raw_fd(),
                        buffer.as_mut_ptr(),
                        buffer.len(),
                    )
                })?;
                if size == 0 {
                    return Ok(names);
                }
                let mut rest = &buffer[..size as usize];
                while let Some(&[low, high]) = rest.get(LENGTH..LENGTH + 2) {
                    let record = rest.split_off(..usize::from(u16::from_ne_bytes([low, high])));
                    let name = record.and_then(|record| CStr::from_bytes_until_nul(record.get(NAME..)?).ok());
                    names.extend(name.ok_or(ErrorKind::InvalidInput)?.to_str().ok().map(str::to_owned));
                }
            }
        })
    }

    fn segment_size(&self) -> usize {
        self.segment_size
    }
}

impl Disk for Directory {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = self.list_folder(".")?;
        names.retain(|name| !is_foreign_meta(&self.handle.dir, name));
        Ok(names)
    }

    fn open(&self, name: &str, access: Access) -> io::Result<Box<dyn File>> {
        let flags = match access {
            Access::Read => libc::O_RDONLY,
            Access::Write => libc::O_WRONLY,
            Access::Create => libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL,
        };
        Ok(Box::new(self.open_with(name, flags)?))
    }

    /// The first write waits for the first segment, so that gets its zeros later (vendor/glue/storage/segment_preparation.c).
    fn allocate(&self, name: &str, expected: usize) -> io::Result<Box<dyn File>> {
        let last = self.last_allocation.lock().replace(Instant::now());
        let with_zeros = last.is_some_and(|last| last.elapsed() >= HEAVY_LOAD) && self.gains_by_zeros();
        let zeros = if with_zeros {
            expected
                .min(self.most_zeros.load(SeqCst))
                .next_multiple_of(4096)
                .min(self.segment_size)
        } else {
            0
        };
        match self.create_segment(name, zeros) {
            Err(_) if zeros > 0 => self.create_segment(name, 0),
            created => created,
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let to = CString::new(to)?;
        self.may_change()?;
        // SAFETY: both names are strings.
        let rename = |at, from| unsafe { libc::renameat(at, from, at, to.as_ptr()) };
        self.at("renaming", from, rename).map(drop)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.may_change()?;
        // SAFETY: `at` passes a string.
        let remove = |at, name| unsafe { libc::unlinkat(at, name, 0) };
        self.at("removing", name, remove).map(drop)
    }

    fn create_folder(&self, folder: &str, file: &str, content: &[u8]) -> io::Result<()> {
        if if_found(self.stat(folder))?.is_none() {
            self.may_change()?;
            // SAFETY: `at` passes a string.
            self.at("creating", folder, |at, name| unsafe { libc::mkdirat(at, name, 0o700) })?;
        }
        let folder = self.open_folder(folder)?;
        if if_found(folder.size(file))?.is_some_and(|size| size > 0) {
            return Ok(());
        }
        self.give_to_owner(&folder.handle.file);
        if_found(folder.remove(file))?;
        let file = folder.open(file, Access::Create)?;
        file.write_at(&[content], 0)?;
        file.sync()?;
        folder.sync()
    }

    fn remove_folder(&self, folder: &str, file: &str) -> io::Result<()> {
        if_found(self.open_folder(folder)?.remove(file))?;
        if self.list_folder(folder)?.iter().any(|name| name != "." && name != "..") {
            let aside = format!("stray-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
            self.rename(folder, &aside)?;
            crate::log::warn(format_args!(
                "{folder} held files that are not the node's; they are now in {aside}"
            ));
            return Ok(());
        }
        // SAFETY: `at` passes a string.
        let remove = |at, name| unsafe { libc::unlinkat(at, name, libc::AT_REMOVEDIR) };
        self.at("removing", folder, remove).map(drop)
    }

    fn sync(&self) -> io::Result<()> {
        self.handle.with("syncing", fs::File::sync_all)
    }

    /// A copy that is restored into the same directory brings its own lock file. Until that arrives, `info.yaml` tells an emptied
    /// directory from one that has lost only its lock file.
    fn may_change(&self) -> io::Result<()> {
        let is_replaced = |own: &(u64, u64)| match if_found(self.lock_file())? {
            Some(now) => Ok(now != *own),
            None => self
                .info_stamp()
                .map(|now| now != self.info.get().map(|(_, stamp)| *stamp)),
        };
        match self.is_abandoned.load(SeqCst) || self.lock.get().map_or(Ok(false), is_replaced)? {
            true => Err(io::Error::other("the data directory was deleted, moved or replaced")),
            false => Ok(()),
        }
    }
}

/// Returns the room that this user has on the file's file system, if that reports any size.
fn free_bytes(file: &fs::File) -> Option<u64> {
    let disk = rustix::fs::fstatvfs(file).ok().filter(|disk| disk.f_blocks > 0)?;
    let blocks = if crate::sys::user() == 0 {
        disk.f_bfree
    } else {
        disk.f_bavail
    };
    Some(blocks.saturating_mul(disk.f_frsize))
}

fn named(kind: ErrorKind, verb: &str, name: &str, error: &io::Error) -> io::Error {
    io::Error::new(kind, format!("{verb} {name}: {error}"))
}

struct OpenFile {
    file: fs::File,
    name: String,
    dir: Arc<Path>,
    allocated: Option<Allocated>,
}

/// What a start must find under the name of an open segment.
struct Allocated {
    directory: Arc<OpenFile>,
    inode: u64,
    /// A large append makes the file longer.
    size: u64,
}

impl OpenFile {
    /// If the host has closed the descriptor, its number may belong to one of the host's files by now.
    fn with<T>(&self, verb: &'static str, operation: impl FnOnce(&fs::File) -> io::Result<T>) -> io::Result<T> {
        // SAFETY: the function accepts any number.
        match unsafe { glue_descriptor_is_ours(self.file.as_raw_fd()) } {
            true => operation(&self.file),
            false => Err(io::Error::from_raw_os_error(libc::EBADF)),
        }
        .map_err(|error| {
            match verb {
                _ if error.raw_os_error().is_none() && error.kind() != ErrorKind::WriteZero => {}
                ALLOCATING => failures::report_growth(&self.dir, verb, &self.name, &error),
                _ => failures::report(&self.dir, verb, &self.name, &error),
            }
            // Network file systems and FUSE can return any errno, but an open file is not missing.
            let kind = Some(error.kind()).filter(|kind| *kind != ErrorKind::NotFound);
            named(kind.unwrap_or(ErrorKind::Other), verb, &self.name, &error)
        })
    }
}

impl File for OpenFile {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        self.with("reading", |file| file.read_exact_at(into, offset))
    }

    fn write_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        self.with("writing", |file| write_parts(file, parts, offset))
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.with("truncating", |file| file.set_len(size))
    }

    fn sync(&self) -> io::Result<()> {
        self.with("syncing", fs::File::sync_data)
    }

    fn write_back(&self) -> io::Result<()> {
        self.with("writing", |file| {
            let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
            // SAFETY: the call takes only numbers.
            let send = |file: &fs::File| call(|| unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) });
            // The kernel reports a failed write only once, so the final sync would succeed. A device can cause any errno, but
            // only a sandbox refuses the same call on the directory, which has no data to write. gVisor refuses just some flags.
            let is_refused = |error: &io::Error| {
                let again = fs::File::open(&self.dir).ok().and_then(|dir| send(&dir).err());
                again.is_some_and(|again| again.raw_os_error() == error.raw_os_error())
            };
            match send(file) {
                Err(error) if is_unsupported(&error) && is_refused(&error) => Ok(()),
                sent => sent.map(drop),
            }
        })
    }

    fn is_deleted_or_cut(&self) -> bool {
        let Some(Allocated { directory, inode, size }) = &self.allocated else {
            return false;
        };
        // After a query of the file's times, newer kernels would update its inode with the next write.
        let wanted = StatxFlags::INO | StatxFlags::SIZE;
        // The file is looked up by name, because a file that was moved away, or that a copy by `cp -l` shares, still has a link.
        let is_harmed = match statx(&directory.file, self.name.as_str(), DONT_SYNC, wanted) {
            Ok(found) => found.stx_ino != *inode || found.stx_size < *size,
            Err(error) => error == Errno::NOENT,
        };
        // SAFETY: the function accepts any number.
        let is_ours = |file: &fs::File| unsafe { glue_descriptor_is_ours(file.as_raw_fd()) };
        is_harmed && is_ours(&self.file) && is_ours(&directory.file)
    }

    fn read_back(&self, into: &mut [u8]) -> io::Result<()> {
        // O_DIRECT would need an aligned buffer.
        self.with("reading", |file| Ok(fcntl_setfl(file, OFlags::empty())?))?;
        self.read_at(into, 0)
    }

    fn descriptor(&self) -> Option<i32> {
        Some(self.file.as_raw_fd())
    }
}

fn write_parts(file: &fs::File, parts: &[&[u8]], mut offset: u64) -> io::Result<()> {
    if let [only] = parts {
        return file.write_all_at(only, offset);
    }
    let mut slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        // SAFETY: IoSlice has the layout of iovec, and the kernel only reads the parts.
        let written = call(|| unsafe {
            libc::pwritev(
                file.as_raw_fd(),
                rest.as_ptr().cast(),
                rest.len() as c_int,
                offset as libc::off_t,
            )
        })?;
        if written == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut rest, written as usize);
        offset += written as u64;
    }
    Ok(())
}

/// Makes one write, because each waits for the disk.
fn write_zeros(file: &fs::File, size: usize) -> io::Result<()> {
    const PART: usize = 64 << 10;
    #[repr(align(4096))]
    struct Aligned([u8; PART]);
    static ZEROS: Aligned = Aligned([0; PART]);
    let parts: Vec<_> = (0..size)
        .step_by(PART)
        .map(|at| &ZEROS.0[..PART.min(size - at)])
        .collect();
    write_parts(file, &parts, 0)
}
