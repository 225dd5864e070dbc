//! Implements the I/O methods of a replicated database's file.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::slice;

use super::block;
use super::connection::Connection;
use super::host::{Methods, RawFile, code, text};
use super::joint_commit;
use super::journal::IN_MEMORY;
use super::names::Names;
use super::opening::Opening;
use super::session;
use super::state::{Inner, Outcomes, forget_failure};
use crate::error::{Error, Result};
use crate::extension::{Answer, File, Level, Pragmas};
use crate::ffi::guard::caught;
use crate::fork;
use crate::pages::{HEADER_SIZE, PAGE_SIZE};
use crate::settings::{Settings, warning_about};

#[repr(C)]
pub(super) struct Database {
    base: RawFile,
    inner: *mut Inner,
}

const READ_ONLY: Methods = Methods {
    close,
    read,
    write,
    truncate,
    sync,
    size,
    lock,
    unlock,
    control,
    ..IN_MEMORY
};
static READ_ONLY_METHODS: Methods = READ_ONLY;
/// The I/O method table of a writable database file. It declares version 2 to handle `PRAGMA journal_mode=WAL`. With version 1,
/// SQLite would ignore that PRAGMA, so an earlier journal_mode=OFF would stay in effect. With version 2, SQLite tries to switch
/// to WAL mode, finds no WAL, and falls back to a rollback journal.
static METHODS: Methods = Methods {
    version: 2,
    ..READ_ONLY
};

impl Database {
    pub(super) fn new(
        settings: Result<Settings>,
        is_read_only: bool,
        connection: Connection,
        names: Names,
        local: Option<Opening>,
    ) -> Self {
        let file = settings.and_then(|settings| File::open(settings, is_read_only));
        let inner = Box::new(Inner {
            last_error: file.as_ref().err().map(ToString::to_string).unwrap_or_default(),
            last_code: code::OK,
            warning: warning_about(names.path()),
            outcomes: Outcomes::default(),
            is_writing: false,
            answer: String::new(),
            local,
            opener: None,
            file,
            connection,
            names,
            generation: fork::generation(),
            pragmas: Pragmas::default(),
            gets_controls: false,
            listed_under: None,
            interrupt_flag: None,
        });
        Self {
            base: RawFile {
                methods: if is_read_only { &READ_ONLY_METHODS } else { &METHODS },
            },
            inner: Box::into_raw(inner),
        }
    }
}

/// Returns the Rust state behind SQLite's file pointer.
///
/// # Safety
/// `file` is an open `Database`. SQLite calls the methods of one file one after the other.
unsafe fn inner<'a>(file: *mut RawFile) -> &'a mut Inner {
    // SAFETY: the caller's promise.
    unsafe { &mut *(*file.cast::<Database>()).inner }
}

/// Replaces a refused local file with the ordinary one, for VACUUM INTO. xOpen cannot tell that statement from an ATTACH, because
/// SQLite names the connection only afterwards. Until then SQLite has seen an empty file, which the target has to be.
///
/// # Safety
/// `file` is the open `Database` that was made for `opening`, and its state is not borrowed.
unsafe fn become_ordinary(file: *mut RawFile, opening: &Opening) {
    // SAFETY: the caller's promise. Either the room gets the state back, or this is the last use of the box that `new` made.
    unsafe {
        let refused = file.cast::<Database>().read();
        if opening.open_ordinary(file) {
            drop(Box::from_raw(refused.inner));
        } else {
            let path = (*refused.inner).names.path().display();
            (*refused.inner).file = Err(Error::invalid(format!("VACUUM INTO cannot create {path}")));
            file.cast::<Database>().write(refused);
        }
    }
}

unsafe extern "C" fn close(file: *mut RawFile) -> c_int {
    // SAFETY: `new` made the box, and SQLite closes a file once.
    let mut inner = unsafe { Box::from_raw((*file.cast::<Database>()).inner) };
    if inner.generation != fork::generation() {
        // Its sessions and locks are the parent's.
        std::mem::forget(inner);
        return code::OK;
    }
    let _ = caught(|| {
        joint_commit::leave(&mut inner);
        block::forget(&inner.connection);
        drop(inner);
        Ok(())
    });
    code::OK
}

unsafe extern "C" fn read(file: *mut RawFile, into: *mut u8, length: c_int, position: i64) -> c_int {
    // SAFETY: SQLite passes its file, and room for `length` bytes.
    let (inner, into) = unsafe { (inner(file), slice::from_raw_parts_mut(into, length as usize)) };
    let code = match inner.file {
        // SQLite reads the header while it opens the file.
        Err(_) if into.len() <= HEADER_SIZE => code::IOERR_SHORT_READ,
        _ => inner.call(code::IOERR_READ, |file, _| {
            Ok(if file.read(position as u64, into)? {
                code::OK
            } else {
                code::IOERR_SHORT_READ
            })
        }),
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

unsafe extern "C" fn sync(file: *mut RawFile, _: c_int) -> c_int {
    // SAFETY: SQLite passes its file.
    unsafe { inner(file) }.commit()
}

unsafe extern "C" fn size(file: *mut RawFile, size: *mut i64) -> c_int {
    // Without locks, SQLite would take a file of no bytes for an empty database instead of failing to read it.
    // SAFETY: SQLite passes its file, and a place for the size.
    unsafe { *size = inner(file).file.as_ref().map_or(PAGE_SIZE as u64, File::size) as i64 };
    code::OK
}

fn level(sqlites: c_int) -> Level {
    match sqlites {
        0 => Level::None,
        1 => Level::Read,
        2 => Level::Write,
        _ => Level::Exclusive,
    }
}

unsafe extern "C" fn lock(file: *mut RawFile, wanted: c_int) -> c_int {
    let wanted = level(wanted);
    let connection = {
        // SAFETY: SQLite passes its file. The borrow ends before `is_exclusive` may call another method.
        let inner = unsafe { inner(file) };
        inner.connection.find_place(file, inner.names.path());
        inner.connection
    };
    let is_exclusive = wanted == Level::Read && connection.is_exclusive();
    // SAFETY: SQLite passes its file.
    let inner = unsafe { inner(file) };
    let allowed = match wanted {
        // SQLite would never unlock the file, and so never ask for a newer state.
        _ if is_exclusive => Err(Error::invalid(
            "locking_mode=EXCLUSIVE would hide the commits of other connections: name the plain database that needs it, as in \
             PRAGMA main.locking_mode=EXCLUSIVE, after PRAGMA locking_mode=NORMAL",
        )),
        Level::Read => inner.check_opener(),
        Level::Write => inner.check_opener().and_then(|()| caught(|| inner.check_stack())),
        _ => Ok(()),
    };
    let code = inner.call(code::IOERR_LOCK, |file, host| {
        allowed.and_then(|()| file.lock(wanted, host)).map(|()| code::OK)
    });
    match wanted {
        _ if code != code::OK => {}
        Level::None | Level::Read => forget_failure(),
        Level::Write => inner.is_writing = true,
        // SAFETY: the borrow has ended, and `unlock` and `close` call `leave`.
        Level::Exclusive => unsafe { joint_commit::enter((*file.cast::<Database>()).inner) },
    }
    code
}

unsafe extern "C" fn unlock(file: *mut RawFile, wanted: c_int) -> c_int {
    // SAFETY: SQLite passes its file.
    let inner = unsafe { inner(file) };
    if inner.file.is_err() || inner.generation != fork::generation() {
        return code::OK;
    }
    joint_commit::leave(inner);
    inner.is_writing = false;
    inner.call(code::IOERR_UNLOCK, |file, _| {
        file.unlock(level(wanted)).map(|()| code::OK)
    })
}

unsafe extern "C" fn control(file: *mut RawFile, operation: c_int, argument: *mut c_void) -> c_int {
    const VFSNAME: c_int = 12;
    const PRAGMA: c_int = 14;
    const BUSYHANDLER: c_int = 15;
    const MMAP_SIZE: c_int = 18;
    const SYNC: c_int = 21;
    const COMMIT_PHASETWO: c_int = 22;
    const PDB: c_int = 30;
    // SAFETY: SQLite passes its file.
    let inner = unsafe { inner(file) };
    inner.gets_controls = true;
    let (api, words) = (inner.connection.api, argument.cast::<*mut c_char>());
    match operation {
        PDB => {
            inner.connection.handle = argument.cast_const().cast();
            inner.interrupt_flag = inner.connection.interrupt_flag();
            let is_first = inner.opener.is_none();
            inner.opener = inner.opener.or(inner.connection.address());
            if let Some(opening) = inner.local.filter(|_| is_first && inner.connection.runs_vacuum()) {
                // SAFETY: the borrow has ended.
                unsafe { become_ordinary(file, &opening) };
            }
        }
        BUSYHANDLER => inner.connection.busy_handler = argument.cast_const().cast(),
        // The first signal of a commit that arrives stores it. SQLite sends SYNC, then xSync unless synchronous is OFF, and then
        // COMMIT_PHASETWO, whose error it ignores in a commit to several files.
        // SAFETY: the borrow has ended. The argument is NULL or the name of a super-journal.
        SYNC => return unsafe { joint_commit::first_phase((*file.cast::<Database>()).inner, text(argument.cast())) },
        // SAFETY: the borrow has ended.
        COMMIT_PHASETWO => return unsafe { joint_commit::second_phase((*file.cast::<Database>()).inner) },
        // SAFETY: the argument is a place for a text.
        VFSNAME => unsafe { *words = api.copy("dqlitepy") },
        // SAFETY: the argument is a place for the number of bytes that may be mapped.
        MMAP_SIZE => unsafe { *argument.cast::<i64>() = 0 },
        // SAFETY: the argument is three texts: a place for the result, the name, and the value or NULL. The value is a copy that
        // SQLite has made for this PRAGMA, and it is not empty if the answer is `PassZero`.
        PRAGMA => unsafe {
            inner.connection.find_place(file, inner.names.path());
            let [name, value] = [1, 2].map(|at| text(*words.add(at)).map(CStr::to_string_lossy));
            if name.as_deref() == Some("dqlitepy_session") && inner.generation == fork::generation() {
                *words = api.copy(&session::open(&inner.file, value.as_deref()));
                return code::OK;
            }
            if name.as_deref() == Some("dqlitepy_block") {
                let answer = caught(|| block::pragma(&inner.connection, value.as_deref()));
                *words = api.copy(
                    answer
                        .as_ref()
                        .map_or_else(Error::message, |is_open| if *is_open { "1" } else { "0" }),
                );
                return answer.map_or(code::ERROR, |_| code::OK);
            }
            if let (Some(name), Some(value), Ok(file)) = (&name, &value, &mut inner.file)
                && name.eq_ignore_ascii_case("auto_vacuum")
                && inner.generation == fork::generation()
            {
                let connection = inner.connection;
                if file.set_auto_vacuum(value, &connection) {
                    // The borrow of the state ends here, because the read calls the file's methods.
                    let path = inner.names.path().to_owned();
                    connection.read_header(&path);
                }
                return code::NOTFOUND;
            }
            match inner.pragma(&name.unwrap_or_default(), value.as_deref()) {
                Answer::Pass => return code::NOTFOUND,
                Answer::PassZero => {
                    (*words.add(2)).copy_from(c"0".as_ptr(), 2);
                    return code::NOTFOUND;
                }
                Answer::Text(result) => *words = api.copy(result),
            }
        },
        _ => return code::NOTFOUND,
    }
    code::OK
}
