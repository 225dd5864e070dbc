//! Exposes the `sessions` module to the C glue code.
//!
//! vendor/glue/rust_functions.h declares the functions as hidden, so the library does not export them. The glue holds the event
//! loop's lock during each call and passes only pointers that are valid for the call. `node` is NULL if the C engine runs without
//! a Rust node, as in benches/engine.rs.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::slice;

use dqlitepy_common::sql::content;
use socket2::SockRef;

use super::boundary::caught;
use super::visit::millis;
use super::{Callbacks, sys, write_text};
use crate::monitoring::{
    self, Cause, Facts, LONGEST_STATEMENT, LONGEST_SUMMED, Meaning, Monitor, Texts, Times, Verdict,
};

type Node<'a> = Option<&'a Callbacks>;

// vendor/glue/sqlite_additions.h documents them.
unsafe extern "C" {
    fn glue_sqlite_schema_has_name(stmt: *mut c_void, name: *const c_char) -> bool;
    fn glue_sqlite_took_for_string(stmt: *mut c_void, word: *const c_char, size: u32) -> bool;
}

/// A longer word in double quotes is not looked up in the schema, so that a buffer on the stack suffices.
const LONGEST_NAME: usize = 127;

type Message = [c_char; sys::GLUE_ERRMSG_SIZE as usize];

/// The buffer size for one encoded session (GLUE_SESSION_SIZE in C). It suffices even if every byte of the session's strings is
/// invalid UTF-8 and expands to a 3-byte replacement character.
const SESSION_SIZE: usize = 8192;

/// A client session. Each pointer is NULL or a C string, and `fd` is open or -1.
#[repr(C)]
struct View {
    facts: Facts,
    fd: c_int,
    announcement: *const c_char,
    /// NULL if no database is open.
    database: *const c_char,
    /// NULL if no statement runs.
    sql: *const c_char,
    /// The end of the statement, or NULL for the end of the text.
    tail: *const c_char,
}

impl View {
    fn texts(&self) -> Texts {
        let text = |start: *const c_char| {
            // SAFETY: see the type.
            (!start.is_null()).then(|| unsafe { CStr::from_ptr(start) }.to_string_lossy().into_owned())
        };
        // SAFETY: see the type.
        let socket = (self.fd >= 0).then(|| unsafe { BorrowedFd::borrow_raw(self.fd) });
        let address = socket.and_then(|socket| SockRef::from(&socket).peer_addr().ok());
        let peer = match (&address, address.as_ref().and_then(|address| address.as_socket())) {
            _ if self.facts.is_in_process => "in-process".to_owned(),
            (_, Some(tcp)) => SocketAddr::new(tcp.ip().to_canonical(), tcp.port()).to_string(),
            (Some(_), None) => "local".to_owned(),
            (None, None) => "unknown".to_owned(),
        };
        let announcement = text(self.announcement).unwrap_or_default();
        Texts {
            peer,
            process: monitoring::client_process(socket.and_then(peer_process), &announcement),
            database: text(self.database),
            sql: (!self.sql.is_null()).then(|| self.statement()),
        }
    }

    /// Returns the session's SQL statement, cut to `LONGEST_STATEMENT` bytes because it could be gigabytes long.
    fn statement(&self) -> String {
        let own = self.tail.addr().checked_sub(self.sql.addr()).unwrap_or(usize::MAX);
        // SAFETY: `sql` is a string, and strnlen counts only its bytes.
        let bytes = unsafe { slice::from_raw_parts(self.sql.cast(), libc::strnlen(self.sql, LONGEST_STATEMENT + 1)) };
        let length = bytes.len().min(own);
        let shown = String::from_utf8_lossy(&bytes[..length.min(LONGEST_STATEMENT)]);
        format!("{shown}{}", if length > LONGEST_STATEMENT { "..." } else { "" })
    }
}

/// Returns the pid of a Unix socket's peer. Returns None for TCP, and for a peer outside this process's pid namespace.
fn peer_process(socket: BorrowedFd<'_>) -> Option<u32> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let (fd, mut size) = (socket.as_raw_fd(), size_of_val(&peer) as libc::socklen_t);
    // SAFETY: `peer` is writable for `size` bytes. A failed call leaves it unchanged.
    unsafe {
        libc::getsockopt(
            fd,
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            (&raw mut peer).cast(),
            &raw mut size,
        )
    };
    u32::try_from(peer.pid).ok().filter(|id| *id != 0)
}

const CAUSE_CANCELLED: c_uint = 1;
const CAUSE_ENDED: c_uint = 2;

/// Converts a value of C's `enum glue_cause` to a `Cause`.
fn cause_of(number: c_uint) -> Cause {
    match number {
        CAUSE_CANCELLED => Cause::Cancelled,
        CAUSE_ENDED => Cause::Ended,
        _ => Cause::Idle,
    }
}

/// Calls `body` with the node's activity monitor. Returns the default value if `node` is NULL or `body` panics.
#[inline(always)]
fn with<T: Default>(node: Node, body: impl FnOnce(&Monitor) -> T) -> T {
    node.and_then(|node| caught(|| body(&node.monitor))).unwrap_or_default()
}

/// Returns the interval at which sessions are to be checked.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_tick_ms(node: Node, limits_idleness: &mut bool) -> c_uint {
    let limits = with(node, Monitor::limits);
    *limits_idleness = limits.idle_transaction.is_some();
    millis(Monitor::tick(limits))
}

#[unsafe(no_mangle)]
extern "C" fn glue_monitor_serial_of(node: Node, id: u64) -> u64 {
    with(node, |monitor| monitor.serial_of(id))
}

/// Counts a statement that has ended. True: it is to be logged as slow.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_count_statement(node: Node, times: &Times, writes: bool) -> bool {
    with(node, |monitor| monitor.count_statement(times, writes))
}

/// Returns a function that tells what a word in double quotes means in `stmt`.
///
/// # Safety
/// `stmt` is a statement that outlasts the function, and that no other thread uses.
pub(super) unsafe fn meanings(stmt: *mut c_void) -> impl Fn(&[u8]) -> Meaning {
    move |token: &[u8]| {
        let (word, mut name) = (&token[1..token.len() - 1], [0_u8; LONGEST_NAME + 1]);
        name.iter_mut()
            .zip(content(token).take(LONGEST_NAME))
            .for_each(|(place, byte)| *place = byte);
        // SAFETY: the caller's promise; the word has that many bytes, and the name's last byte is 0.
        unsafe {
            if glue_sqlite_took_for_string(stmt, word.as_ptr().cast(), word.len() as u32) {
                Meaning::String
            } else if word.len() <= LONGEST_NAME && glue_sqlite_schema_has_name(stmt, name.as_ptr().cast()) {
                Meaning::InSchema
            } else {
                Meaning::Unknown
            }
        }
    }
}

/// Returns the key of a statement's line in the totals. `sql` is the text of `stmt`, which no other thread uses.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_monitor_line_of_statement(node: Node, stmt: *mut c_void, sql: *const c_char) -> u64 {
    // SAFETY: the glue passes a C string, and strnlen counts only its bytes.
    let start = unsafe { slice::from_raw_parts(sql.cast(), libc::strnlen(sql, LONGEST_SUMMED + 1)) };
    // SAFETY: the glue passes a statement.
    let look_up = unsafe { meanings(stmt) };
    with(node, |monitor| monitor.line_of_statement(start, &look_up))
}

/// Returns the key of the line in the totals for the process of an extension's session.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_line_of_process(node: Node, view: &View) -> u64 {
    with(node, |monitor| monitor.line_of_process(&view.texts()))
}

#[unsafe(no_mangle)]
extern "C" fn glue_monitor_has_line(node: Node, key: u64) -> bool {
    with(node, |monitor| monitor.has_line(key))
}

/// Adds a statement that has ended to the line `times->line`. `locked` says whether the statement's transaction has had the write
/// lock.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_sum_up(node: Node, times: &mut Times, calls: u64, rows: u64, locked: bool) {
    with(node, |monitor| monitor.sum_up(times, calls, rows, locked));
}

/// Adds the time for which the write lock was held until `now`. Returns true if the transaction is to be logged as slow.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_release(node: Node, times: &Times, now: u64) -> bool {
    with(node, |monitor| monitor.release(times, now))
}

#[unsafe(no_mangle)]
extern "C" fn glue_monitor_log_holder(node: Node, view: &View, released: u64) {
    with(node, |monitor| monitor.log_holder(&view.facts, view.texts(), released));
}

/// Writes the entries of the answer STATEMENTS if `size` suffices, and returns the size that they need.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_monitor_encode_totals(node: Node, room: *mut u8, size: usize) -> usize {
    with(node, |monitor| {
        let mut entries = Vec::new();
        monitor.totals().iter().for_each(|line| line.encode(&mut entries));
        if !entries.is_empty() && entries.len() <= size {
            // SAFETY: the glue passes room for `size` bytes.
            unsafe { room.copy_from_nonoverlapping(entries.as_ptr(), entries.len()) };
        }
        entries.len()
    })
}

/// Adds the entries of a REPORT to the totals. False: they are malformed.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_monitor_add_report(node: Node, entries: *const u8, size: usize) -> bool {
    with(node, |monitor| {
        // SAFETY: the glue passes `size` bytes of its request.
        monitor.add_report(unsafe { slice::from_raw_parts(entries, size) })
    })
}

/// Notes a statement that has succeeded inside a transaction. True: it has to fail, so that its client gives the write lock up.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_monitor_note_success(times: &mut Times, writes: bool, sql: *const c_char) -> bool {
    let text = || {
        if sql.is_null() {
            c""
        } else {
            // SAFETY: the glue passes NULL or a C string.
            unsafe { CStr::from_ptr(sql) }
        }
    };
    caught(|| times.note_success(writes, || text().to_bytes())).unwrap_or(false)
}

#[unsafe(no_mangle)]
extern "C" fn glue_monitor_count_sync(node: Node, took_ns: u64) {
    with(node, |monitor| monitor.count_sync(took_ns));
}

#[unsafe(no_mangle)]
extern "C" fn glue_monitor_log_slow(node: Node, view: &View) {
    with(node, |monitor| monitor.log_slow(&view.facts, view.texts()));
}

#[unsafe(no_mangle)]
extern "C" fn glue_monitor_log_stop(node: Node, view: &View, cause: c_uint) {
    with(node, |monitor| {
        monitor.log_stop(&view.facts, view.texts(), cause_of(cause));
    });
}

/// Decides whether the glue ends a session's idle transaction, keeps checking the session, or stops checking it.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_check(node: Node, view: &View, times: &mut Times) -> Verdict {
    with(node, |monitor| monitor.check(&view.facts, times, || view.texts()))
}

/// Writes a session's entry in the answer to SESSIONS, and returns its size; 0: error.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_monitor_encode(node: Node, view: &View, room: *mut u8) -> usize {
    with(node, |monitor| {
        let mut entry = Vec::new();
        monitor.describe(&view.facts, view.texts()).encode(&mut entry);
        let size = if entry.len() <= SESSION_SIZE { entry.len() } else { 0 };
        // SAFETY: the glue passes room for SESSION_SIZE bytes.
        unsafe { room.copy_from_nonoverlapping(entry.as_ptr(), size) };
        size
    })
}

/// Writes the error message for a lock that `holder` has.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_explain_lock(node: Node, holder: &View, message: &mut Message) {
    let text = with(node, |monitor| monitor.explain_lock(&holder.facts, holder.texts()));
    write_text(&text, message);
}

/// Writes the error message for a stopped statement or session.
#[unsafe(no_mangle)]
extern "C" fn glue_monitor_explain_stop(node: Node, cause: c_uint, idle_lock_ms: u32, message: &mut Message) {
    let text = with(node, |monitor| monitor.explain_stop(cause_of(cause), idle_lock_ms));
    write_text(&text, message);
}
