//! Runs a short SELECT on the embedded SQLite, over pages that the caller provides (docs/internals/adr/0025).
//!
//! A result equals the node's, byte for byte. Everything that could differ fails here, and no failure says why, because the node
//! repeats the statement.

use std::collections::HashMap;
use std::ffi::{c_char, c_int, c_void};
use std::ptr::{self, NonNull};
use std::slice;

use libsqlite3_sys as ffi;

use super::boundary::{caught, or_default};
pub(crate) use super::reader_vfs::{Limit, Pages};
use super::{reader_vfs as vfs, sessions, sqlite, sqlite_heap, statements, sys};
use crate::memory::{self, StatementMemory};
use crate::monitoring::Masked;
use crate::pages::{Field, PAGE_SIZE};
use crate::statements::admission::{Candidate, LONGEST_PATTERN};
use crate::statements::authorizer::Verdict;
use crate::statements::hash;
use crate::statements::restriction::Restriction;

/// The size of SQLite's own page cache in each reader, in KiB.
const CACHE_KIB: usize = 256;
/// The memory of a reader's compiled statements, in bytes. All are dropped when they exceed it.
const KEPT_BYTES: usize = 512 << 10;
const STEPS_BETWEEN_LOOKS: c_int = 100;

type Statement = *mut ffi::sqlite3_stmt;

/// A read-only connection with its schema and its compiled statements. The caller replaces it when the schema changes.
pub(crate) struct Reader {
    raw: NonNull<ffi::sqlite3>,
    kept: HashMap<Box<str>, (Statement, Masked)>,
    kept_bytes: usize,
    /// The memory of the connection and its schema.
    opened_bytes: usize,
    /// The pages from which SQLite has parsed the schema and its statistics, including the first.
    schema_pages: Vec<u32>,
}

// SAFETY: SQLite is built for threads, and each use of the connection or its statements needs `&mut self`.
unsafe impl Send for Reader {}

#[derive(Clone, Copy)]
pub(crate) struct Query<'a> {
    pub(crate) sql: &'a str,
    /// An encoded QUERY, with the values.
    pub(crate) request: &'a [u8],
    pub(crate) describes: bool,
    pub(crate) limit: Limit,
    /// False for a call with a strict time limit, because SQLite cannot be stopped in time while it compiles.
    pub(crate) may_compile: bool,
}

pub(crate) struct Answer {
    /// The body of a ROWS message, without its end marker.
    pub(crate) body: Vec<u8>,
    pub(crate) rows: u64,
    pub(crate) statement: Masked,
    /// After `Reader::query_traced`, the numbers of all pages on which the result depends, in any order and with repetitions.
    pub(crate) pages: Vec<u32>,
}

/// Records which pages SQLite reads.
struct Traced<'a> {
    pages: &'a mut dyn Pages,
    numbers: Vec<u32>,
}

impl Pages for Traced<'_> {
    fn size(&self) -> u64 {
        self.pages.size()
    }

    fn read(&mut self, position: u64, into: &mut [u8]) -> bool {
        self.numbers.push((position / PAGE_SIZE as u64 + 1) as u32);
        let has_read = self.pages.read(position, into);
        // Falsify the change counter. Each transaction compares it with that of the cached page 1, and a difference makes SQLite
        // drop its cache. Reads from that cache would be missing from the trace.
        if let (true, [counter, ..]) = (position == Field::ChangeCounter as u64, into) {
            *counter ^= 0x80;
        }
        has_read
    }
}

/// Identifies the code that decides a statement's result. The C library provides the mathematical functions.
pub(crate) fn build_id() -> u64 {
    // SAFETY: it returns a constant.
    let sqlite = unsafe { ffi::sqlite3_libversion_number() }.unsigned_abs() << 1 | u32::from(cfg!(target_env = "musl"));
    u64::from(hash::exact(env!("CARGO_PKG_VERSION").as_bytes())) << 32 | u64::from(sqlite)
}

impl Reader {
    /// Opens the database, and reads its schema and its statistics.
    pub(crate) fn open(pages: &mut dyn Pages, limit: Limit) -> Option<Self> {
        let (mut reader, numbers) = (None, Vec::new());
        let mut traced = Traced { pages, numbers };
        let ready = run(&mut traced, limit, || {
            let flags = ffi::SQLITE_OPEN_READONLY | ffi::SQLITE_OPEN_NOMUTEX | ffi::SQLITE_OPEN_EXRESCODE;
            let mut raw = ptr::null_mut();
            // SAFETY: the names are static, and `raw` is a place for the connection.
            let code = unsafe { ffi::sqlite3_open_v2(c"main".as_ptr(), &raw mut raw, flags, vfs::NAME.as_ptr()) };
            let opened = reader.insert(Self {
                raw: NonNull::new(raw)?,
                kept: HashMap::new(),
                kept_bytes: 0,
                opened_bytes: 0,
                schema_pages: Vec::new(),
            });
            (code == ffi::SQLITE_OK && opened.configure()).then_some(())
        });
        let (((), taken), mut reader) = ready.zip(reader)?;
        // A schema consists of small blocks, to which the allocators add a half.
        reader.opened_bytes = (taken + taken / 2) as usize;
        traced.numbers.sort_unstable();
        traced.numbers.dedup();
        reader.schema_pages = traced.numbers;
        Some(reader)
    }

    /// Returns the memory that the reader keeps between calls, with a full page cache.
    pub(crate) fn bytes(&self) -> usize {
        self.opened_bytes + self.kept_bytes + (CACHE_KIB << 10)
    }

    fn configure(&mut self) -> bool {
        let conn = self.raw.as_ptr();
        let load = format!("PRAGMA cache_size = -{CACHE_KIB}; SELECT 1 FROM sqlite_schema WHERE 0\0");
        // SAFETY: the connection is open, the text ends with a NUL, and the callbacks need no data.
        unsafe {
            ffi::sqlite3_progress_handler(conn, STEPS_BETWEEN_LOOKS, Some(vfs::must_stop), ptr::null_mut());
            ffi::sqlite3_limit(conn, ffi::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, LONGEST_PATTERN);
            // Virtual tables describe their connection, or may ignore a failed read. SQLite adds json_each again on demand.
            ffi::sqlite3_drop_modules(conn, ptr::null_mut()) == ffi::SQLITE_OK
                && statements::replace_functions(conn) == ffi::SQLITE_OK
                && ffi::sqlite3_exec(conn, load.as_ptr().cast(), None, ptr::null_mut(), ptr::null_mut())
                    == ffi::SQLITE_OK
                && ffi::sqlite3_set_authorizer(conn, Some(authorize), ptr::null_mut()) == ffi::SQLITE_OK
        }
    }

    /// Returns None unless all rows fit into one message.
    pub(crate) fn query(&mut self, pages: &mut dyn Pages, query: Query<'_>) -> Option<Answer> {
        let Query { sql, request, .. } = query;
        run(pages, query.limit, || {
            let kept = self.kept.get(sql).cloned();
            let (stmt, statement) = kept.or_else(|| query.may_compile.then(|| self.compile(sql))?)?;
            // SAFETY: the statement belongs to this connection. The values stay until their bindings are cleared.
            let (body, rows) = unsafe {
                let is_bound = sys::glue_worker_bind(stmt.cast(), request.as_ptr(), request.len());
                let rows = is_bound.then(|| self.step(stmt, query));
                ffi::sqlite3_reset(stmt);
                ffi::sqlite3_clear_bindings(stmt);
                rows??
            };
            Some(Answer {
                body,
                rows,
                statement,
                pages: Vec::new(),
            })
        })
        .map(|(answer, _)| answer)
    }

    /// Like `query`, and fills `Answer::pages`. SQLite reads each page anew for that.
    pub(crate) fn query_traced(&mut self, pages: &mut dyn Pages, query: Query<'_>) -> Option<Answer> {
        let mut numbers = Vec::with_capacity(self.schema_pages.len() + 16);
        numbers.extend(&self.schema_pages);
        let mut traced = Traced { pages, numbers };
        let answer = self.query(&mut traced, query)?;
        Some(Answer {
            pages: traced.numbers,
            ..answer
        })
    }

    #[cold]
    fn compile(&mut self, sql: &str) -> Option<(Statement, Masked)> {
        if self.kept_bytes > KEPT_BYTES {
            self.finalize_all();
        }
        let (size, mut stmt, mut tail) = (c_int::try_from(sql.len()).ok()?, ptr::null_mut(), ptr::null());
        // SAFETY: the connection is open, and the text has `size` bytes. SQLite writes NULL or a new statement.
        let kept = unsafe {
            ffi::sqlite3_prepare_v2(
                self.raw.as_ptr(),
                sql.as_ptr().cast(),
                size,
                &raw mut stmt,
                &raw mut tail,
            );
            if stmt.is_null() || tail.cast() != sql.as_bytes().as_ptr_range().end {
                ffi::sqlite3_finalize(stmt);
                return None;
            }
            let used = ffi::sqlite3_stmt_status(stmt, ffi::SQLITE_STMTSTATUS_MEMUSED, 0);
            self.kept_bytes += used.unsigned_abs() as usize + 2 * sql.len();
            (stmt, Masked::new(sql.as_bytes(), &sessions::meanings(stmt.cast())))
        };
        self.kept.insert(sql.into(), kept.clone());
        Some(kept)
    }

    /// Applies the limits of a node's attempts, under which no single instruction takes long.
    ///
    /// # Safety
    /// `stmt` is a statement of this connection.
    unsafe fn step(&mut self, stmt: Statement, query: Query<'_>) -> Option<(Vec<u8>, u64)> {
        let (conn, mut size, mut rows) = (self.raw.as_ptr(), 0, 0);
        // SAFETY: the caller's promise. The glue returns NULL, or a block of malloc with `size` bytes.
        unsafe {
            let limits = statements::limits_of(stmt, false, |facts| {
                (query.may_compile || !facts.is_expired).then(|| facts.limits(Candidate::Rows, false, true))?
            })?;
            let usual = ffi::sqlite3_limit(conn, ffi::SQLITE_LIMIT_LENGTH, limits.largest_value.cast_signed());
            let block = sys::glue_query_whole(stmt.cast(), query.describes, &raw mut size, &raw mut rows);
            ffi::sqlite3_limit(conn, ffi::SQLITE_LIMIT_LENGTH, usual);
            let (bytes, mut body) = (
                slice::from_raw_parts(NonNull::new(block)?.as_ptr().cast(), size),
                Vec::new(),
            );
            let is_copied = memory::reserve(&mut body, size + 8, "rows").map(|()| body.extend_from_slice(bytes));
            libc::free(block);
            is_copied.ok().map(|()| (body, rows))
        }
    }

    fn finalize_all(&mut self) {
        self.kept_bytes = 0;
        for (_, (stmt, _)) in self.kept.drain() {
            // SAFETY: the map has owned the statement.
            unsafe { ffi::sqlite3_finalize(stmt) };
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // SQLite frees expressions recursively. Without a stack for that, the memory is lost.
        beside_host(&mut || {
            self.finalize_all();
            // SAFETY: the connection is open, and has no statements left.
            unsafe { ffi::sqlite3_close(self.raw.as_ptr()) };
        });
    }
}

/// Runs `work` while SQLite reads `pages`. SQLite may continue after a failed read or allocation, so either voids the result.
/// Also returns the bytes that SQLite has allocated and not freed.
fn run<T>(pages: &mut dyn Pages, limit: Limit, mut work: impl FnMut() -> Option<T>) -> Option<(T, u64)> {
    // A node's extension may use a session within a statement, whose memory limit must stay.
    sqlite::make_ready().ok().filter(|()| !sqlite_heap::is_limited())?;
    let mut result = None;
    sqlite_heap::begin_statement(StatementMemory::new(0, 0, 0));
    let has_read_all = vfs::with(pages, limit, || beside_host(&mut || result = work()));
    let memory = sqlite_heap::end_statement().filter(|it| has_read_all && !it.was_refused())?;
    Some((result?, memory.taken()))
}

/// Calls `work` with the stack and the floating-point settings of a node's threads, unless no such stack is free.
fn beside_host(mut work: &mut dyn FnMut()) {
    unsafe extern "C" fn call(work: *mut c_void) {
        // SAFETY: the pointer is the one below.
        or_default(|| unsafe { (*work.cast::<&mut dyn FnMut()>())() });
    }
    // SAFETY: `work` outlives the call, and calls no code of the host.
    unsafe { sys::glue_worker_run(Some(call), (&raw mut work).cast()) };
}

/// Allows only what every session may do, on any of its connections.
unsafe extern "C" fn authorize(
    _: *mut c_void,
    action: c_int,
    third: *const c_char,
    fourth: *const c_char,
    _: *const c_char,
    _: *const c_char,
) -> c_int {
    // SAFETY: these are the arguments of SQLite's authorizer.
    match caught(|| unsafe { statements::glue_judge_action(Restriction::ReadOnly, action, third, fourth) }) {
        Some(Verdict::Allowed) if action != ffi::SQLITE_PRAGMA => ffi::SQLITE_OK,
        _ => ffi::SQLITE_DENY,
    }
}
