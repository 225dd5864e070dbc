//! Implements the `Host` trait by querying the application's SQLite connection through its C API.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_int, c_void};
use std::path::Path;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use dqlitepy_common::sql::quoted_identifier;

use super::host::{Api, RawFile, code, text};
use super::names::path_of;
use crate::db::polled_interrupts::Flag;
use crate::db::words;
use crate::extension::{Host, Place, Running};

thread_local! {
    /// The total sleep time that SQLite's busy handler has requested during its current call, or None outside such a call. The
    /// sleeps are recorded here instead of being executed.
    static OWED_SLEEP: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Defers a sleep that SQLite's busy handler has requested: adds `time` to `OWED_SLEEP` and returns true at once. This works only
/// while this library is calling the busy handler on this thread. Otherwise it returns false, and the caller must sleep itself.
pub(super) fn defer_sleep(time: Duration) -> bool {
    let owed = OWED_SLEEP.get().map(|owed| owed + time);
    OWED_SLEEP.set(owed);
    owed.is_some()
}

/// The application's busy handler, as SQLite passes it with SQLITE_FCNTL_BUSYHANDLER.
#[repr(C)]
pub(super) struct BusyHandler {
    call: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    argument: *mut c_void,
}

/// The pointers from a database file to the SQLite connection that opened it. Each is NULL or valid while the file is open.
/// SQLite holds the connection's mutex during each call of a file method.
#[derive(Clone, Copy)]
pub(super) struct Connection {
    pub(super) api: Api,
    pub(super) handle: *const *mut c_void,
    pub(super) busy_handler: *const BusyHandler,
    /// The file's role in its SQLite connection: main or attached database. None until `find_place` has determined the role.
    place: Option<Place>,
}

impl Connection {
    pub(super) fn new(api: Api) -> Self {
        Self {
            api,
            handle: ptr::null(),
            busy_handler: ptr::null(),
            place: None,
        }
    }

    fn handle(&self) -> Option<*mut c_void> {
        // SAFETY: see the type.
        unsafe { self.handle.as_ref() }
            .copied()
            .filter(|handle| !handle.is_null())
    }

    fn busy_statements(&self) -> impl Iterator<Item = *mut c_void> {
        let (handle, api) = (self.handle(), self.api);
        // SAFETY: the connection is open, and its statements stay while its mutex is held.
        let next = move |statement| Some(unsafe { api.next_stmt(handle?, statement) }).filter(|next| !next.is_null());
        // SAFETY: as above.
        let is_busy = move |statement: &*mut c_void| unsafe { api.stmt_busy(*statement) } != 0;
        std::iter::successors(next(ptr::null_mut()), move |statement| next(*statement)).filter(is_busy)
    }

    /// Returns a reader of the flag that `sqlite3_interrupt` sets. Pass it only to `heeding`, inside a method of the file.
    pub(super) fn interrupt_flag(&self) -> Option<Flag> {
        let is_interrupted = self.api.is_interrupted().filter(|_| !self.handle.is_null())?;
        let place = self.handle.expose_provenance();
        // SAFETY: while a method of the file runs, this place stays unchanged and its connection stays open. The function only
        // loads an atomic flag, so any thread may call it.
        Some(Arc::new(move || unsafe {
            let handle = *ptr::with_exposed_provenance::<*mut c_void>(place);
            !handle.is_null() && is_interrupted(handle) != 0
        }))
    }

    /// Returns false between statements, where the flag may be left from an earlier one. A backup must not heed it.
    pub(super) fn runs_statement(&self) -> bool {
        self.busy_statements().next().is_some()
    }

    pub(super) fn runs_vacuum(&self) -> bool {
        let sql = self.running().and_then(|it| it.sql.utf8_chunks().next());
        (sql.and_then(|it| words(it.valid()).next())).is_some_and(|verb| verb.eq_ignore_ascii_case("VACUUM"))
    }

    /// Returns the address of the connection. With a shared cache, that is the connection that has used the file last.
    pub(super) fn address(&self) -> Option<usize> {
        self.handle().map(|handle| handle.addr())
    }

    /// Determines the role of `file` in its SQLite connection: the main database, the main database wrapped by another VFS, or an
    /// attached database. `path` is the file's path. The connection must have finished opening.
    pub(super) fn find_place(&mut self, file: *mut RawFile, path: &Path) {
        const FILE_POINTER: c_int = 7;
        let (None, Some(handle)) = (self.place, self.handle()) else {
            return;
        };
        let mut topmost: *mut RawFile = ptr::null_mut();
        // SAFETY: the connection is open. SQLite answers this control itself, with a pointer.
        let main_path = unsafe {
            (self.api).file_control(handle, c"main".as_ptr(), FILE_POINTER, (&raw mut topmost).cast());
            text(self.api.db_filename(handle, c"main".as_ptr())).map(path_of)
        };
        self.place = Some(match main_path == Some(path) {
            _ if topmost == file => Place::Main,
            true => Place::Stacked,
            false => Place::Attached,
        });
    }

    /// Returns true if the connection's default locking mode is EXCLUSIVE. That can happen only if this VFS file could not
    /// intercept PRAGMA locking_mode, because the file is an attached database or is wrapped by another VFS. The check runs a
    /// query, which may re-enter the file's xFileControl method.
    pub(super) fn is_exclusive(&self) -> bool {
        // This statement reads no schema and opens no transaction, so it may run inside another one.
        self.place() != Place::Main
            && (self.rows(c"PRAGMA locking_mode").first()).is_some_and(|[mode]| mode.as_c_str() == c"exclusive")
    }

    /// Makes SQLite read the header of the database at `path` again. Call it only while SQLite prepares a PRAGMA. It calls the
    /// file's methods. After a failure, SQLite reads the header in its next transaction.
    pub(super) fn read_header(&self, path: &Path) {
        for [_, name, file] in self.rows(c"PRAGMA database_list") {
            let sql = format!("PRAGMA {}.schema_version", quoted_identifier(&name.to_string_lossy()));
            if path_of(&file) == path
                && let Ok(sql) = CString::new(sql)
            {
                self.rows::<0>(&sql);
            }
        }
    }

    /// Runs a statement, and returns the first columns of its rows, up to an error.
    fn rows<const COLUMNS: usize>(&self, sql: &CStr) -> Vec<[CString; COLUMNS]> {
        let (api, mut statement, mut rows) = (self.api, ptr::null_mut(), Vec::new());
        let Some(handle) = self.handle() else {
            return rows;
        };
        // SAFETY: the connection is open, and each text is copied before the next step. A failed prepare leaves NULL, which may be
        // finalized.
        unsafe {
            let is_prepared = api.prepare_v2(handle, sql.as_ptr(), -1, &raw mut statement, ptr::null_mut()) == code::OK;
            while is_prepared && api.step(statement) == code::ROW {
                let column = |at: usize| {
                    text(api.column_text(statement, at as c_int))
                        .unwrap_or_default()
                        .to_owned()
                };
                rows.push(std::array::from_fn(column));
            }
            api.finalize(statement);
        }
        rows
    }
}

impl Host for Connection {
    fn running(&self) -> Option<Running<'_>> {
        let api = self.api;
        // SAFETY: the connection is open, and its statements and their texts stay while its mutex is held.
        unsafe {
            let mut found = None;
            for statement in self.busy_statements() {
                if api.stmt_readonly(statement) == 0 {
                    found = Some((statement, true));
                    break;
                }
                found = found.or(Some((statement, false)));
            }
            found.map(|(statement, can_write)| Running {
                sql: text(api.sql(statement)).unwrap_or_default().to_bytes(),
                can_write,
            })
        }
    }

    fn is_in_transaction(&self) -> bool {
        // SAFETY: the connection is open.
        self.handle()
            .is_some_and(|handle| unsafe { self.api.get_autocommit(handle) } == 0)
    }

    fn has_one_database(&self) -> bool {
        const FIRST_WITH_DB_NAME: c_int = 3_039_000;
        // SAFETY: the connection is open, and sqlite3_db_name is called only in versions that have it.
        self.handle().is_some_and(|handle| unsafe {
            self.api.libversion_number() >= FIRST_WITH_DB_NAME
                && self.api.db_name(handle, 2).is_null()
                && self.api.db_filename(handle, c"temp".as_ptr()).is_null()
        })
    }

    fn place(&self) -> Place {
        self.place.unwrap_or(Place::Stacked)
    }

    fn next_wait(&self) -> Option<Duration> {
        // SAFETY: see the type.
        let handler = unsafe { self.busy_handler.as_ref() }?;
        let call = handler.call?;
        let outer = OWED_SLEEP.replace(Some(Duration::ZERO));
        // SAFETY: SQLite has offered this function with this argument for this purpose.
        let goes_on = unsafe { call(handler.argument) } != 0;
        OWED_SLEEP.replace(outer).filter(|_| goes_on)
    }

    fn can_run_again(&self) -> bool {
        // SAFETY: the statement stays while the connection's mutex is held.
        let has_columns = |statement| unsafe { self.api.column_count(statement) } > 0;
        // A VFS above this one may withhold the end of a statement that has changed nothing.
        self.place() == Place::Main && !self.is_in_transaction() && !self.busy_statements().any(has_columns)
    }

    fn warn(&self, message: &str) {
        self.api.warn(message);
    }
}
