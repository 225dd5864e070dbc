//! Reads and writes the files `in-doubt` and `starts`. They tell a member whether it may have lost acknowledged log entries. A
//! member that may have lost entries is *in doubt*. It does not vote, because its vote could elect a leader that lacks those
//! entries.
//!
//! The file `in-doubt` is also called the *mark*. Its first line says what may be lost, and the second says why. An optional
//! third line gives the last log index before the loss. The file `starts` records the members' startups, and `consensus::starts`
//! defines its content. go-dqlite ignores both files.

use std::ffi::{CStr, OsStr, c_char};
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::catch_unwind;
use std::path::Path;
use std::slice;

use super::log_store::running::RunningLog;
use super::store::failures;
use crate::error::{Error, Result};
use crate::fork;
use crate::log;

/// A file name prefix. If the end of the log is unreadable at startup, the node saves that part in a file with this prefix, and
/// then truncates the log.
pub(crate) const UNREADABLE: &str = "unreadable-";

pub(crate) const MARK: &str = "in-doubt";
const STARTS: &str = "starts";

const LOST_LOG: &str = "may have lost: entries\n";
const LOST_TERM: &str = "may have lost: entries, term and vote\n";
const KNOWN_END: &str = "\nhad entries up to: ";

/// The parsed `in-doubt` file, which records that this member may have lost acknowledged log entries.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) reason: String,
    /// True if raft's stored term and vote may have been lost as well as log entries.
    pub(crate) lost_term: bool,
    /// The index of the last log entry that the member is known to have stored before it lost data, or 0 if unknown.
    pub(crate) known_end: u64,
}

/// Reads the `in-doubt` file, which records that this member may have lost acknowledged log entries. Returns None if the file
/// does not exist. If it is damaged or unreadable, assumes the worst: that Raft's term and vote were lost too (`lost_term`).
pub(crate) fn read(dir: &Path) -> Option<Mark> {
    let bytes = match fs::read(dir.join(MARK)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        other => other.unwrap_or_default(),
    };
    let text = String::from_utf8_lossy(&bytes);
    let (reason, lost_term) = match (text.strip_prefix(LOST_LOG), text.strip_prefix(LOST_TERM)) {
        (Some(reason), _) => (reason, false),
        (_, Some(reason)) => (reason, true),
        _ => ("the file in-doubt is damaged", true),
    };
    let (reason, known_end) = reason.rsplit_once(KNOWN_END).unwrap_or((reason, ""));
    Some(Mark {
        known_end: known_end.trim_end().parse().unwrap_or(0),
        reason: reason.trim_end().replace(char::is_control, " "),
        lost_term,
    })
}

/// Durably writes the `in-doubt` file, which records a possible loss of log entries. Call this before deleting the entries.
/// `lost_term` means that Raft's term and vote may be lost too. If the file already exists, its original reason is kept, and
/// `lost_term` never changes from true to false.
pub(crate) fn mark(dir: &Path, reason: &str, lost_term: bool) -> Result<()> {
    mark_with_end(dir, reason, lost_term, 0)
}

/// Like `mark`, writes the `in-doubt` file to record a possible loss of log entries. Also records `known_end`, which is the index
/// of the last log entry that the member is known to have stored.
pub(crate) fn mark_with_end(dir: &Path, reason: &str, lost_term: bool, known_end: u64) -> Result<()> {
    replace(dir, MARK, text_of_mark(dir, reason, lost_term, known_end).as_bytes())
        .map_err(|error| Error::internal(format!("writing {}: {error}", dir.join(MARK).display())))
}

/// Returns what `mark_with_end` writes.
pub(crate) fn text_of_mark(dir: &Path, reason: &str, lost_term: bool, known_end: u64) -> String {
    let earlier = read(dir);
    let end = match earlier.as_ref().map_or(0, |mark| mark.known_end).max(known_end) {
        0 => String::new(),
        end => format!("{KNOWN_END}{end}"),
    };
    let lost_term = lost_term || earlier.as_ref().is_some_and(|mark| mark.lost_term);
    let reason = earlier.as_ref().map_or(reason, |mark| &mark.reason);
    format!("{}{reason}{end}\n", if lost_term { LOST_TERM } else { LOST_LOG })
}

/// Logs an error if log entries are permanently lost: the `in-doubt` file shows that the log once reached beyond `last_index`.
/// Call it when the member has recovered all that it can from its peers. Returns true after a loss.
fn report_loss(dir: &Path, last_index: u64) -> bool {
    let Some(mark) = read(dir).filter(|mark| mark.known_end > last_index) else {
        return false;
    };
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut aside: Vec<String> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
    aside.retain(|name| name.starts_with("corrupt-") || name.starts_with(UNREADABLE));
    aside.sort();
    log::error(format_args!(
        "{}: the log reached entry {} before it was damaged ({}), but no voter has more than {last_index} entries. The \
         writes in the others are lost, and may have been acknowledged: check the databases, and restore a backup if they lack \
         any. Files that were set aside: {}",
        dir.display(),
        mark.known_end,
        mark.reason,
        if aside.is_empty() {
            "none".to_owned()
        } else {
            aside.join(", ")
        }
    ));
    true
}

/// Replaces a file atomically and durably. The caller holds the directory's lock, so the temporary file needs no unique name.
fn replace(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    // The engine removes the drafts that `names::kind_of` knows at every start.
    let draft = dir.join(format!("tmp-{name}"));
    let write = || {
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&draft)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&draft, dir.join(name))?;
        File::open(dir)?.sync_all()
    };
    write().inspect_err(|error| {
        failures::report(dir, "writing", name, error);
        drop(fs::remove_file(&draft));
    })
}

/// Borrows a C string as a path.
///
/// # Safety
/// `dir` is NUL-terminated and outlives the result.
unsafe fn path_of<'a>(dir: *const c_char) -> &'a Path {
    // SAFETY: the caller's promise.
    Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(dir) }.to_bytes()))
}

/// Records a possible loss of log entries in the `in-doubt` file (see `mark`). On failure, logs the error and returns false.
/// Notes durably that this member may have lost acknowledged entries, and with `lost_term` also its term and vote. Call it before
/// anything is dropped. False: the mark could not be written, which is logged, and nothing may be dropped.
///
/// # Safety
/// Both strings are NUL-terminated.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_mark(dir: *const c_char, reason: *const c_char, lost_term: bool) -> bool {
    // SAFETY: the caller's promise.
    let (dir, reason) = unsafe { (path_of(dir), CStr::from_ptr(reason)) };
    let store = || mark(dir, &reason.to_string_lossy(), lost_term).map_err(|error| log::error(format_args!("{error}")));
    matches!(catch_unwind(store), Ok(Ok(())))
}

/// Reads the file `in-doubt`, which records that this member may have lost log entries. Copies the recorded cause to `reason`,
/// truncated to fit, and sets `lost_term` if the term and vote may be lost too. Returns false if the file does not exist.
/// False: there is no mark. A long reason is cut to `size`.
///
/// # Safety
/// `dir` is NUL-terminated, and `reason` has room for `size` bytes, at least one.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_read(dir: *const c_char, reason: *mut u8, size: usize, lost_term: &mut bool) -> bool {
    // SAFETY: the caller's promise.
    let (dir, room) = unsafe { (path_of(dir), slice::from_raw_parts_mut(reason, size)) };
    room.fill(0);
    *lost_term = true;
    let Ok(mark) = catch_unwind(|| read(dir)) else {
        return true;
    };
    let Some(mark) = mark else { return false };
    let fits = |length: &usize| mark.reason.is_char_boundary(*length);
    let length = (0..size).rfind(fits).unwrap_or(0);
    room[..length].copy_from_slice(&mark.reason.as_bytes()[..length]);
    *lost_term = mark.lost_term;
    true
}

/// Returns the last log index before the loss, or 0 if no mark records it.
///
/// # Safety
/// `dir` is NUL-terminated.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_known_end(dir: *const c_char) -> u64 {
    // SAFETY: the caller's promise.
    let dir = unsafe { path_of(dir) };
    catch_unwind(|| read(dir).map_or(0, |mark| mark.known_end)).unwrap_or(u64::MAX)
}

/// Logs an error if log entries after `last_index` are permanently lost. It detects this from the file `in-doubt`, which records
/// the last log index before a possible loss.
/// Returns true after a loss.
///
/// # Safety
/// `dir` is NUL-terminated.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_report_loss(dir: *const c_char, last_index: u64) -> bool {
    // SAFETY: the caller's promise.
    let dir = unsafe { path_of(dir) };
    catch_unwind(|| report_loss(dir, last_index)).unwrap_or(false)
}

/// Deletes the `in-doubt` file durably. Errors are only reported, because a leftover file is safe: it only delays the member's voting
/// after the next restart.
/// A mark that cannot be removed only makes the next start wait again.
///
/// # Safety
/// `dir` is NUL-terminated.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_unmark(dir: *const c_char) {
    // SAFETY: the caller's promise.
    let dir = unsafe { path_of(dir) };
    let _ = catch_unwind(|| {
        let removed =
            crate::raft_log::if_found(fs::remove_file(dir.join(MARK))).and_then(|_| File::open(dir)?.sync_all());
        removed.inspect_err(|error| failures::report(dir, "removing", MARK, error))
    });
}

/// Logs that the node may have lost acknowledged writes because of `reason`. If `reason` is NULL, logs that the node has recovered.
/// Logs the beginning of a doubt, or with NULL its end.
///
/// # Safety
/// `address` is NUL-terminated, and so is `reason` unless it is NULL.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_log(id: u64, address: *const c_char, reason: *const c_char) {
    // SAFETY: the caller's promise.
    let (address, reason) = unsafe {
        (
            CStr::from_ptr(address),
            (!reason.is_null()).then(|| CStr::from_ptr(reason)),
        )
    };
    let _ = catch_unwind(|| {
        let address = address.to_string_lossy();
        match reason.map(CStr::to_string_lossy) {
            Some(reason) => log::warn(format_args!(
                "node {id} at {address} is in doubt, because it may have lost acknowledged writes: {reason}. It does not vote \
                 until it has caught up with a leader or has heard all members that may have them. If one of those is lost for \
                 good, see `dqlitepy recover` (API: dqlitepy_node_recover)"
            )),
            None => log::info(format_args!("node {id} at {address} is no longer in doubt")),
        }
    });
}

/// Logs the members that a node in doubt waits for.
///
/// # Safety
/// `addresses` points to `count` NUL-terminated strings.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_log_peers(id: u64, addresses: *const *const c_char, count: usize) {
    let _ = catch_unwind(|| {
        // SAFETY: the caller's promise.
        let address = |at| unsafe { CStr::from_ptr(*addresses.add(at)) }.to_string_lossy();
        let all = (0..count).map(address).collect::<Vec<_>>().join(" and ");
        log::info(format_args!(
            "node {id} needs a leader, or answers from {all}, before it votes again"
        ));
    });
}

/// Reads the record of the members' tokens (the file `starts`) into `bytes`. Returns false if the file is missing, unreadable or
/// not exactly `size` bytes long.
///
/// # Safety
/// `dir` is NUL-terminated, and `bytes` has room for `size` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_starts_read(dir: *const c_char, bytes: *mut u8, size: usize) -> bool {
    // SAFETY: the caller's promise.
    let dir = unsafe { path_of(dir) };
    match catch_unwind(|| fs::read(dir.join(STARTS))) {
        Ok(Ok(content)) if content.len() == size => {
            // SAFETY: the caller's promise; the vector is another allocation.
            unsafe { bytes.copy_from_nonoverlapping(content.as_ptr(), size) };
            true
        }
        _ => false,
    }
}

/// Atomically and durably replaces the file `starts`, which records the members' tokens. Returns false on failure.
///
/// # Safety
/// `dir` is NUL-terminated, and `bytes` points to `size` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_starts_write(dir: *const c_char, bytes: *const u8, size: usize) -> bool {
    // SAFETY: the caller's promise.
    let (dir, bytes) = unsafe { (path_of(dir), slice::from_raw_parts(bytes, size)) };
    let write = || {
        let log = RunningLog::of(dir);
        let mut written = log.as_ref().map(|log| log.starts.lock());
        log.as_ref().map_or(Ok(()), |log| log.may_change())?;
        replace(dir, STARTS, bytes).map(|()| written.iter_mut().for_each(|it| **it = Some(bytes.to_vec())))
    };
    matches!(catch_unwind(write), Ok(Ok(())))
}

/// Writes the file `starts` again if it is lost, and then returns true. Without it, the member's next start would be in doubt.
pub(crate) fn restore_starts(dir: &Path, log: &RunningLog) -> io::Result<bool> {
    let written = log.starts.lock();
    let Some(bytes) = &*written else { return Ok(false) };
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{STARTS}: {error}"));
    if crate::raft_log::if_found(fs::read(dir.join(STARTS)))
        .map_err(named)?
        .as_ref()
        == Some(bytes)
    {
        return Ok(false);
    }
    log.may_change()?;
    replace(dir, STARTS, bytes).map(|()| true).map_err(named)
}

/// Differs between starts, also between those of copies of one directory.
#[unsafe(no_mangle)]
extern "C" fn glue_doubt_random() -> u64 {
    catch_unwind(fork::random).unwrap_or(0)
}
