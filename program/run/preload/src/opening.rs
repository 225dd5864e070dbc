//! Replaces `open` and `fopen`. In place of a placeholder, a reader gets a snapshot of the database, and a writer an empty
//! temporary file, which replaces the database when it is closed.

use std::ffi::{OsStr, c_char, c_int, c_void};
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::ptr;

use libc::{
    AT_FDCWD, FILE, O_ACCMODE, O_APPEND, O_CLOEXEC, O_CREAT, O_EXCL, O_NOFOLLOW, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY,
    mode_t,
};

use crate::files::{has_sqlite_header, protect_node};
use crate::kernel::{self, errno, fail, keeping_errno, set_errno, system_call};
use crate::link::{COPY_PATIENCE, Errno, Settings};
use crate::names::{Kind, in_folder};
use crate::protocol::{Message, Purpose};
use crate::reading::{complete, substitute};
use crate::sqlite::text;
use crate::symbols::{guarded, replace};

/// How often an open begins again because the file was replaced meanwhile.
const ATTEMPTS: usize = 100;

/// The descriptor for the program, or None if the C library opens the file.
type Opened = Result<Option<c_int>, Errno>;

fn purpose(flags: c_int) -> Purpose {
    // SQLite opens its files with these flags, and hardly anything else does.
    const SQLITE: c_int = O_RDWR | O_NOFOLLOW | O_CLOEXEC;
    match flags & O_ACCMODE {
        _ if flags & (libc::O_PATH | libc::O_DIRECTORY) != 0 => Purpose::Name,
        _ if flags & (O_CREAT | O_EXCL) == O_CREAT | O_EXCL => Purpose::Create,
        _ if flags & O_TRUNC != 0 => Purpose::Overwrite,
        _ if flags & !O_CREAT == SQLITE => Purpose::LocalSqlite,
        O_WRONLY => Purpose::Write,
        O_RDWR => Purpose::Update,
        _ => Purpose::Read,
    }
}

/// # Safety
/// As for `openat`.
unsafe fn divert(at: c_int, path: *const c_char, flags: c_int) -> Opened {
    let follows = flags & O_NOFOLLOW == 0;
    let look = || {
        let found = kernel::status(at, path, if follows { 0 } else { libc::AT_SYMLINK_NOFOLLOW });
        (Kind::of(&found), found.map(|it| (it.st_ino, it.st_mtime_nsec)))
    };
    keeping_errno(|| {
        let mut found = look();
        if flags & (O_ACCMODE | O_CREAT | O_TRUNC) != 0 && found.1 != Err(libc::EFAULT) {
            // SAFETY: the caller's promise.
            let path = unsafe { text(path) }.unwrap_or_default();
            // `run --attach` opens this empty file to lock it.
            if !path.to_bytes().ends_with(b"/run.lock") {
                protect_node(at, OsStr::from_bytes(path.to_bytes()).as_ref())?;
            }
        }
        if found.0 == Kind::Other
            && (found.1.is_err()
                || matches!(
                    purpose(flags),
                    Purpose::Name | Purpose::Read | Purpose::Update | Purpose::Write
                ))
        {
            return Ok(None);
        }
        for _ in 0..ATTEMPTS {
            // SAFETY: the caller's promise.
            let Some((settings, relative)) = (unsafe { in_folder(at, path, follows) }) else {
                return Ok(None);
            };
            let opened = guarded(Err(Errno(libc::EIO)), || {
                ask(settings, relative, found.0, (at, path, flags))
            })?;
            let before = std::mem::replace(&mut found, look());
            if opened.is_some() || found.0 != Kind::Placeholder || found == before {
                return Ok(opened);
            }
        }
        Err(Errno(libc::EBUSY))
    })
}

fn ask(
    settings: &'static Settings,
    relative: String,
    kind: Kind,
    (at, path, flags): (c_int, *const c_char, c_int),
) -> Opened {
    let purpose = purpose(flags);
    let needs_content = matches!(
        purpose,
        Purpose::Read | Purpose::Update | Purpose::Write | Purpose::Overwrite
    );
    let request = Message::Look(relative.clone(), purpose);
    let insist = || settings.ask(&request, Some(COPY_PATIENCE));
    // Only `run` knows whether another host has changed the database of an imported file.
    let may_be_stale = || needs_content && kind == Kind::Sqlite && has_sqlite_header(&settings.folder.join(&relative));
    let answer = match needs_content && kind == Kind::Placeholder {
        true => Some(insist()?),
        false => settings
            .ask_if_running(&request)
            .or_else(|| may_be_stale().then(insist))
            .transpose()?,
    };
    let Some((Message::Descriptor, link)) = answer else {
        return Ok(None);
    };
    let file = link.take_file()?;
    // This checks the program's rights, and takes the lowest free number.
    // SAFETY: the kernel checks the path's address, and the new descriptor has no other owner.
    let descriptor = unsafe {
        match system_call!(SYS_openat, at, path, flags & !(O_CREAT | O_TRUNC)) {
            -1 => return Err(Errno(errno())),
            opened => OwnedFd::from_raw_fd(opened as c_int),
        }
    };
    substitute(descriptor.as_raw_fd(), &file)?;
    match purpose {
        Purpose::Overwrite => file.set_len(0)?,
        // Writes have to fail, and a pending snapshot would take them.
        Purpose::Update => drop(complete(descriptor.as_raw_fd())?),
        _ => {}
    }
    // SAFETY: this command takes an integer.
    unsafe { libc::fcntl(descriptor.as_raw_fd(), libc::F_SETFL, flags & O_APPEND) };
    Ok(Some(descriptor.into_raw_fd()))
}

/// # Safety
/// As for `openat`.
unsafe fn open_file(at: c_int, path: *const c_char, flags: c_int, call: impl Fn() -> c_int + Copy) -> c_int {
    // SAFETY: the caller's promise.
    match unsafe { divert(at, path, flags) } {
        Ok(Some(descriptor)) => descriptor,
        Ok(None) => call(),
        Err(Errno(errno)) => fail(errno) as c_int,
    }
}

/// Returns the flags of `open` for a mode of `fopen`.
fn stream_flags(mode: &[u8]) -> c_int {
    let letters = mode.iter().take_while(|letter| **letter != b',');
    letters.fold(O_RDONLY, |flags, letter| match letter {
        b'w' => flags | O_WRONLY | O_CREAT | O_TRUNC,
        b'a' => flags | O_WRONLY | O_CREAT | O_APPEND,
        b'+' => (flags & !O_ACCMODE) | O_RDWR,
        b'x' => flags | O_EXCL,
        b'e' => flags | O_CLOEXEC,
        _ => flags,
    })
}

fn no_stream(Errno(errno): Errno) -> *mut FILE {
    set_errno(errno);
    ptr::null_mut()
}

/// Returns a stream that reads through this library's `read`, so that a look at the header fetches no more than that.
///
/// # Safety
/// The stream takes the descriptor over.
unsafe fn snapshot_stream(file: c_int) -> *mut FILE {
    /// `cookie_io_functions_t`. The cookie is the descriptor.
    #[repr(C)]
    struct Functions(
        unsafe extern "C" fn(isize, *mut c_void, usize) -> isize,
        *const c_void,
        unsafe extern "C" fn(isize, *mut libc::off_t, c_int) -> c_int,
        unsafe extern "C" fn(isize) -> c_int,
    );
    /// The beginning of glibc's public `struct _IO_FILE`.
    #[repr(C)]
    struct Stream {
        flags_and_pointers: [usize; 14],
        descriptor: c_int,
    }
    unsafe extern "C" {
        fn fopencookie(cookie: isize, mode: *const c_char, functions: Functions) -> *mut Stream;
    }
    unsafe extern "C" fn read(file: isize, into: *mut c_void, count: usize) -> isize {
        // SAFETY: the stream passes its buffer.
        unsafe { libc::read(file as c_int, into, count) }
    }
    unsafe extern "C" fn seek(file: isize, offset: *mut libc::off_t, whence: c_int) -> c_int {
        // SAFETY: the stream passes a place for the offset.
        unsafe {
            *offset = libc::lseek(file as c_int, *offset, whence);
            (*offset).min(0) as c_int
        }
    }
    unsafe extern "C" fn close(file: isize) -> c_int {
        // SAFETY: the stream owns the descriptor.
        unsafe { libc::close(file as c_int) }
    }
    // SAFETY: the functions have the types that glibc declares, and the layout of a stream is a part of its ABI.
    unsafe {
        let stream = fopencookie(file as isize, c"r".as_ptr(), Functions(read, ptr::null(), seek, close));
        if !stream.is_null() {
            // For `fileno`, through which C++ reads, and with which programs ask for the size.
            (*stream).descriptor = file;
        }
        stream.cast()
    }
}

// The optional mode of `open` is passed like a fixed argument on the supported processors.
replace! {
    fn open | open64 | __open_2 | __open64_2(path: *const c_char, flags: c_int, mode: mode_t) -> c_int = |original| {
        open_file(AT_FDCWD, path, flags, || original(path, flags, mode))
    }
    fn openat | openat64 | __openat_2 | __openat64_2(
        at: c_int, path: *const c_char, flags: c_int, mode: mode_t
    ) -> c_int = |original| {
        open_file(at, path, flags, || original(at, path, flags, mode))
    }
    fn creat | creat64(path: *const c_char, mode: mode_t) -> c_int = |original| {
        open_file(AT_FDCWD, path, O_WRONLY | O_CREAT | O_TRUNC, || original(path, mode))
    }
    fn fopen | fopen64(path: *const c_char, mode: *const c_char) -> *mut FILE = |original| {
        let flags = stream_flags(text(mode).unwrap_or_default().to_bytes());
        match divert(AT_FDCWD, path, flags) {
            Ok(None) => original(path, mode),
            Ok(Some(file)) if matches!(purpose(flags), Purpose::Read | Purpose::Update) => snapshot_stream(file),
            Ok(Some(file)) => libc::fdopen(file, mode),
            Err(errno) => no_stream(errno),
        }
    }
    fn freopen | freopen64(path: *const c_char, mode: *const c_char, stream: *mut FILE) -> *mut FILE = |original| {
        let flags = stream_flags(text(mode).unwrap_or_default().to_bytes());
        let file = match divert(AT_FDCWD, path, flags) {
            Ok(None) => return original(path, mode, stream),
            Ok(Some(file)) => file,
            Err(errno) => return no_stream(errno),
        };
        let reopen = || {
            let file = std::fs::File::from_raw_fd(file);
            complete(file.as_raw_fd())?;
            match original(c"/dev/null".as_ptr(), mode, stream).is_null() {
                true => Err(Errno(errno())),
                false => substitute(libc::fileno(stream), &file),
            }
        };
        guarded(Err(Errno(libc::EIO)), reopen).map_or_else(no_stream, |()| stream)
    }
}
