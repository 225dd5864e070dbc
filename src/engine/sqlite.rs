//! Opens plain SQLite files with the embedded SQLite. These connections use the standard "unix" VFS, so they are independent of
//! the replicated databases and of any SQLite that the application links.

use std::ffi::{CStr, c_int, c_void};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::ptr::{self, NonNull};
use std::slice;

use dqlitepy_common::directory::is_behind_descriptor;
// Links SQLite, whose declarations `ffi` has.
use libsqlite3_sys as ffi;
use sqlite_amalgamation as _;

use crate::engine::{c_string, literal_paths, temporary_files};
use crate::error::{Error, Kind, Result};
use crate::fork;
use crate::memory;

/// The busy timeout in milliseconds: how long to wait while another process writes to the file.
const BUSY_MS: c_int = 5_000;

/// The number of SQLite VM steps between two checks for cancellation. That many steps take a few milliseconds.
const STEPS: c_int = 100_000;

/// Whether a file is opened read-only as untrusted input, or read-write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// A file supplied by the user. It is opened read-only, and its schema is not trusted.
    Foreign,
    /// A private file that the library has created.
    Own,
}

/// A connection to a plain SQLite file. Used by one thread at a time.
pub(crate) struct SqliteFile {
    raw: NonNull<ffi::sqlite3>,
    path: PathBuf,
}

// SAFETY: SQLite is built for threads, so a connection may move between them. Cursors borrow it.
unsafe impl Send for SqliteFile {}

/// A prepared statement whose result rows are read one at a time.
pub(crate) struct Cursor<'f> {
    file: &'f SqliteFile,
    raw: NonNull<ffi::sqlite3_stmt>,
}

/// A column value in its SQLite storage class, without conversion.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cell<'a> {
    Null,
    Integer(i64),
    Real(f64),
    Text(&'a [u8]),
    Blob(&'a [u8]),
}

/// Initializes SQLite once. SQLite's automatic initialization is not safe if several threads trigger it at the same time.
pub(super) fn make_ready() -> Result<()> {
    fork::check_sqlite()?;
    // SAFETY: it may be called at any time; if it fails, the next use of SQLite says so. Every use of SQLite
    // waits for this function first, as `install` requires.
    super::fork::initialize_once(|| unsafe {
        super::sqlite_heap::install();
        super::compilation::install();
        ffi::sqlite3_initialize();
        temporary_files::install();
        literal_paths::install();
        super::reader_vfs::install();
        super::sys::glue_worker_install();
    });
    Ok(())
}

impl SqliteFile {
    pub(crate) fn open(path: &Path, access: Access) -> Result<Self> {
        let flags = match access {
            Access::Foreign => {
                check_unlocked(path)?;
                ffi::SQLITE_OPEN_READONLY
            }
            Access::Own => ffi::SQLITE_OPEN_READWRITE,
        };
        let name = c_string(path.as_os_str().as_bytes(), "path")?;
        make_ready()?;
        let vfs = if is_behind_descriptor(path) {
            literal_paths::VFS
        } else {
            c"unix"
        };
        let mut raw = ptr::null_mut();
        // SAFETY: the name is a string, `raw` a place for the connection, and the name of the file system is static; "unix"
        // keeps apart from whatever default the engine may set.
        let code = unsafe { ffi::sqlite3_open_v2(name.as_ptr(), &mut raw, flags, vfs.as_ptr()) };
        let Some(raw) = NonNull::new(raw) else {
            return Err(Error::internal("SQLite has no memory for a connection"));
        };
        let file = Self {
            raw,
            path: path.to_owned(),
        };
        if code != ffi::SQLITE_OK {
            return Err(file.fault());
        }
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_busy_timeout(file.raw.as_ptr(), BUSY_MS) };
        // The process may have neither a writable /tmp nor a data directory. These connections sort no more than a schema.
        file.run("PRAGMA temp_store = MEMORY")?;
        if access == Access::Foreign {
            file.run("PRAGMA trusted_schema = OFF; PRAGMA cell_size_check = ON")?;
        }
        Ok(file)
    }

    /// Runs all statements in `sql`, and discards their result rows.
    pub(crate) fn run(&self, sql: &str) -> Result<()> {
        let sql = c_string(sql.as_bytes(), "SQL")?;
        // SAFETY: the connection is open and the SQL a string; no callback, no place for a message.
        let code =
            unsafe { ffi::sqlite3_exec(self.raw.as_ptr(), sql.as_ptr(), None, ptr::null_mut(), ptr::null_mut()) };
        if code == ffi::SQLITE_OK {
            Ok(())
        } else {
            Err(self.fault())
        }
    }

    /// Prepares the first statement in `sql` and returns a cursor over its rows.
    pub(crate) fn query(&self, sql: &str) -> Result<Cursor<'_>> {
        let sql = c_string(sql.as_bytes(), "SQL")?;
        let mut raw = ptr::null_mut();
        // SAFETY: as in `run`, with a place for the statement and none for the tail.
        let code = unsafe { ffi::sqlite3_prepare_v2(self.raw.as_ptr(), sql.as_ptr(), -1, &mut raw, ptr::null_mut()) };
        match NonNull::new(raw) {
            Some(raw) if code == ffi::SQLITE_OK => Ok(Cursor { file: self, raw }),
            _ => Err(self.fault()),
        }
    }

    /// Runs a query and returns the first column of its first row. Returns 0 if there is no row or the value is not an integer.
    pub(crate) fn number(&self, sql: &str) -> Result<i64> {
        let mut found = self.query(sql)?;
        if found.step()? { found.integer(0) } else { Ok(0) }
    }

    /// Reads raw bytes from the main file, ignoring the WAL. Reads through SQLite's own file descriptor, because opening the file
    /// again and closing it would release SQLite's POSIX locks on it.
    pub(crate) fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<()> {
        let mut file: *mut ffi::sqlite3_file = ptr::null_mut();
        let (size, offset) = (c_int::try_from(into.len()), i64::try_from(offset));
        // SAFETY: the connection is open, and the operation writes a pointer to a file that lives as long. Its methods are NULL
        // or complete, and xRead writes `size` bytes at most.
        let code = unsafe {
            let place = (&raw mut file).cast();
            ffi::sqlite3_file_control(self.raw.as_ptr(), ptr::null(), ffi::SQLITE_FCNTL_FILE_POINTER, place);
            let methods = file.as_ref().and_then(|file| file.pMethods.as_ref());
            match (methods.and_then(|methods| methods.xRead), size, offset) {
                (Some(read), Ok(size), Ok(offset)) => read(file, into.as_mut_ptr().cast(), size, offset),
                _ => ffi::SQLITE_MISUSE,
            }
        };
        match code {
            ffi::SQLITE_OK => Ok(()),
            ffi::SQLITE_IOERR_SHORT_READ => Err(Error::invalid("the file is cut off").at(self.path.display())),
            _ => Err(Error::internal(format!(
                "reading {} failed (code {code})",
                self.path.display()
            ))),
        }
    }

    /// Copies all pages, including those in the WAL, into the empty database `target`. Calls `between` after each batch of pages,
    /// and stops if that returns an error.
    pub(crate) fn copy_into(&self, target: &Self, between: &mut dyn FnMut() -> Result<()>) -> Result<()> {
        const PAGES_OF_STEP: c_int = 1024;
        let main = c"main".as_ptr();
        // SAFETY: both connections are open, and the names are strings.
        let copy = unsafe { ffi::sqlite3_backup_init(target.raw.as_ptr(), main, self.raw.as_ptr(), main) };
        if copy.is_null() {
            return Err(target.fault());
        }
        let stepped = loop {
            // SAFETY: `copy` is not finished yet, and its connections outlive it.
            let code = unsafe { ffi::sqlite3_backup_step(copy, PAGES_OF_STEP) };
            match between() {
                Ok(()) if code == ffi::SQLITE_OK => {}
                stepped => break stepped.map(|()| code),
            }
        };
        // SAFETY: as above; it is not used afterwards.
        unsafe { ffi::sqlite3_backup_finish(copy) };
        if stepped? == ffi::SQLITE_DONE {
            Ok(())
        } else {
            Err(target.fault())
        }
    }

    /// Runs `body`. Long statements inside it poll `stop` periodically, and are interrupted if it returns true.
    pub(crate) fn stoppable<T>(&self, stop: &mut dyn FnMut() -> bool, body: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut stop = stop;
        let place = ptr::from_mut(&mut stop).cast();
        // SAFETY: the connection is open; `stop` outlives the handler, which is removed below, on this thread.
        unsafe { ffi::sqlite3_progress_handler(self.raw.as_ptr(), STEPS, Some(ask), place) };
        let done = catch_unwind(AssertUnwindSafe(body));
        // SAFETY: as above.
        unsafe { ffi::sqlite3_progress_handler(self.raw.as_ptr(), 0, None, ptr::null_mut()) };
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn fault(&self) -> Error {
        // SAFETY: the connection exists, and the message lives until its next call.
        let (code, text) = unsafe {
            let raw = self.raw.as_ptr();
            (
                ffi::sqlite3_extended_errcode(raw),
                CStr::from_ptr(ffi::sqlite3_errmsg(raw)),
            )
        };
        let kind = match code & 0xff {
            ffi::SQLITE_NOMEM | ffi::SQLITE_FULL | ffi::SQLITE_IOERR | ffi::SQLITE_INTERNAL => Kind::Internal,
            ffi::SQLITE_INTERRUPT => Kind::Interrupted,
            ffi::SQLITE_BUSY | ffi::SQLITE_LOCKED => Kind::Retry,
            _ => Kind::Invalid,
        };
        let error = Error::new(kind, format!("{} (code {code})", text.to_string_lossy())).at(self.path.display());
        match way_out(code) {
            Some(way_out) => error.with(way_out),
            None => error,
        }
    }
}

/// Returns advice for the user if the SQLite error `code` results from opening the file read-only.
fn way_out(code: c_int) -> Option<&'static str> {
    match code {
        ffi::SQLITE_READONLY_ROLLBACK | ffi::SQLITE_READONLY_RECOVERY => Some(
            "a program ended amid a write to this file, and the rest of that write has to be undone first: open the file \
             once with sqlite3 (sqlite3 FILE .tables), with the -journal or -wal file beside it",
        ),
        ffi::SQLITE_READONLY_CANTINIT | ffi::SQLITE_READONLY_DIRECTORY | ffi::SQLITE_CANTOPEN => Some(
            "a file in WAL mode can only be read in a folder that is writable: copy it, with the -wal file beside it, to \
             such a folder",
        ),
        _ => None,
    }
}

impl Drop for SqliteFile {
    fn drop(&mut self) {
        // SAFETY: cursors borrow the file, so all of them are finalized.
        unsafe { ffi::sqlite3_close(self.raw.as_ptr()) };
    }
}

impl Cursor<'_> {
    /// Moves to the next row. Returns false after the last one.
    pub(crate) fn step(&mut self) -> Result<bool> {
        // SAFETY: the statement is not finalized before this value is dropped.
        match unsafe { ffi::sqlite3_step(self.raw.as_ptr()) } {
            ffi::SQLITE_ROW => Ok(true),
            ffi::SQLITE_DONE => Ok(false),
            _ => Err(self.file.fault()),
        }
    }

    /// Returns a value of the current row, or NULL if there is no such column.
    pub(crate) fn cell(&mut self, column: usize) -> Result<Cell<'_>> {
        let (raw, column) = (self.raw.as_ptr(), c_int::try_from(column).unwrap_or(c_int::MAX));
        // SAFETY: as in `step`; a column that does not exist reads as NULL. The bytes stay until the next step or the next
        // look at this cell in another type, and both need the borrow of `self` to have ended.
        let found = unsafe {
            match ffi::sqlite3_column_type(raw, column) {
                ffi::SQLITE_INTEGER => Some(Cell::Integer(ffi::sqlite3_column_int64(raw, column))),
                ffi::SQLITE_FLOAT => Some(Cell::Real(ffi::sqlite3_column_double(raw, column))),
                ffi::SQLITE_TEXT => {
                    let text = ffi::sqlite3_column_text(raw, column);
                    bytes(text.cast(), ffi::sqlite3_column_bytes(raw, column)).map(Cell::Text)
                }
                ffi::SQLITE_BLOB => {
                    let blob = ffi::sqlite3_column_blob(raw, column);
                    bytes(blob, ffi::sqlite3_column_bytes(raw, column)).map(Cell::Blob)
                }
                _ => Some(Cell::Null),
            }
        };
        found.ok_or_else(|| Error::internal(format!("{}: no memory for a value", self.file.path.display())))
    }

    /// Returns a column of the current row as a string. Invalid UTF-8 is replaced, an integer is formatted in decimal, and a real
    /// or NULL gives an empty string.
    pub(crate) fn text(&mut self, column: usize) -> Result<String> {
        Ok(match self.cell(column)? {
            Cell::Text(bytes) | Cell::Blob(bytes) => match str::from_utf8(bytes) {
                Ok(text) => memory::copy_text(text, "a text")?,
                Err(_) => String::from_utf8_lossy(bytes).into_owned(),
            },
            Cell::Integer(number) => number.to_string(),
            Cell::Real(_) | Cell::Null => String::new(),
        })
    }

    /// Returns a column of the current row as an integer, or 0 if it has another type.
    pub(crate) fn integer(&mut self, column: usize) -> Result<i64> {
        Ok(match self.cell(column)? {
            Cell::Integer(number) => number,
            _ => 0,
        })
    }
}

impl Drop for Cursor<'_> {
    fn drop(&mut self) {
        // SAFETY: finalized once, here.
        unsafe { ffi::sqlite3_finalize(self.raw.as_ptr()) };
    }
}

/// Borrows bytes from SQLite. Returns None if SQLite ran out of memory for them.
///
/// # Safety
/// `start` is NULL or points to `size` bytes that outlive the result.
unsafe fn bytes<'a>(start: *const c_void, size: c_int) -> Option<&'a [u8]> {
    match usize::try_from(size) {
        Ok(0) => Some(&[]),
        // SAFETY: the caller's promise.
        Ok(size) if !start.is_null() => Some(unsafe { slice::from_raw_parts(start.cast(), size) }),
        _ => None,
    }
}

/// The progress handler that SQLite calls during a long statement. Returns non-zero to interrupt the statement.
unsafe extern "C" fn ask(place: *mut c_void) -> c_int {
    // SAFETY: `stoppable` passes a reference that lives as long as the handler.
    let stop = unsafe { &mut *place.cast::<&mut dyn FnMut() -> bool>() };
    catch_unwind(AssertUnwindSafe(stop)).unwrap_or(true).into()
}

/// Fails if `path` is not a regular file or this process holds a POSIX lock on it. Such a lock may belong to the application's
/// own copy of SQLite. Opening and closing the file here would silently release it, because closing any descriptor of a file
/// releases all of the process's locks on that file.
fn check_unlocked(path: &Path) -> Result<()> {
    let file = fs::metadata(path).map_err(|error| Error::invalid(format!("{}: {error}", path.display())))?;
    if !file.is_file() {
        return Err(Error::invalid(format!("{} is not a file", path.display())));
    }
    // Where there is no such list, there is nothing to check.
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    if locks.lines().any(|line| is_ours(line, file.ino())) {
        return Err(Error::misuse(format!(
            "{} is in use by another SQLite of this process, whose locks would be lost: close it there first, or copy the \
             file",
            path.display()
        )));
    }
    Ok(())
}

/// Returns true if `line` describes this process's POSIX lock on `inode`. `line` is from /proc/locks, such as `1: POSIX  ADVISORY
/// WRITE 12345 08:01:393228 0 EOF`.
fn is_ours(line: &str, inode: u64) -> bool {
    let mut fields = line.split_whitespace().skip(1).skip_while(|field| *field == "->");
    let posix = fields.next() == Some("POSIX");
    let mut fields = fields.skip(2);
    let pid = fields.next().and_then(|field| field.parse().ok());
    let place = fields.next().and_then(|field| field.rsplit(':').next()?.parse().ok());
    posix && pid == Some(std::process::id()) && place == Some(inode)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::Config;

    use super::*;
    use crate::engine::sql_functions;

    /// Generates SQL values from small alphabets, so that one value is often a substring of another. Most are not valid UTF-8.
    fn value() -> impl Strategy<Value = String> {
        let of = |bytes: &'static [u8]| prop::collection::vec(prop::sample::select(bytes), 0..20);
        let bytes = prop_oneof![
            of(b"ab"),
            of(b"a\xc3\xa9\x80"),
            of(b"\xe2\x82\xac\xff\xed"),
            of(b"0Fg \xc3\xa9\0")
        ];
        let hex = bytes.prop_map(|bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
        prop_oneof![
            1 => Just("NULL".to_owned()),
            1 => (-99..100_i32).prop_map(|number| number.to_string()),
            1 => (-99..100_i32).prop_map(|number| format!("{number}.5")),
            4 => hex.clone().prop_map(|hex| format!("x'{hex}'")),
            9 => hex.prop_map(|hex| format!("CAST(x'{hex}' AS TEXT)")),
        ]
    }

    #[test]
    fn functions_of_the_glue_give_what_sqlites_own_give() {
        let open = || SqliteFile::open(Path::new(":memory:"), Access::Own).unwrap();
        let (theirs, ours) = (open(), open());
        // SAFETY: the connection is open.
        assert_eq!(unsafe { sql_functions::define(ours.raw.as_ptr()) }, ffi::SQLITE_OK);
        let config = Config {
            cases: 3_000,
            ..dqlitepy_random::properties()
        };
        proptest!(config, |(a in value(), b in value(), c in value())| {
            let calls = ["trim({a}, {b})", "ltrim({a}, {b})", "rtrim({a}, {b})", "instr({a}, {b})", "unhex({a}, {b})",
                         "replace({a}, {b}, {c})"];
            for call in calls {
                let call = call.replace("{a}", &a).replace("{b}", &b).replace("{c}", &c);
                let result = |file: &SqliteFile| {
                    let mut cursor = file.query(&format!("SELECT typeof({call}) || hex({call})")).unwrap();
                    assert!(cursor.step().unwrap());
                    cursor.text(0).unwrap()
                };
                prop_assert_eq!(result(&ours), result(&theirs), "{}", call);
            }
        });
    }

    #[test]
    fn locks_of_this_process_are_recognised() {
        let me = std::process::id();
        assert!(is_ours(
            &format!("1: POSIX  ADVISORY  WRITE {me} 08:01:393228 0 EOF"),
            393_228
        ));
        assert!(is_ours(&format!("1: -> POSIX  ADVISORY  READ {me} 00:2a:7 5 9"), 7));
        assert!(!is_ours(
            &format!("1: POSIX  ADVISORY  WRITE {me} 08:01:393228 0 EOF"),
            393_229
        ));
        assert!(!is_ours(&format!("1: FLOCK  ADVISORY  WRITE {me} 08:01:7 0 EOF"), 7));
        assert!(!is_ours("1: POSIX  ADVISORY  WRITE 1 08:01:7 0 EOF", 7));
        assert!(!is_ours("", 0));
    }

    #[test]
    fn an_empty_database_of_any_size_is_intact() {
        use std::os::unix::fs::FileExt;

        use crate::pages::{EmptyDatabase, LOCK_PAGE, PAGE_SIZE, for_file};

        let path = std::env::temp_dir().join(format!("dqlitepy-empty-{}.db", std::process::id()));
        for filled in [
            1,
            2,
            1017,
            1018,
            LOCK_PAGE - 100,
            LOCK_PAGE - 1,
            LOCK_PAGE,
            LOCK_PAGE + 1,
        ] {
            // A sparse file: free pages are never read.
            let file = std::fs::File::create(&path).unwrap();
            let empty = EmptyDatabase::new(filled);
            let mut first = empty.first_page(1000);
            for_file(&mut first);
            for (number, page) in [(1, first)].into_iter().chain(empty.trunks()) {
                file.write_all_at(&page, u64::from(number - 1) * PAGE_SIZE as u64)
                    .unwrap();
            }
            let database = SqliteFile::open(&path, Access::Own).unwrap();
            let mut verdict = database.query("PRAGMA integrity_check").unwrap();
            assert!(verdict.step().unwrap());
            assert_eq!(verdict.text(0).unwrap(), "ok", "{filled} pages");
        }
        std::fs::remove_file(&path).unwrap();
    }
}
