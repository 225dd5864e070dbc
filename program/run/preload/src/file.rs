//! Wraps the extension's file of an open database. The wrapper notices a deletion or a rename, and logs the cause of errors.

use std::ffi::{c_char, c_int, c_void};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::ptr;
use std::time::{Duration, Instant};

use crate::barrier::await_files;
use crate::link::{self, Errno};
use crate::protocol::Message;
use crate::sqlite::{Api, File, Methods, OK, text};
use crate::symbols::guarded;

const BUSY: c_int = 5;
/// SQLite runs the statement again after this code.
const SCHEMA: c_int = 17;
const IOERR: c_int = 10;
const SHORT_READ: c_int = IOERR | 2 << 8;
/// Unlike a failed sync, it says that nothing was committed.
const IOERR_WRITE: c_int = IOERR | 3 << 8;
const READONLY_DBMOVED: c_int = 8 | 4 << 8;
const SHARED_LOCK: c_int = 1;
/// How often a reader looks at its placeholder. Replacing a database takes longer, and cached reads stay free of system calls.
const LOOK: Duration = Duration::from_micros(200);
/// File controls.
const PRAGMA: c_int = 14;
const HAS_MOVED: c_int = 20;
const SYNC: c_int = 21;

/// The inode and the modification time of a placeholder. `run` writes a new one whenever the path gets another database.
type Stamp = Option<(u64, i64, i64)>;

fn stamp(path: &Path) -> Stamp {
    let found = fs::symlink_metadata(path).ok()?;
    Some((found.ino(), found.mtime(), found.mtime_nsec()))
}

/// The database that a path named when it was opened.
pub(crate) struct Identity {
    path: PathBuf,
    relative: String,
    pub(crate) database: String,
    pub(crate) awaits_files: bool,
    /// The placeholder as it was before `run` last confirmed the database.
    confirmed: Stamp,
    /// The same for `is_overwritten`, and when that has last looked.
    verified: (Stamp, Instant),
}

impl Identity {
    pub(crate) fn before_asking(path: PathBuf, relative: String) -> Self {
        let confirmed = stamp(&path);
        Self {
            confirmed,
            verified: (confirmed, Instant::now()),
            path,
            relative,
            database: String::new(),
            awaits_files: false,
        }
    }

    /// Returns whether a copy has replaced the database. Reads work without `run`, so its silence counts as no.
    fn is_overwritten(&mut self) -> bool {
        let Some(settings) = link::settings().filter(|_| self.verified.1.elapsed() >= LOOK) else {
            return false;
        };
        let now = stamp(&self.path);
        if now != self.verified.0 {
            match settings.ask_if_running(&Message::Verify(self.database.clone())) {
                Some(Ok(_)) => {}
                answer => return matches!(answer, Some(Err(Errno(libc::ESTALE)))),
            }
        }
        self.verified = (now, Instant::now());
        false
    }

    fn has_moved(&mut self) -> Result<bool, Errno> {
        let now = stamp(&self.path);
        let Some(settings) = link::settings().filter(|_| now.is_none() || now != self.confirmed) else {
            return Ok(false);
        };
        let (path, creates) = (self.relative.clone(), false);
        match settings.ask(&Message::Open { path, creates }, None) {
            Ok((Message::Database(parameters), _)) if parameters.get(1) == Some(&self.database) => {
                self.confirmed = now;
                Ok(false)
            }
            Err(Errno(libc::EIO)) => Err(Errno(libc::EIO)),
            _ => Ok(true),
        }
    }
}

/// The file's `methods` point to the first field.
#[repr(C)]
struct Wrapper {
    methods: Methods,
    inner: *const Methods,
    api: Api,
    /// The name under which the extension has opened the file. It must live as long as the file.
    uri: *const c_char,
    identity: Identity,
}

/// Replaces four methods of a file, and takes over `uri`.
///
/// # Safety
/// The extension has just opened `file` under `uri`, which `api.create_filename` has made.
pub(crate) unsafe fn wrap(file: *mut File, api: Api, uri: *const c_char, identity: Identity) {
    // SAFETY: the caller's promise. The extension's tables are static and have all entries of version 3.
    unsafe {
        let inner = (*file).methods;
        let mut methods = *inner;
        (methods.close, methods.read, methods.lock, methods.control) = (close, read, lock, control);
        let wrapper = Wrapper {
            methods,
            inner,
            api,
            uri,
            identity,
        };
        (*file).methods = Box::into_raw(Box::new(wrapper)).cast();
    }
}

/// Returns the wrapper of a file.
///
/// # Safety
/// `file` is open and wrapped.
unsafe fn wrapper(file: *mut File) -> *mut Wrapper {
    // SAFETY: the caller's promise.
    unsafe { (*file).methods.cast_mut().cast() }
}

unsafe extern "C" fn close(file: *mut File) -> c_int {
    // SAFETY: SQLite closes a file once, and `wrap` has made the box.
    unsafe {
        let wrapper = Box::from_raw(wrapper(file));
        (*file).methods = wrapper.inner;
        let code = ((*wrapper.inner).close)(file);
        wrapper.api.free_filename(wrapper.uri);
        code
    }
}

unsafe extern "C" fn read(file: *mut File, into: *mut c_void, size: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes its file, and room for `size` bytes.
    unsafe {
        match ((*(*wrapper(file)).inner).read)(file, into, size, offset) {
            code @ (OK | SHORT_READ) => code,
            code => explained(file, code),
        }
    }
}

unsafe extern "C" fn lock(file: *mut File, level: c_int) -> c_int {
    // SAFETY: SQLite passes its file, and calls its methods one after the other.
    unsafe {
        if level == SHARED_LOCK && guarded(false, || (*wrapper(file)).identity.is_overwritten()) {
            return READONLY_DBMOVED;
        }
        explained(file, ((*(*wrapper(file)).inner).lock)(file, level))
    }
}

unsafe extern "C" fn control(file: *mut File, operation: c_int, argument: *mut c_void) -> c_int {
    // SAFETY: SQLite passes its file, and calls its methods one after the other. The argument of HAS_MOVED is an int.
    unsafe {
        let inner = (*(*wrapper(file)).inner).control;
        match operation {
            // SQLite asks before each write transaction, and refuses it as it does for a file. Its rows would be out of reach.
            HAS_MOVED => guarded(IOERR, || match (*wrapper(file)).identity.has_moved() {
                Ok(has_moved) => {
                    *argument.cast::<c_int>() = has_moved.into();
                    OK
                }
                Err(_) => IOERR,
            }),
            SYNC if (*wrapper(file)).identity.awaits_files && !are_files_stored() => IOERR_WRITE,
            SYNC => explained(file, inner(file, operation, argument)),
            _ => inner(file, operation, argument),
        }
    }
}

fn are_files_stored() -> bool {
    guarded(false, || {
        link::settings().is_some_and(|settings| await_files(settings).is_ok())
    })
}

/// Logs the cause of an error, because an unmodified program never asks for `PRAGMA dqlitepy_error`. Returns `code`.
///
/// # Safety
/// `file` is open and wrapped.
unsafe fn explained(file: *mut File, code: c_int) -> c_int {
    let Some(settings) = link::settings().filter(|_| ![OK, BUSY, SCHEMA].contains(&(code & 0xff))) else {
        return code;
    };
    let mut words = [ptr::null_mut(), c"dqlitepy_error".as_ptr().cast_mut(), ptr::null_mut()];
    // SAFETY: the argument of PRAGMA is a place for the result, the name and the value. The result is ours to free.
    guarded((), || unsafe {
        let wrapper = wrapper(file);
        ((*(*wrapper).inner).control)(file, PRAGMA, words.as_mut_ptr().cast());
        if let Some(cause) = text(words[0]) {
            settings.warn(&format!(
                "{}: {}",
                (*wrapper).identity.path.display(),
                cause.to_string_lossy()
            ));
            (*wrapper).api.free(words[0]);
        }
    });
    code
}
