//! Applies `statements::complexity` to each compilation of the embedded SQLite, also to those within a running statement.
//! vendor/sqlite-amalgamation/compiler_hooks.h calls these functions.

use std::cell::RefCell;
use std::ffi::{c_char, c_int, c_void};
use std::ptr;

use libsqlite3_sys as ffi;

use super::boundary::or_default;
use super::sys;
use crate::statements::complexity::{Effort, MOST_NESTED, Refusal, Step};

/// `struct sqlite_watcher` of vendor/glue/sqlite_additions.h.
#[repr(C)]
struct Watcher {
    begin: extern "C" fn(*const c_char, c_int, *const c_void, c_int),
    allows: unsafe extern "C" fn(*mut ffi::sqlite3, u64, *const c_void, *const c_void, c_int) -> bool,
    end: extern "C" fn(&mut *const c_char) -> c_int,
    most_nested: c_int,
}

unsafe extern "C" {
    fn glue_sqlite_watch(watcher: &'static Watcher);
}

struct Compilation {
    /// The text that is being compiled; NULL after `end`. Steps can still follow `end` if an extension has used a second
    /// connection within a compilation.
    sql: *const c_char,
    longest_sql: usize,
    first_frame: usize,
    /// How many statements of the connection were unfinished at the beginning.
    active: c_int,
    effort: Effort,
    refusal: Option<Refusal>,
}

thread_local! {
    static LATEST: RefCell<Option<Compilation>> = const { RefCell::new(None) };
}

/// # Safety
/// No connection is open yet.
pub(super) unsafe fn install() {
    static WATCHER: Watcher = Watcher {
        begin,
        allows,
        end,
        most_nested: MOST_NESTED,
    };
    // SAFETY: without connections, no other thread reads the pointer.
    unsafe { glue_sqlite_watch(&WATCHER) };
}

/// `size` is negative if only a NUL ends the text.
extern "C" fn begin(sql: *const c_char, size: c_int, frame: *const c_void, active: c_int) {
    or_default(|| {
        LATEST.set(Some(Compilation {
            sql,
            longest_sql: usize::try_from(size).unwrap_or(c_int::MAX as usize),
            first_frame: frame.addr(),
            active,
            effort: Effort::NONE,
            refusal: None,
        }));
    });
}

/// Returns false if the compiler must stop. `program_frame` is where the innermost statement or trigger began to use the stack.
unsafe extern "C" fn allows(
    conn: *mut ffi::sqlite3,
    bytes: u64,
    frame: *const c_void,
    program_frame: *const c_void,
    active: c_int,
) -> bool {
    let judge = |it: &mut Compilation| {
        let stack = it.first_frame.saturating_sub(frame.addr());
        let step = Step {
            allocation: bytes,
            stack,
            // A sanitizer may keep local variables outside the stack.
            program_stack: program_frame.addr().wrapping_sub(frame.addr()).min(stack),
        };
        let text_length = || match it.sql.is_null() {
            true => 0,
            // SAFETY: SQLite is compiling this text.
            false => unsafe { libc::strnlen(it.sql, it.longest_sql) as u64 },
        };
        // A virtual table may be running its own statement, whose lack of memory would roll back the transaction.
        let can_restart = active == it.active;
        // SAFETY: this thread is using the connection.
        let must_stop = || can_restart && unsafe { sys::glue_long_compilation_must_stop(conn.cast()) };
        if it.refusal.is_none() {
            it.refusal = it.effort.judge(step, text_length, must_stop);
        }
        it.refusal
            .is_none_or(|refusal| refusal == Refusal::Stopped && !can_restart)
    };
    or_default(|| LATEST.with_borrow_mut(|latest| latest.as_mut().is_none_or(judge)))
}

/// Returns SQLITE_OK, or the code of the refusal. After a refusal, `message` receives a static text.
extern "C" fn end(message: &mut *const c_char) -> c_int {
    or_default(|| {
        let refusal = LATEST.with_borrow_mut(|latest| {
            let compilation = latest.as_mut()?;
            compilation.sql = ptr::null();
            compilation.refusal
        })?;
        *message = refusal.message().as_ptr();
        Some(match refusal {
            Refusal::TooDeep | Refusal::TooLarge => ffi::SQLITE_TOOBIG,
            Refusal::Stopped => ffi::SQLITE_INTERRUPT,
        })
    })
    .unwrap_or(ffi::SQLITE_OK)
}
