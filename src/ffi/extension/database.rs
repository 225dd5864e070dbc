//! Implements the methods of a replicated database's file. They turn errors into SQLite's codes, and keep the text for a
//! PRAGMA.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::{ptr, slice};

use super::host::{Api, Connection, Methods, RawFile, code, text};
use super::journal::IN_MEMORY;
use super::names;
use crate::error::{Error, Kind, Result};
use crate::extension::{File, Level, Settings};
use crate::ffi::guard::caught;
use crate::log;
use crate::net::fork;

#[repr(C)]
pub(super) struct Database {
    base: RawFile,
    inner: *mut Inner,
}

struct Inner {
    /// A database with wrong settings opens too, and fails at its first use. Only then can a program ask for the cause.
    file: Result<File>,
    connection: Connection,
    /// The addresses of the names of its journal and its WAL.
    names: [usize; 2],
    generation: u64,
    last_error: String,
    /// The program has asked for WAL mode, or for no other. Readers and the writer do not block each other, as in that mode.
    says_wal: bool,
}

static METHODS: Methods = Methods {
    close,
    read,
    write,
    truncate,
    size,
    lock,
    unlock,
    control,
    ..IN_MEMORY
};

impl Database {
    pub(super) fn new(settings: Result<Settings>, is_read_only: bool, api: Api, names: [usize; 2]) -> Self {
        names::add(names);
        let file = settings.and_then(|settings| File::open(settings, is_read_only));
        let inner = Box::new(Inner {
            last_error: file.as_ref().err().map(ToString::to_string).unwrap_or_default(),
            file,
            connection: Connection {
                api,
                handle: ptr::null(),
                busy_handler: ptr::null(),
            },
            names,
            generation: fork::generation(),
            says_wal: true,
        });
        Self {
            base: RawFile {
                methods: &raw const METHODS,
            },
            inner: Box::into_raw(inner),
        }
    }
}

/// # Safety
/// `file` is an open `Database`. SQLite calls the methods of one file one after the other.
unsafe fn inner<'a>(file: *mut RawFile) -> &'a mut Inner {
    // SAFETY: the caller's promise.
    unsafe { &mut *(*file.cast::<Database>()).inner }
}

impl Inner {
    /// Runs a method. `otherwise` is the code of a failure that has none of its own.
    fn call(&mut self, otherwise: c_int, body: impl FnOnce(&mut File, &Connection) -> Result<c_int>) -> c_int {
        let error = match &mut self.file {
            _ if self.generation != fork::generation() => {
                Error::misuse("the connection was opened before fork(): open a new one in this process")
            }
            Ok(file) => match caught(|| body(file, &self.connection)) {
                Ok(code) => return code,
                Err(error) => error.at(format!("database {}", file.name())),
            },
            Err(error) => {
                let error = error.clone();
                return self.fail(code::CANTOPEN, &error);
            }
        };
        let code = match (error.kind(), error.sqlite_code() & 0xff) {
            // After a failed commit, SQLITE_BUSY would say that the transaction is still open.
            (_, code::BUSY) if otherwise == code::IOERR_LOCK => error.sqlite_code(),
            (_, code::FULL) => code::FULL,
            (Kind::Unknown, _) => code::IOERR_FSYNC,
            (Kind::NoMemory, _) => code::IOERR_NOMEM,
            _ => otherwise,
        };
        self.fail(code, &error)
    }

    fn fail(&mut self, code: c_int, error: &Error) -> c_int {
        self.last_error = error.to_string();
        if code & 0xff != code::BUSY {
            self.connection.api.log(code, &self.last_error);
            log::error(format_args!("{error}"));
        }
        code
    }

    /// Returns the result of a PRAGMA that the host must not handle itself.
    fn pragma(&mut self, name: &CStr, value: Option<&CStr>) -> Option<&str> {
        let is = |text: &CStr, wanted: &str| text.to_bytes().eq_ignore_ascii_case(wanted.as_bytes());
        if is(name, "dqlitepy_error") {
            return Some(&self.last_error);
        }
        if is(name, "dqlitepy_database") {
            return Some(self.file.as_ref().map_or("", File::name));
        }
        // That mode never unlocks, so the connection would not see what others write.
        if is(name, "locking_mode") && value.is_some_and(|value| is(value, "exclusive")) {
            return Some("normal");
        }
        if is(name, "journal_mode") {
            self.says_wal = value.map_or(self.says_wal, |value| is(value, "wal"));
            return self.says_wal.then_some("wal");
        }
        None
    }
}

unsafe extern "C" fn close(file: *mut RawFile) -> c_int {
    // SAFETY: `new` made the box, and SQLite closes a file once.
    let inner = unsafe { Box::from_raw((*file.cast::<Database>()).inner) };
    if inner.generation != fork::generation() {
        // Its sessions and locks are the parent's.
        std::mem::forget(inner);
        return code::OK;
    }
    let _ = caught(|| {
        names::remove(inner.names);
        drop(inner);
        Ok(())
    });
    code::OK
}

unsafe extern "C" fn read(file: *mut RawFile, into: *mut u8, length: c_int, position: i64) -> c_int {
    // SAFETY: SQLite passes its file, and room for `length` bytes.
    let (inner, into) = unsafe { (inner(file), slice::from_raw_parts_mut(into, length as usize)) };
    let code = match inner.file {
        Ok(_) => inner.call(code::IOERR_READ, |file, _| {
            Ok(if file.read(position as u64, into)? {
                code::OK
            } else {
                code::IOERR_SHORT_READ
            })
        }),
        Err(_) => code::IOERR_SHORT_READ,
    };
    if code != code::OK {
        into.fill(0);
    }
    code
}

unsafe extern "C" fn write(file: *mut RawFile, from: *const u8, length: c_int, position: i64) -> c_int {
    // SAFETY: SQLite passes its file, and `length` bytes.
    let (inner, from) = unsafe { (inner(file), slice::from_raw_parts(from, length as usize)) };
    inner.call(code::IOERR_WRITE, |file, _| {
        file.write(position as u64, from).map(|()| code::OK)
    })
}

unsafe extern "C" fn truncate(file: *mut RawFile, size: i64) -> c_int {
    // SAFETY: SQLite passes its file.
    unsafe { inner(file) }.call(code::IOERR_WRITE, |file, _| {
        file.truncate(size as u64);
        Ok(code::OK)
    })
}

unsafe extern "C" fn size(file: *mut RawFile, size: *mut i64) -> c_int {
    // SAFETY: SQLite passes its file, and a place for the size.
    unsafe { *size = inner(file).file.as_ref().map_or(0, File::size) as i64 };
    code::OK
}

fn level(sqlites: c_int) -> Level {
    match sqlites {
        0 => Level::None,
        1 => Level::Read,
        _ => Level::Write,
    }
}

unsafe extern "C" fn lock(file: *mut RawFile, wanted: c_int) -> c_int {
    // SAFETY: SQLite passes its file.
    unsafe { inner(file) }.call(code::IOERR_LOCK, |file, host| {
        file.lock(level(wanted), host).map(|()| code::OK)
    })
}

unsafe extern "C" fn unlock(file: *mut RawFile, wanted: c_int) -> c_int {
    // SAFETY: SQLite passes its file.
    let inner = unsafe { inner(file) };
    if inner.file.is_ok() && inner.generation == fork::generation() {
        inner.call(code::IOERR_LOCK, |file, _| {
            file.unlock(level(wanted));
            Ok(code::OK)
        });
    }
    code::OK
}

unsafe extern "C" fn control(file: *mut RawFile, operation: c_int, argument: *mut c_void) -> c_int {
    const VFSNAME: c_int = 12;
    const PRAGMA: c_int = 14;
    const BUSYHANDLER: c_int = 15;
    const SYNC: c_int = 21;
    const PDB: c_int = 30;
    // SAFETY: SQLite passes its file.
    let inner = unsafe { inner(file) };
    let (api, words) = (inner.connection.api, argument.cast::<*mut c_char>());
    match operation {
        PDB => inner.connection.handle = argument.cast_const().cast(),
        BUSYHANDLER => inner.connection.busy_handler = argument.cast_const().cast(),
        // SQLite skips xSync with synchronous=OFF, and ignores the errors of all later calls.
        SYNC => return inner.call(code::IOERR_WRITE, |file, host| file.sync(host).map(|()| code::OK)),
        // SAFETY: the argument is a place for a text.
        VFSNAME => unsafe { *words = api.copy("dqlitepy") },
        // SAFETY: the argument is three texts: a place for the result, the name, and the value or NULL.
        PRAGMA => unsafe {
            let Some(result) = text(*words.add(1)).and_then(|name| inner.pragma(name, text(*words.add(2)))) else {
                return code::NOTFOUND;
            };
            *words = api.copy(result);
        },
        _ => return code::NOTFOUND,
    }
    code::OK
}
