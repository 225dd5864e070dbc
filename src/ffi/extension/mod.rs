//! Exports the entry point of the SQLite extension, and registers its VFS. Files that are not replicated go to the host's
//! former default VFS.

mod database;
mod host;
mod journal;
mod names;

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::extension::Settings;
use crate::ffi::guard::{caught, guard_value};
use database::Database;
use host::{Api, RawFile, RawVfs, code, text};
use journal::Journal;

const NAME: &CStr = c"dqlitepy";
const OLDEST_HOST: c_int = 3_037_000;

/// Flags of xOpen.
const READONLY: c_int = 0x1;
const MAIN_DB: c_int = 0x100;
const MAIN_JOURNAL: c_int = 0x800;
const WAL: c_int = 0x8_0000;

/// The VFS of one host. It is never freed.
#[repr(C)]
struct Vfs {
    base: RawVfs,
    former: *mut RawVfs,
    api: Api,
}

/// Loads this library as an extension of the calling program's own SQLite, version 3.37 or later. SQLite calls it; see
/// docs/using/extension.md.
///
/// It registers the VFS "dqlitepy" as the default. Connections that are opened later use a replicated database if their file is a
/// marker or their URI has vfs=dqlitepy, address or cluster; all other files work as before. Further calls do nothing.
///
/// @param connection the sqlite3 connection that loads the extension; it may be closed afterwards
/// @param message_out NULL, or receives the reason for a failure, which the caller frees with sqlite3_free
/// @param api the host's sqlite3_api_routines
/// @note Does not block.
/// @return SQLITE_OK (0) or SQLITE_ERROR (1)
/// @since 0.2.0
///
/// # Safety
/// `api` is NULL or the table of a SQLite that stays loaded; `message_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_dqlitepy_init(
    connection: *mut c_void,
    message_out: *mut *mut c_char,
    api: *const c_void,
) -> c_int {
    guard_value(code::ERROR, || {
        let _ = connection;
        if api.is_null() {
            return Err(Error::invalid("this SQLite was built without loadable extensions"));
        }
        // SAFETY: the caller's promise.
        unsafe {
            let api = Api::new(api);
            register(api).map(|()| code::OK).inspect_err(|error| {
                if !message_out.is_null() {
                    *message_out = api.copy(error.message());
                }
            })
        }
    })
}

/// # Safety
/// `api` belongs to a SQLite that stays loaded.
unsafe fn register(api: Api) -> Result<()> {
    // SAFETY: every version has these two functions, and a registered VFS stays valid.
    let (version, ours, former) = unsafe {
        (
            api.libversion_number(),
            api.vfs_find(NAME.as_ptr()),
            api.vfs_find(ptr::null()),
        )
    };
    if version < OLDEST_HOST {
        return Err(Error::invalid("dqlitepy needs SQLite 3.37 or later"));
    }
    if !ours.is_null() {
        return Ok(());
    }
    // SAFETY: as above; version 2 has all fields of `RawVfs`.
    if former.is_null() || unsafe { (*former).version } < 2 {
        return Err(Error::invalid(
            "dqlitepy needs a default VFS of version 2 or later for ordinary files",
        ));
    }
    // SAFETY: as above.
    let base = unsafe { *former };
    let own_size = size_of::<Journal>().max(size_of::<Database>()) as c_int;
    // The functions that are kept find their own `data` in the copy.
    let base = RawVfs {
        version: 2,
        file_size: base.file_size.max(own_size),
        next: ptr::null_mut(),
        name: NAME.as_ptr(),
        open,
        delete,
        access,
        full_path,
        sleep,
        ..base
    };
    // SAFETY: the VFS is whole and is never freed, and the library is never unloaded (-z nodelete).
    match unsafe { api.vfs_register(Box::into_raw(Box::new(Vfs { base, former, api })).cast(), 1) } {
        code::OK => Ok(()),
        other => Err(Error::internal(format!("SQLite refuses the VFS with code {other}"))),
    }
}

/// Returns None for an ordinary file.
///
/// # Safety
/// `name` is the name of a main database that SQLite has passed to xOpen.
unsafe fn settings_of(api: Api, name: *const c_char) -> Option<Result<Settings>> {
    // SAFETY: the caller's promise; the keys and values of such a name are strings.
    unsafe {
        let path = Path::new(OsStr::from_bytes(text(name)?.to_bytes()));
        let value = |key: &CStr| text(api.uri_parameter(name, key.as_ptr()));
        // A URI that forgets the VFS must not silently open a local file.
        if value(c"vfs") != Some(NAME) && value(c"address").or(value(c"cluster")).is_none() {
            return Settings::of_marker(path);
        }
        let owned = |text: &CStr| text.to_string_lossy().into_owned();
        let keys = (0..).map_while(|position| text(api.uri_key(name, position)));
        let pairs = keys.map(|key| {
            (
                owned(key),
                text(api.uri_parameter(name, key.as_ptr()))
                    .map(owned)
                    .unwrap_or_default(),
            )
        });
        Some(Settings::of_uri(path, &pairs.collect::<Vec<_>>()))
    }
}

/// # Safety
/// `vfs` is one that `register` has made.
unsafe fn former(vfs: *mut RawVfs) -> *mut RawVfs {
    // SAFETY: the caller's promise.
    unsafe { (*vfs.cast::<Vfs>()).former }
}

unsafe extern "C" fn open(
    vfs: *mut RawVfs,
    name: *const c_char,
    file: *mut RawFile,
    flags: c_int,
    granted: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes this VFS, a name or NULL, and aligned room of `file_size` bytes for the file.
    unsafe {
        let api = (*vfs.cast::<Vfs>()).api;
        (*file).methods = ptr::null();
        let is_ours = caught(|| {
            if flags & (MAIN_JOURNAL | WAL) != 0 && names::is_ours(name) {
                if flags & WAL != 0 {
                    return Err(Error::invalid("a replicated database has no WAL file"));
                }
                file.cast::<Journal>().write(Journal::new());
            } else if let Some(settings) = (flags & MAIN_DB != 0).then(|| settings_of(api, name)).flatten() {
                // Without locks the database would look empty, and never fail.
                let bypasses = |key: &CStr| !api.uri_parameter(name, key.as_ptr()).is_null();
                if bypasses(c"nolock") || bypasses(c"immutable") {
                    return Err(Error::invalid(
                        "nolock and immutable do not work with a replicated database",
                    ));
                }
                let names = [api.filename_journal(name).addr(), api.filename_wal(name).addr()];
                file.cast::<Database>()
                    .write(Database::new(settings, flags & READONLY != 0, api, names));
            }
            Ok(!(*file).methods.is_null())
        });
        match is_ours {
            Ok(false) => ((*former(vfs)).open)(former(vfs), name, file, flags, granted),
            Ok(true) => {
                if !granted.is_null() {
                    *granted = flags;
                }
                code::OK
            }
            Err(error) => {
                api.log(code::CANTOPEN, error.message());
                code::CANTOPEN
            }
        }
    }
}

unsafe extern "C" fn delete(vfs: *mut RawVfs, name: *const c_char, syncs: c_int) -> c_int {
    if names::is_ours(name) {
        return code::OK;
    }
    // SAFETY: SQLite's arguments are passed on unchanged.
    unsafe { ((*former(vfs)).delete)(former(vfs), name, syncs) }
}

unsafe extern "C" fn access(vfs: *mut RawVfs, name: *const c_char, flags: c_int, result: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the result, and its arguments are passed on unchanged.
    unsafe {
        *result = 0;
        if names::is_ours(name) {
            code::OK
        } else {
            ((*former(vfs)).access)(former(vfs), name, flags, result)
        }
    }
}

unsafe extern "C" fn full_path(vfs: *mut RawVfs, name: *const c_char, room: c_int, path: *mut c_char) -> c_int {
    // SAFETY: SQLite's arguments are passed on unchanged.
    unsafe { ((*former(vfs)).full_path)(former(vfs), name, room, path) }
}

unsafe extern "C" fn sleep(vfs: *mut RawVfs, microseconds: c_int) -> c_int {
    if host::defer_sleep(Duration::from_micros(microseconds.unsigned_abs().into())) {
        return microseconds;
    }
    // SAFETY: SQLite's arguments are passed on unchanged.
    unsafe { ((*former(vfs)).sleep)(former(vfs), microseconds) }
}
