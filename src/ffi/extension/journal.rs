//! Keeps the rollback journal of a replicated database in memory, because a crash loses the uncommitted pages too.

use std::ffi::{c_int, c_void};
use std::slice;

use super::host::{Methods, RawFile, code};

#[repr(C)]
pub(super) struct Journal {
    base: RawFile,
    bytes: Vec<u8>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self {
            base: RawFile {
                methods: &raw const METHODS,
            },
            bytes: Vec::new(),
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
};
static METHODS: Methods = IN_MEMORY;

/// # Safety
/// `file` is an open `Journal`. SQLite calls the methods of one file one after the other.
unsafe fn bytes<'a>(file: *mut RawFile) -> &'a mut Vec<u8> {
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
    let there = bytes.get(position as usize..).unwrap_or_default();
    let (filled, rest) = into.split_at_mut(there.len().min(length as usize));
    filled.copy_from_slice(&there[..filled.len()]);
    rest.fill(0);
    if rest.is_empty() {
        code::OK
    } else {
        code::IOERR_SHORT_READ
    }
}

unsafe extern "C" fn write(file: *mut RawFile, from: *const u8, length: c_int, position: i64) -> c_int {
    // SAFETY: SQLite passes its file, and `length` bytes.
    let (bytes, from) = unsafe { (bytes(file), slice::from_raw_parts(from, length as usize)) };
    let (start, end) = (position as usize, (position as usize).saturating_add(from.len()));
    // Room for a small transaction at once.
    if end > bytes.capacity() && bytes.try_reserve(end.max(16 << 10) - bytes.len()).is_err() {
        return code::IOERR_NOMEM;
    }
    bytes.resize(bytes.len().max(end), 0);
    bytes[start..end].copy_from_slice(from);
    code::OK
}

unsafe extern "C" fn truncate(file: *mut RawFile, size: i64) -> c_int {
    // SAFETY: SQLite passes its file.
    unsafe { bytes(file) }.truncate(size as usize);
    code::OK
}

unsafe extern "C" fn size(file: *mut RawFile, size: *mut i64) -> c_int {
    // SAFETY: SQLite passes its file, and a place for the size.
    unsafe { *size = bytes(file).len() as i64 };
    code::OK
}

extern "C" fn accept(_: *mut RawFile, _: c_int) -> c_int {
    code::OK
}

unsafe extern "C" fn check_reserved(_: *mut RawFile, is_reserved: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { *is_reserved = 0 };
    code::OK
}

extern "C" fn control(_: *mut RawFile, _: c_int, _: *mut c_void) -> c_int {
    code::NOTFOUND
}

extern "C" fn sector_size(_: *mut RawFile) -> c_int {
    512
}

/// SAFE_APPEND, SEQUENTIAL and POWERSAFE_OVERWRITE, which spare SQLite its precautions against a loss of power.
extern "C" fn characteristics(_: *mut RawFile) -> c_int {
    0x200 | 0x400 | 0x1000
}
