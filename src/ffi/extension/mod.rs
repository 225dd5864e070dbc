//! Exports the entry point of the SQLite extension, and registers its VFS. Files that are not replicated are passed to the
//! previous default VFS.

mod block;
mod connection;
mod database;
mod host;
mod joint_commit;
mod journal;
mod names;
mod opening;
mod session;
mod state;

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::path::{Path, PathBuf};
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::ffi::guard::{caught, guard_value};
use crate::settings::{Settings, leave_traces_of_links, look_up};
use connection::Connection;
use database::Database;
use host::flag::{MAIN_DB, MAIN_JOURNAL, READONLY, SUPER_JOURNAL, WAL};
use host::{Api, RawFile, RawVfs, code, text};
use journal::Journal;
use names::Names;
use opening::Opening;

const NAME: &CStr = c"dqlitepy";
/// The VFS of Python's `libdqlitepy.sqlite3`, which refuses local databases. ATTACH uses its connection's VFS, so it does too.
const STRICT_NAME: &CStr = c"dqlitepy-strict";
const OLDEST_HOST: c_int = 3_037_000;

/// The extension's VFS, allocated once for each copy of SQLite that loads the extension. It is never freed.
#[repr(C)]
struct Vfs {
    base: RawVfs,
    former: *mut RawVfs,
    api: Api,
}

/// The VFS that was registered last.
static NEWEST: AtomicPtr<Vfs> = AtomicPtr::new(ptr::null_mut());

/// Loads this library as an extension of the calling program's own SQLite, version 3.37 or later. SQLite calls it; see
/// docs/using/extension.md.
///
/// The extension registers the VFS "dqlitepy" as the default. A connection opened afterwards uses a replicated database in two
/// cases:
///
/// - Its database file is a marker, which is a small text file that names the cluster.
/// - Its URI has one of the parameters `vfs=dqlitepy`, `address` or `cluster`.
///
/// All other files work as before. Further calls of this function do nothing, except that they make the VFS the default again
/// after sqlite3_shutdown.
///
/// @param connection the sqlite3 connection that loads the extension; it may be closed afterwards
/// @param message_out NULL, or receives the reason for a failure, which the caller frees with sqlite3_free
/// @param api the sqlite3_api_routines table of the program's SQLite
/// @note Does not block.
/// @return SQLITE_OK (0) or SQLITE_ERROR (1)
///
/// # Safety
/// `api` is NULL or the function table of a SQLite library. That library must stay loaded. `message_out` is NULL or writable.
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

/// Registers the extension's VFS as SQLite's default. If the VFS is already registered, it becomes the default again only if the
/// current default is "unix", because any other default was chosen by the program.
///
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
        // sqlite3_shutdown keeps the list of VFSes, and the next start makes "unix" the default again. Any other default has been
        // chosen by the program, and may be stacked above ours.
        // SAFETY: as above; the list is not empty, so there is a default.
        unsafe {
            if text((*former).name) == Some(c"unix") {
                api.vfs_register(ours, 1);
            }
        }
        return Ok(());
    }
    // SAFETY: as above; version 2 has all fields of `RawVfs`.
    if former.is_null() || unsafe { (*former).version } < 2 {
        return Err(Error::invalid(
            "dqlitepy needs a default VFS of version 2 or later for ordinary files",
        ));
    }
    // SAFETY: as above.
    let theirs = unsafe { &*former };
    let own_size = size_of::<Journal>().max(size_of::<Database>()) as c_int;
    let base = |name: &CStr| RawVfs {
        version: 2,
        file_size: theirs.file_size.max(own_size),
        longest_path: theirs.longest_path,
        next: ptr::null_mut(),
        name: name.as_ptr(),
        data: ptr::null_mut(),
        open,
        delete,
        access,
        full_path,
        open_library: theirs.open_library.and(Some(open_library)),
        library_error: theirs.library_error.and(Some(library_error)),
        find_symbol: theirs.find_symbol.and(Some(find_symbol)),
        close_library: theirs.close_library.and(Some(close_library)),
        randomness: theirs.randomness.and(Some(randomness)),
        sleep,
        time_in_days: theirs.time_in_days.and(Some(time_in_days)),
        last_error: theirs.last_error.and(Some(last_error)),
        time_in_ms: theirs.time_in_ms.and(Some(time_in_ms)),
    };
    for (name, is_default) in [(STRICT_NAME, false), (NAME, true)] {
        let base = base(name);
        let vfs = Box::into_raw(Box::new(Vfs { base, former, api }));
        NEWEST.store(vfs, Ordering::Release);
        // SAFETY: the VFS is whole and is never freed, and the library is never unloaded (-z nodelete).
        let result = unsafe { api.vfs_register(vfs.cast(), is_default.into()) };
        if result != code::OK {
            return Err(Error::internal(format!("SQLite refuses the VFS with code {result}")));
        }
    }
    Ok(())
}

thread_local! {
    /// Whether the name of the database that SQLite is opening has no folder. xOpen gets only the result of xFullPathname.
    static HAS_BARE_NAME: Cell<bool> = const { Cell::new(false) };
    /// The name that SQLite is opening, if xFullPathname has followed a symbolic link.
    static LINKED_NAME: Cell<Option<PathBuf>> = const { Cell::new(None) };
}

/// Returns the connection settings for the database at `path` if it is replicated, or None for an ordinary SQLite file. With
/// `is_strict`, such a file is an error.
fn settings_of(opening: &Opening, path: &Path, is_strict: bool) -> Option<Result<Settings>> {
    let Opening { api, name, .. } = *opening;
    let owned = |text: &CStr| text.to_string_lossy().into_owned();
    // SAFETY: see `Opening`; the keys and values of such a name are strings.
    let pairs: Vec<_> = unsafe {
        let value = |key: &CStr| text(api.uri_parameter(name, key.as_ptr())).unwrap_or_default();
        let keys = (0..).map_while(|position| text(api.uri_key(name, position)));
        keys.map(|key| (owned(key), owned(value(key)))).collect()
    };
    let value = |wanted: &str| pairs.iter().find(|(key, _)| key == wanted).map(|it| it.1.as_bytes());
    let is_bare = HAS_BARE_NAME.take();
    if is_strict {
        return Some(Settings::of_module(path, is_bare, &pairs, opening));
    }
    let of_uri = || Settings::of_uri(path, is_bare, &pairs, opening);
    // A URI that forgets the VFS must not silently open a local file.
    if value("address").or(value("cluster")).is_some() {
        return Some(of_uri());
    }
    // A local file would ignore a fence or a directory. `of_uri` reports a missing cluster.
    let needs_cluster = value("vfs") == Some(NAME.to_bytes()) || value("fence").or(value("dir")).is_some();
    look_up(path, &pairs, opening).or_else(|| needs_cluster.then(of_uri))
}

/// Rejects the URI options `nolock` and `immutable`, which disable SQLite's locking.
///
/// # Safety
/// `name` is the name of a main database that SQLite has passed to xOpen.
unsafe fn check_locks(api: Api, name: *const c_char) -> Result<()> {
    // SAFETY: the caller's promise.
    let is_set = |key: &&CStr| unsafe { api.uri_boolean(name, key.as_ptr(), 0) } != 0;
    [c"nolock", c"immutable"].into_iter().find(is_set).map_or(Ok(()), |key| {
        Err(Error::invalid(format!(
            "{}=1 turns SQLite's locks off, and a replicated database needs them to see commits: remove it, or use mode=ro",
            key.to_string_lossy()
        )))
    })
}

/// Returns our VFS for the one with which a method was called. Libraries such as PROJ copy the default VFS's methods into a VFS of
/// their own, because those of "unix" ignore that argument.
///
/// # Safety
/// `vfs` is a registered VFS with a method of ours.
unsafe fn own(vfs: *mut RawVfs) -> *mut Vfs {
    // SAFETY: the caller's promise.
    match [Some(NAME), Some(STRICT_NAME)].contains(&unsafe { text((*vfs).name) }) {
        true => vfs.cast(),
        false => NEWEST.load(Ordering::Acquire),
    }
}

/// Returns the VFS that was the default before `vfs` was registered.
///
/// # Safety
/// As for `own`.
unsafe fn former(vfs: *mut RawVfs) -> *mut RawVfs {
    // SAFETY: the caller's promise.
    unsafe { (*own(vfs)).former }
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
        let api = (*own(vfs)).api;
        let is_strict = text((*vfs).name) == Some(STRICT_NAME);
        let opening = Opening {
            api,
            former: former(vfs),
            name,
            flags,
        };
        (*file).methods = ptr::null();
        let is_ours = caught(|| {
            if let Some(name) = text(name).filter(|_| flags & SUPER_JOURNAL != 0) {
                joint_commit::note_super_journal(name);
            } else if flags & (MAIN_JOURNAL | WAL) != 0 && names::is_ours(name) {
                if flags & WAL != 0 {
                    return Err(Error::invalid("a replicated database has no WAL file"));
                }
                file.cast::<Journal>().write(Journal::new());
            } else if let Some(path) = text(name).filter(|_| flags & MAIN_DB != 0).map(names::path_of)
                && let Some(settings) = settings_of(&opening, path, is_strict)
            {
                if let (Ok(_), Ok(Some(link))) = (&settings, LINKED_NAME.try_with(Cell::take)) {
                    leave_traces_of_links(&link, path);
                }
                let is_local = is_strict && settings.is_err() && settings_of(&opening, path, false).is_none();
                let local = is_local.then_some(opening);
                let settings = check_locks(api, name).and(settings).map_err(|error| match is_local {
                    true => error.with("to ATTACH a local file, which is not replicated, write file:PATH?vfs=unix"),
                    false => error,
                });
                let connection = Connection::new(api);
                let is_placeholder = api.uri_boolean(name, c"_dqlitepy_placeholder".as_ptr(), 0) != 0;
                let names = Names::new(path, api.filename_journal(name), api.filename_wal(name), is_placeholder);
                file.cast::<Database>()
                    .write(Database::new(settings, flags & READONLY != 0, connection, names, local));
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
    // SAFETY: SQLite passes a name, and its arguments are passed on unchanged.
    unsafe {
        if names::is_ours(name) {
            return code::OK;
        }
        match text(name)
            .filter(|_| syncs != 0)
            .map(|name| joint_commit::before_deletion(name))
        {
            None | Some(code::OK) => ((*former(vfs)).delete)(former(vfs), name, syncs),
            Some(failure) => failure,
        }
    }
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
    const OK_SYMLINK: c_int = 2 << 8;
    // SAFETY: SQLite passes a string, and its arguments are passed on unchanged.
    let (given, result) = unsafe { (text(name), ((*former(vfs)).full_path)(former(vfs), name, room, path)) };
    HAS_BARE_NAME.set(given.is_some_and(|it| !it.to_bytes().contains(&b'/')));
    let link = given.filter(|_| result == OK_SYMLINK).map(names::path_of);
    // This fails only while the thread ends.
    let _ = LINKED_NAME.try_with(|it| it.set(link.map(Path::to_owned)));
    result
}

unsafe extern "C" fn sleep(vfs: *mut RawVfs, microseconds: c_int) -> c_int {
    if connection::defer_sleep(Duration::from_micros(microseconds.unsigned_abs().into())) {
        return microseconds;
    }
    // SAFETY: SQLite's arguments are passed on unchanged.
    unsafe { ((*former(vfs)).sleep)(former(vfs), microseconds) }
}

/// Defines VFS methods that forward to the previous default VFS. Each method passes that VFS's own pointer, because a VFS may
/// store private data after its `sqlite3_vfs`.
macro_rules! pass_on {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        unsafe extern "C" fn $name(vfs: *mut RawVfs, $($argument: $type),*) -> $result {
            // SAFETY: SQLite's arguments are passed on unchanged.
            unsafe { (*former(vfs)).$name.map(|call| call(former(vfs), $($argument),*)).unwrap_or_default() }
        }
    )*};
}

pass_on! {
    open_library(path: *const c_char) -> *mut c_void;
    library_error(room: c_int, message: *mut c_char) -> ();
    find_symbol(library: *mut c_void, name: *const c_char) -> *mut c_void;
    close_library(library: *mut c_void) -> ();
    randomness(size: c_int, bytes: *mut c_char) -> c_int;
    time_in_days(time: *mut f64) -> c_int;
    last_error(room: c_int, message: *mut c_char) -> c_int;
    time_in_ms(time: *mut i64) -> c_int;
}
