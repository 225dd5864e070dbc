//! Implements SQLite's file I/O methods for the rollback journal of a replicated database.

use std::ffi::{c_int, c_void};
use std::{ptr, slice};

use super::host::{Methods, RawFile, code};
use crate::error::{Kind, Result};
use crate::extension;
use crate::ffi::guard::caught;

/// The magic number of SQLite's journal format. It also ends the record that names a super-journal (used for commits across
/// several files).
const MAGIC: &[u8] = b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7";

#[repr(C)]
pub(super) struct Journal {
    base: RawFile,
    bytes: extension::Journal,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self {
            base: RawFile {
                methods: &raw const METHODS,
            },
            bytes: extension::Journal::default(),
        }
    }
}

pub(super) const IN_MEMORY: Methods = Methods {
    version: 1,
    close,
    read,
    write,
    truncate,
    sync: accept,
    size,
    lock: accept,
    unlock: accept,
    check_reserved,
    control,
    sector_size,
    characteristics,
    map_shared,
    lock_shared,
    barrier,
    unmap_shared: accept,
    fetch,
    unfetch,
};
static METHODS: Methods = IN_MEMORY;

/// Returns the journal content behind SQLite's file pointer.
///
/// # Safety
/// `file` is an open `Journal`. SQLite calls the methods of one file one after the other.
unsafe fn bytes<'a>(file: *mut RawFile) -> &'a mut extension::Journal {
    // SAFETY: the caller's promise.
    unsafe { &mut (*file.cast::<Journal>()).bytes }
}

unsafe extern "C" fn close(file: *mut RawFile) -> c_int {
    // SAFETY: SQLite closes a file once, and frees its memory without reading it.
    unsafe { file.cast::<Journal>().drop_in_place() };
    code::OK
}

unsafe extern "C" fn read(file: *mut RawFile, into: *mut u8, length: c_int, position: i64) -> c_int {
    // SAFETY: SQLite passes its file, and room for `length` bytes.
    let (bytes, into) = unsafe { (bytes(file), slice::from_raw_parts_mut(into, length as usize)) };
    code_of(|| match bytes.read(position as usize, into)? {
        true => Ok(code::OK),
        false => Ok(code::IOERR_SHORT_READ),
    })
}

fn code_of(operation: impl FnOnce() -> Result<c_int>) -> c_int {
    match caught(operation) {
        Ok(code) => code,
        Err(error) if error.kind() == Kind::NoMemory => code::IOERR_NOMEM,
        Err(_) => code::IOERR_READ,
    }
}

unsafe extern "C" fn write(file: *mut RawFile, from: *const u8, length: c_int, position: i64) -> c_int {
    // SAFETY: SQLite passes its file, and `length` bytes.
    let (bytes, from) = unsafe { (bytes(file), slice::from_raw_parts(from, length as usize)) };
    // SQLite skips the rollback if the super-journal is gone, and another file's rollback deletes it because this journal is not on
    // the disk. So the record must not be recognized.
    let from = if from == MAGIC { &[0; 8] } else { from };
    code_of(|| bytes.write(position as usize, from).map(|()| code::OK))
}

unsafe extern "C" fn truncate(file: *mut RawFile, size: i64) -> c_int {
    // SAFETY: SQLite passes its file.
    let bytes = unsafe { bytes(file) };
    code_of(|| bytes.truncate(size as usize).map(|()| code::OK))
}

unsafe extern "C" fn size(file: *mut RawFile, size: *mut i64) -> c_int {
    // SAFETY: SQLite passes its file, and a place for the size.
    unsafe { *size = bytes(file).size() as i64 };
    code::OK
}

extern "C" fn accept(_: *mut RawFile, _: c_int) -> c_int {
    code::OK
}

/// Implements xCheckReservedLock by always reporting a RESERVED lock. A VFS that wraps ours may leave an old journal file on
/// disk. Without the reported lock, SQLite would treat that file as a hot journal and replay it over later commits.
unsafe extern "C" fn check_reserved(_: *mut RawFile, is_reserved: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { *is_reserved = 1 };
    code::OK
}

extern "C" fn control(_: *mut RawFile, _: c_int, _: *mut c_void) -> c_int {
    code::NOTFOUND
}

extern "C" fn sector_size(_: *mut RawFile) -> c_int {
    512
}

/// Reports SAFE_APPEND, SEQUENTIAL and POWERSAFE_OVERWRITE, so that SQLite skips its precautions against power loss.
extern "C" fn characteristics(_: *mut RawFile) -> c_int {
    0x200 | 0x400 | 0x1000
}

extern "C" fn map_shared(_: *mut RawFile, _: c_int, _: c_int, _: c_int, _: *mut *mut c_void) -> c_int {
    code::IOERR_SHMMAP
}

extern "C" fn lock_shared(_: *mut RawFile, _: c_int, _: c_int, _: c_int) -> c_int {
    code::IOERR_SHMMAP
}

extern "C" fn barrier(_: *mut RawFile) {}

/// Implements xFetch by returning no memory mapping, so SQLite falls back to xRead.
unsafe extern "C" fn fetch(_: *mut RawFile, _: i64, _: c_int, mapped: *mut *mut c_void) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { *mapped = ptr::null_mut() };
    code::OK
}

extern "C" fn unfetch(_: *mut RawFile, _: i64, _: *mut c_void) -> c_int {
    code::OK
}
