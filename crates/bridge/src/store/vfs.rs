//! Implements the VFS through which this library's embedded SQLite reads the page store.
//!
//! A database is always in WAL mode, and each connection has a WAL of its own (see the `locks` module). SQLite never writes the
//! database file, because pages reach the store only through the Raft log. SQLite's temporary files are ordinary files on disk.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;
use std::slice;
use std::sync::Arc;

use libsqlite3_sys as ffi;

use super::Storage;
use super::transactions::File;
use crate::boundary::{caught, or_default};
use crate::pages::{PAGE_SIZE, Page};

const WAL_HEADER: i64 = 32;
const FRAME_HEADER: i64 = 24;
/// The file control that asks whether a WAL is the page store's. vendor/sqlite-amalgamation/wal_hooks.h has the same number.
const IS_PRIVATE_WAL: c_int = 0x6471_0001;

unsafe extern "C" {
    /// Returns true if a database's deletion is being committed. Defined in vendor/glue/store/database_deletion.c.
    safe fn glue_deletion_is_committed() -> bool;
}

/// The `sqlite3_file` of a database file or of its WAL. Both handles point to one `File`, which the database's handle owns.
#[repr(C)]
struct Handle {
    base: ffi::sqlite3_file,
    file: *mut File,
}

type Raw = *mut ffi::sqlite3_file;

/// Runs a method on the `File` behind a handle.
#[inline]
fn with(raw: Raw, method: impl FnOnce(&mut File) -> c_int) -> c_int {
    // SAFETY: SQLite calls these methods only for a handle that `open` has filled, and for one connection one at a time.
    caught(|| method(unsafe { &mut *(*raw.cast::<Handle>()).file })).unwrap_or(ffi::SQLITE_INTERNAL)
}

// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_store_make_vfs(storage: *const Storage, vfs: *mut ffi::sqlite3_vfs, name: *const c_char) -> bool {
    or_default(|| {
        // SAFETY: the result is NULL or SQLite's static structure. Its methods that are kept use nothing of the structure.
        let Some(unix) = (unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()).as_ref() }) else {
            return false;
        };
        let own = ffi::sqlite3_vfs {
            iVersion: 2,
            szOsFile: unix.szOsFile.max(size_of::<Handle>() as c_int),
            mxPathname: unix.mxPathname,
            pNext: ptr::null_mut(),
            zName: name,
            pAppData: storage.cast_mut().cast(),
            xOpen: Some(open),
            xDelete: Some(delete),
            xAccess: Some(access),
            xFullPathname: Some(full_name),
            xDlOpen: unix.xDlOpen,
            xDlError: unix.xDlError,
            xDlSym: unix.xDlSym,
            xDlClose: unix.xDlClose,
            xRandomness: unix.xRandomness,
            xSleep: unix.xSleep,
            xCurrentTime: unix.xCurrentTime,
            xGetLastError: unix.xGetLastError,
            xCurrentTimeInt64: unix.xCurrentTimeInt64,
            xSetSystemCall: None,
            xGetSystemCall: None,
            xNextSystemCall: None,
        };
        // SAFETY: the glue passes room for the structure.
        unsafe { vfs.write(own) };
        true
    })
}

/// NULL: the file belongs to another VFS.
#[unsafe(no_mangle)]
pub(super) extern "C" fn glue_file_of(raw: Raw) -> *mut File {
    // SAFETY: the glue passes a connection's database file. It is a `Handle` if it has these methods.
    or_default(|| unsafe {
        match ptr::eq((*raw).pMethods, &DATABASE) {
            true => (*raw.cast::<Handle>()).file,
            false => ptr::null_mut(),
        }
    })
}

extern "C" fn open(vfs: *mut ffi::sqlite3_vfs, name: *const c_char, raw: Raw, flags: c_int, out: *mut c_int) -> c_int {
    // SAFETY: SQLite passes room of `szOsFile` bytes, and NULL or a name. A WAL's name leads to its open database file. The VFS
    // exists only while the glue holds the `Arc` that `pAppData` points into.
    let opened = caught(|| unsafe {
        if name.is_null() {
            let unix = ffi::sqlite3_vfs_find(c"unix".as_ptr());
            return (*unix)
                .xOpen
                .map_or(ffi::SQLITE_CANTOPEN, |open| open(unix, name, raw, flags, out));
        }
        (*raw).pMethods = ptr::null();
        let (methods, file) = if flags & ffi::SQLITE_OPEN_WAL != 0 {
            (&WAL, (*ffi::sqlite3_database_file_object(name).cast::<Handle>()).file)
        } else if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
            let storage = (*vfs).pAppData.cast::<Storage>();
            Arc::increment_strong_count(storage);
            let file = File::open(Arc::from_raw(storage), CStr::from_ptr(name).to_bytes());
            (&DATABASE, Box::into_raw(Box::new(file)))
        } else {
            return ffi::SQLITE_CANTOPEN;
        };
        let base = ffi::sqlite3_file { pMethods: methods };
        raw.cast::<Handle>().write(Handle { base, file });
        ffi::SQLITE_OK
    });
    opened.unwrap_or(ffi::SQLITE_CANTOPEN)
}

extern "C" fn delete(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    or_default(|| ffi::SQLITE_OK)
}

/// Implements `xAccess`. Reports that a file exists only if it is a WAL, because no database has a rollback journal.
extern "C" fn access(_: *mut ffi::sqlite3_vfs, name: *const c_char, _: c_int, exists: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a name and a place for the result.
    or_default(|| unsafe { *exists = CStr::from_ptr(name).to_bytes().ends_with(b"-wal").into() });
    ffi::SQLITE_OK
}

extern "C" fn full_name(_: *mut ffi::sqlite3_vfs, name: *const c_char, size: c_int, into: *mut c_char) -> c_int {
    // SAFETY: SQLite passes a name and `size` bytes of room.
    or_default(|| unsafe {
        ffi::sqlite3_snprintf(size, into, c"%s".as_ptr(), name);
    });
    ffi::SQLITE_OK
}

static DATABASE: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(close_database),
    xRead: Some(read_database),
    xWrite: Some(write_database),
    xFileSize: Some(size_of_database),
    xFileControl: Some(control),
    xShmMap: Some(map_index),
    xShmLock: Some(lock_index),
    xShmBarrier: Some(barrier),
    xShmUnmap: Some(do_nothing_with),
    ..WAL
};

static WAL: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(zero),
    xRead: Some(read_wal),
    xWrite: Some(write_wal),
    xTruncate: Some(truncate),
    xSync: Some(do_nothing_with),
    xFileSize: Some(size_of_wal),
    xLock: Some(do_nothing_with),
    xUnlock: Some(do_nothing_with),
    xCheckReservedLock: Some(is_reserved),
    xFileControl: Some(control_wal),
    xSectorSize: Some(zero),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

/// Returns 0, which means SQLITE_OK for `xClose` and the default sector size for `xSectorSize`.
extern "C" fn zero(_: Raw) -> c_int {
    or_default(|| 0)
}

extern "C" fn do_nothing_with(_: Raw, _: c_int) -> c_int {
    or_default(|| ffi::SQLITE_OK)
}

extern "C" fn barrier(_: Raw) {}

extern "C" fn truncate(_: Raw, _: i64) -> c_int {
    or_default(|| ffi::SQLITE_IOERR_TRUNCATE)
}

extern "C" fn write_database(_: Raw, _: *const c_void, _: c_int, _: i64) -> c_int {
    or_default(|| ffi::SQLITE_IOERR_WRITE)
}

extern "C" fn control_wal(_: Raw, operation: c_int, argument: *mut c_void) -> c_int {
    if operation != IS_PRIVATE_WAL {
        return ffi::SQLITE_NOTFOUND;
    }
    // SAFETY: this operation comes with a place for the answer.
    or_default(|| unsafe { *argument.cast::<bool>() = true });
    ffi::SQLITE_OK
}

/// Implements `xDeviceCharacteristics`. The flags keep SQLite from padding commits and from syncing the WAL header.
extern "C" fn characteristics(_: Raw) -> c_int {
    or_default(|| ffi::SQLITE_IOCAP_SAFE_APPEND | ffi::SQLITE_IOCAP_SEQUENTIAL | ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE)
}

extern "C" fn is_reserved(_: Raw, result: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the result.
    or_default(|| unsafe { *result = 0 });
    ffi::SQLITE_OK
}

extern "C" fn size_of_wal(_: Raw, size: *mut i64) -> c_int {
    // SAFETY: SQLite passes a place for the result.
    or_default(|| unsafe { *size = 0 });
    ffi::SQLITE_OK
}

extern "C" fn size_of_database(raw: Raw, size: *mut i64) -> c_int {
    with(raw, |file| {
        // SAFETY: SQLite passes a place for the result.
        unsafe { *size = i64::from(file.connection.size()) * PAGE_SIZE as i64 };
        ffi::SQLITE_OK
    })
}

extern "C" fn close_database(raw: Raw) -> c_int {
    // SAFETY: `open` has boxed the file, and SQLite has closed its WAL.
    or_default(|| drop(unsafe { Box::from_raw((*raw.cast::<Handle>()).file) }));
    ffi::SQLITE_OK
}

extern "C" fn read_database(raw: Raw, into: *mut c_void, size: c_int, offset: i64) -> c_int {
    with(raw, |file| {
        // SAFETY: SQLite passes `size` bytes of room.
        let into = unsafe { slice::from_raw_parts_mut(into.cast::<u8>(), size as usize) };
        let (number, start) = ((offset / PAGE_SIZE as i64 + 1) as u32, offset as usize % PAGE_SIZE);
        if let Ok(page) = <&mut Page>::try_from(&mut *into) {
            return file.read_page(number, page);
        }
        let mut page = [0; PAGE_SIZE];
        let code = file.read_page(number, &mut page);
        let Some(part) = page.get(start..start + into.len()) else {
            return ffi::SQLITE_IOERR_READ;
        };
        into.copy_from_slice(part);
        code
    })
}

/// Converts a WAL file offset to (frame index, byte offset within that frame). Index 0 is the first frame that is not yet
/// checkpointed (see `WalIndex::backfilled`). Returns None for an offset before that frame.
fn place_in_wal(file: &File, offset: i64) -> Option<(usize, i64)> {
    const FRAME: i64 = FRAME_HEADER + PAGE_SIZE as i64;
    let offset = offset - WAL_HEADER - i64::from(file.index.backfilled) * FRAME;
    (offset >= 0).then_some(((offset / FRAME) as usize, offset % FRAME))
}

/// Implements `xRead` for the WAL. SQLite reads no headers, because this WAL has no checksums and is never recovered.
extern "C" fn read_wal(raw: Raw, into: *mut c_void, size: c_int, offset: i64) -> c_int {
    with(raw, |file| {
        // SAFETY: SQLite passes `size` bytes of room.
        let into = unsafe { slice::from_raw_parts_mut(into.cast::<u8>(), size as usize) };
        match (place_in_wal(file, offset), <&mut Page>::try_from(into)) {
            (Some((at, FRAME_HEADER)), Ok(page)) => file.read_frame(at, page),
            _ => ffi::SQLITE_IOERR_READ,
        }
    })
}

extern "C" fn write_wal(raw: Raw, bytes: *const c_void, size: c_int, offset: i64) -> c_int {
    with(raw, |file| {
        // SAFETY: SQLite passes `size` bytes.
        let bytes = unsafe { slice::from_raw_parts(bytes.cast::<u8>(), size as usize) };
        let written = match (
            place_in_wal(file, offset),
            <&Page>::try_from(bytes),
            bytes.first_chunk(),
        ) {
            (Some((at, FRAME_HEADER)), Ok(page), _) => file.write_frame(at, page),
            (Some((at, 0)), _, Some(number)) if i64::from(size) == FRAME_HEADER => {
                file.connection.write_frame_header(at, u32::from_be_bytes(*number))
            }
            _ if (offset, size.into()) == (0, WAL_HEADER) => Ok(()),
            _ => return ffi::SQLITE_IOERR_WRITE,
        };
        file.code(written)
    })
}

extern "C" fn map_index(raw: Raw, region: c_int, _: c_int, _: c_int, start: *mut *mut c_void) -> c_int {
    with(raw, |file| {
        let Some(mapped) = file.index.map(region as usize) else {
            return ffi::SQLITE_NOMEM;
        };
        // SAFETY: SQLite passes a place for the result.
        unsafe { *start = mapped.as_ptr().cast() };
        ffi::SQLITE_OK
    })
}

extern "C" fn lock_index(raw: Raw, slot: c_int, count: c_int, flags: c_int) -> c_int {
    with(raw, |file| {
        let deletes = || std::mem::take(&mut file.asks_for_deletion) && glue_deletion_is_committed();
        file.index.lock(&mut file.connection, (slot, count, flags), deletes)
    })
}

/// Implements PRAGMA delete_database. SQLite calls this while it compiles a PRAGMA.
extern "C" fn control(raw: Raw, operation: c_int, argument: *mut c_void) -> c_int {
    if operation != ffi::SQLITE_FCNTL_PRAGMA {
        return ffi::SQLITE_NOTFOUND;
    }
    with(raw, |file| {
        // SAFETY: for this operation SQLite passes a place for a message, the PRAGMA's name, and NULL or its argument.
        let (message, name, value) = unsafe {
            let [message, name, value] = &mut *argument.cast::<[*mut c_char; 3]>();
            (message, CStr::from_ptr(*name), *value)
        };
        let refusal = match file.connection.has_write_lock() {
            _ if !name.to_bytes().eq_ignore_ascii_case(b"delete_database") || !value.is_null() => {
                return ffi::SQLITE_NOTFOUND;
            }
            false => c"PRAGMA delete_database must be run in a write transaction. Use BEGIN IMMEDIATE to start one.",
            true if file.connection.frames_written() > 0 => {
                c"PRAGMA delete_database must be the only statement run in the transaction."
            }
            true => {
                file.asks_for_deletion = true;
                return ffi::SQLITE_OK;
            }
        };
        // SAFETY: both arguments are strings. SQLite frees the message.
        *message = unsafe { ffi::sqlite3_mprintf(c"%s".as_ptr(), refusal.as_ptr()) };
        ffi::SQLITE_ERROR
    })
}
