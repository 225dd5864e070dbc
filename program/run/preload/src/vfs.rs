//! Loads the extension into a copy of SQLite, and applies the folder rule to each database that this SQLite opens.

use std::cell::Cell;
use std::ffi::{CStr, CString, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering, fence};
use std::time::Duration;
use std::{process, ptr, thread};

use crate::file::{Identity, wrap};
use crate::files::{check_right, is_writable, resolve};
use crate::link::{self, Errno, Settings, unexpected};
use crate::protocol::{AWAITS_FILES, Message, Purpose};
use crate::sqlite::{Api, CANTOPEN, ERROR, Entry, File, FullPath, OK, Open, Vfs, text};
use crate::symbols::{Scope, function, guarded, original_dlopen, take_error};

const NAME: &CStr = c"dqlitepy";
/// Flags of xOpen.
const READ_ONLY: c_int = 0x1;
const READ_WRITE: c_int = 0x2;
const CREATE: c_int = 0x4;
const MAIN_DB: c_int = 0x100;

/// What the `data` of an adapted VFS points to. It is never freed.
struct Adapted {
    api: Api,
    extensions_open: Open,
    extensions_full_path: FullPath,
}

/// The VFS that was adapted last.
static NEWEST: AtomicPtr<Vfs> = AtomicPtr::new(ptr::null_mut());

/// Returns the data for a method's call, also if a library such as PROJ has copied the method into a VFS of its own.
///
/// # Safety
/// `vfs` is a registered VFS with a method that `adapt` has set.
unsafe fn adapted(vfs: *mut Vfs) -> &'static Adapted {
    // SAFETY: the caller's promise. `adapt` sets `data` and `NEWEST` before the methods.
    unsafe {
        let own = if text((*vfs).name) == Some(NAME) {
            vfs
        } else {
            NEWEST.load(Ordering::Acquire)
        };
        &*(*own).data.cast()
    }
}

/// Loads the extension, and makes its VFS follow the folder rule. The language hooks load this library as an extension.
///
/// # Safety
/// SQLite calls it with its own table, or NULL.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn sqlite3_dqlitepypreload_init(
    connection: *mut c_void,
    _: *mut *mut c_char,
    api: *const *const c_void,
) -> c_int {
    guarded(ERROR, || {
        let Some(settings) = link::settings() else {
            return OK;
        };
        // SAFETY: the caller's promise.
        let adapted =
            extension(settings).and_then(|entry| exclusively(|| unsafe { adapt(entry, connection, Api(api)) }));
        // The program may use this SQLite only for other files. If not, `run` stops it.
        if let Err(reason) = adapted {
            report(settings, &reason);
        }
        OK
    })
}

fn report(settings: &'static Settings, reason: &str) {
    static REPORTED: AtomicU32 = AtomicU32::new(0);
    if REPORTED.swap(process::id(), Ordering::Relaxed) != process::id() {
        settings.warn(&format!(
            "a SQLite in process {} cannot be replicated: {reason}. What to do: add --mount",
            process::id()
        ));
    }
}

/// Loads libdqlitepy.so. Takes the dynamic linker's lock only at the first call.
fn extension(settings: &Settings) -> Result<Entry, String> {
    static FOUND: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
    let found = match ptr::NonNull::new(FOUND.load(Ordering::Acquire)) {
        Some(found) => found,
        None => {
            // SAFETY: the name is a string.
            let handle = unsafe { original_dlopen(settings.extension.as_ptr(), libc::RTLD_NOW) };
            if handle.is_null() {
                return Err(take_error());
            }
            (Scope(handle).find(c"sqlite3_dqlitepy_init")).ok_or("libdqlitepy.so is no SQLite extension")?
        }
    };
    FOUND.store(found.as_ptr(), Ordering::Release);
    // SAFETY: the function has this type.
    Ok(unsafe { function::<Entry>(found) })
}

/// Calls the extension's entry point, and replaces the xOpen of its VFS.
///
/// # Safety
/// `api` is NULL or the table of the connection's SQLite.
unsafe fn adapt(entry: Entry, connection: *mut c_void, api: Api) -> Result<(), String> {
    let mut message = ptr::null_mut();
    // SAFETY: the caller's promise. The extension's VFS is never freed, and leaves `data` unused.
    unsafe {
        if entry(connection, &raw mut message, api.0) != OK {
            let reason = text(message).map(|text| text.to_string_lossy().into_owned());
            if reason.is_some() {
                api.free(message);
            }
            return Err(reason.unwrap_or_else(|| "it was built without loadable extensions".to_owned()));
        }
        let vfs = api.vfs_find(NAME.as_ptr());
        if !vfs.is_null() && (*vfs).data.is_null() {
            let (extensions_open, extensions_full_path) = ((*vfs).open, (*vfs).full_path);
            (*vfs).data = Box::into_raw(Box::new(Adapted {
                api,
                extensions_open,
                extensions_full_path,
            }))
            .cast();
            NEWEST.store(vfs, Ordering::Release);
            fence(Ordering::SeqCst);
            ((*vfs).open, (*vfs).full_path) = (open, full_path);
        }
    }
    Ok(())
}

/// Adapts the SQLite whose exported functions `scope` finds, unless that is done. This initializes that SQLite.
pub(crate) fn adapt_exported(scope: Scope) {
    type Find = unsafe extern "C" fn(*const c_char) -> *mut Vfs;
    type Register = unsafe extern "C" fn(Entry) -> c_int;
    type OpenConnection = unsafe extern "C" fn(*const c_char, *mut *mut c_void) -> c_int;
    type Close = unsafe extern "C" fn(*mut c_void) -> c_int;
    let (Some(settings), Some(find)) = (link::settings(), scope.find(c"sqlite3_vfs_find")) else {
        return;
    };
    // SAFETY: the function has this type, and a registered VFS stays valid.
    let is_adapted = || unsafe {
        let [ours, default] = [NAME.as_ptr(), ptr::null()].map(|name| function::<Find>(find)(name).as_ref());
        // After sqlite3_shutdown, "unix" is the default again.
        ours.is_some_and(|ours| !ours.data.is_null()) && default.is_some_and(|it| text(it.name) != Some(c"unix"))
    };
    if IS_INSIDE.get() || exclusively(is_adapted) {
        return;
    }
    // All calls of the dynamic linker come before the lock, because a library's constructor may wait for it.
    let names = [
        c"sqlite3_auto_extension",
        c"sqlite3_cancel_auto_extension",
        c"sqlite3_open",
        c"sqlite3_close",
    ];
    let [Some(register), Some(cancel), Some(open), Some(close)] = names.map(|name| scope.find(name)) else {
        return report(settings, "it lacks sqlite3_auto_extension");
    };
    if let Err(reason) = extension(settings) {
        return report(settings, &reason);
    }
    // SAFETY: the functions have these types. An automatic extension is the only way to get SQLite's table.
    exclusively(|| unsafe {
        let mut connection = ptr::null_mut();
        function::<Register>(register)(sqlite3_dqlitepypreload_init);
        function::<OpenConnection>(open)(c":memory:".as_ptr(), &raw mut connection);
        function::<Register>(cancel)(sqlite3_dqlitepypreload_init);
        function::<Close>(close)(connection);
    });
}

thread_local! {
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `body` under a recursive lock. The lock holds a process id, so a forked child finds it free.
fn exclusively<T>(body: impl FnOnce() -> T) -> T {
    static HOLDER: AtomicU32 = AtomicU32::new(0);
    struct Held;
    impl Drop for Held {
        fn drop(&mut self) {
            IS_INSIDE.set(false);
            HOLDER.store(0, Ordering::Release);
        }
    }
    if IS_INSIDE.replace(true) {
        return body();
    }
    while HOLDER.swap(process::id(), Ordering::Acquire) == process::id() {
        thread::sleep(Duration::from_micros(50));
    }
    let _held = Held;
    body()
}

/// SQLite calls `lstat` for each part of the path. Those calls need not ask `run`.
unsafe extern "C" fn full_path(vfs: *mut Vfs, name: *const c_char, room: c_int, path: *mut c_char) -> c_int {
    // SAFETY: SQLite passes a VFS that `adapt` has changed, and its arguments are passed on.
    guarded(CANTOPEN, || unsafe {
        (adapted(vfs).extensions_full_path)(vfs, name, room, path)
    })
}

unsafe extern "C" fn open(
    vfs: *mut Vfs,
    name: *const c_char,
    file: *mut File,
    flags: c_int,
    granted: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a VFS that `adapt` has changed, a name or NULL, and room for a file.
    guarded(CANTOPEN, || unsafe {
        let Adapted {
            api, extensions_open, ..
        } = *adapted(vfs);
        (*file).methods = ptr::null();
        let (identity, parameters, flags) = match decide(api, name, flags) {
            Ok(Some(found)) => found,
            Ok(None) => return extensions_open(vfs, name, file, flags, granted),
            Err(Errno(errno)) => {
                *libc::__errno_location() = errno;
                return CANTOPEN;
            }
        };
        // The extension gets the same path, with the settings as the parameters of a URI.
        let pairs: Vec<_> = parameters.iter().map(|text| text.as_ptr()).collect();
        let (journal, wal) = (api.filename_journal(name), api.filename_wal(name));
        let uri = api.create_filename(name, journal, wal, (pairs.len() / 2) as c_int, pairs.as_ptr());
        if uri.is_null() {
            return CANTOPEN;
        }
        let code = extensions_open(vfs, uri, file, flags, granted);
        match (*file).methods.is_null() {
            true => api.free_filename(uri),
            false => wrap(file, api, uri, identity),
        }
        code
    })
}

/// Tells `run` of the first few databases outside the folder, because a wrong path or a symbolic link may have put them there.
fn report_outside(settings: &'static Settings, path: &Path) {
    const MOST_REPORTS: u32 = 16;
    static REPORTS: AtomicU32 = AtomicU32::new(0);
    let next = |count| (count < MOST_REPORTS).then(|| count + 1);
    if REPORTS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok() {
        let _ = settings.tell(&Message::Outside(path.to_string_lossy().into_owned()));
    }
}

/// Asks `run` about a main database below the folder. Returns it with the extension's parameters and flags, or None for a file
/// that is not replicated by `run`.
///
/// # Safety
/// SQLite has passed `name` and `flags` to xOpen.
unsafe fn decide(
    api: Api,
    name: *const c_char,
    flags: c_int,
) -> Result<Option<(Identity, Vec<CString>, c_int)>, Errno> {
    // SAFETY: the caller's promise.
    let (Some(settings), Some(given)) = (link::settings(), unsafe { text(name) }.filter(|_| flags & MAIN_DB != 0))
    else {
        return Ok(None);
    };
    // SAFETY: the name of a main database has parameters.
    let value = |key: &CStr| unsafe { text(api.uri_parameter(name, key.as_ptr())) };
    // A program may use the extension for another cluster.
    if value(c"address").or(value(c"cluster")).or(value(c"dir")).is_some() {
        return Ok(None);
    }
    let given = Path::new(OsStr::from_bytes(given.to_bytes()));
    // Another host may just have created the directory.
    let Some(path) = resolve(libc::AT_FDCWD, given).or(given.starts_with(&settings.folder).then(|| given.to_owned()))
    else {
        return Ok(None);
    };
    let Some(relative) = settings.relative(&path)? else {
        if flags & READ_WRITE != 0 {
            report_outside(settings, &path);
        }
        return Ok(None);
    };
    if path.parent().is_some_and(|parent| !parent.exists()) {
        settings.inquire(&Message::Look(relative.clone(), Purpose::Name));
    }
    let creates = flags & CREATE != 0 && is_writable(&path).is_ok();
    let mut identity = Identity::before_asking(path.clone(), relative.clone());
    let mut parameters = match settings
        .ask(
            &Message::Open {
                path: relative,
                creates,
            },
            None,
        )?
        .0
    {
        Message::Pass => return Ok(None),
        Message::Database(parameters) => parameters,
        _ => return Err(unexpected()),
    };
    // Only now does the placeholder have the mode that another host may have set.
    check_right(&path, libc::R_OK)?;
    // SQLite's own VFS falls back in the same way.
    let flags = match check_right(&path, libc::W_OK) {
        Ok(()) => flags,
        Err(_) => (flags & !(READ_WRITE | CREATE)) | READ_ONLY,
    };
    // SAFETY: as above.
    let is_set = |key: &&CStr| unsafe { api.uri_boolean(name, key.as_ptr(), 0) } != 0;
    if let Some(key) = [c"nolock", c"immutable"].into_iter().find(is_set) {
        let (path, key) = (path.display(), key.to_string_lossy());
        let message = format!(
            "{path} is opened with {key}=1, which would hide the commits of other processes. What to do: use mode=ro, or keep \
             the file local with --except"
        );
        return Err(settings.refuse(libc::EINVAL, &message));
    }
    identity.awaits_files = parameters.pop_if(|last| *last == AWAITS_FILES).is_some();
    identity.database = parameters.get(1).cloned().ok_or_else(unexpected)?;
    if let Some(own) = value(c"fence") {
        let mut pairs = parameters.as_chunks_mut().0.iter_mut();
        let [_, fences] = pairs.find(|[key, _]| key == "fence").ok_or_else(unexpected)?;
        *fences = format!("{},{fences}", own.to_string_lossy());
    }
    // The extension then need not check whether a journal belongs to a plain database at this path.
    parameters.extend(["_dqlitepy_placeholder", "1"].map(str::to_owned));
    let parameters = parameters.into_iter().map(CString::new).collect::<Result<_, _>>();
    Ok(Some((identity, parameters.map_err(|_| unexpected())?, flags)))
}
