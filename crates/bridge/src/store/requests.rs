//! Defines functions for the C glue code. They answer requests for pages, and check the pages that a client commits.

use std::ffi::{CStr, c_char, c_int};
use std::ptr::{self, NonNull};
use std::slice;
use std::sync::atomic::Ordering::Relaxed;

use dqlitepy_core::store::{Answer, Fault, LARGEST_VERSION, Pin, ReadVersions, Wait};

use super::Storage;
use super::files::has_packed_log;
use super::outcome::{Outcome, Reason, reported, sqlite_code};
use super::transactions::File;
use crate::boundary::{caught, or_default, or_fail_node};
use crate::pages::{Commit, FENCED_OFF, LEASE_LOST, PAGE_SIZE, Page, Position, StoreFigures, Version};

/// The extent of a database's recorded changes. crates/core/src/store/history.rs explains the fields.
#[repr(C)]
struct RawRecord {
    lineage: u64,
    oldest: u64,
}

/// A version of a database. crates/core/src/pages explains the fields.
#[repr(C)]
struct RawVersion {
    lineage: u64,
    index: u64,
    term: u64,
}

/// The pages that a client has sent for one commit. crates/core/src/pages/commit.rs explains the fields.
#[repr(C)]
struct RawCommit {
    old_size: u32,
    size: u32,
    last: u32,
    count: u32,
}

/// A NUL-terminated string received from the C code.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(super) struct Text(pub(super) NonNull<c_char>);

impl Text {
    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: only the glue makes values of this type, and they last for one call.
        unsafe { CStr::from_ptr(self.0.as_ptr()) }.to_bytes()
    }
}

/// In pages. 0: the database neither exists nor is open.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_store_size(storage: &Storage, name: Text) -> u32 {
    or_fail_node(|| storage.store.size_of(name.bytes()).unwrap_or(0))
}

/// Whether an entry after this index has changed or deleted the database.
#[unsafe(no_mangle)]
extern "C" fn glue_store_has_changed(storage: &Storage, name: Text, index: u64) -> bool {
    or_default(|| storage.store.has_changed(name.bytes(), index))
}

/// False: the databases differ from the other members', and nobody may use them until they are repaired.
#[unsafe(no_mangle)]
extern "C" fn glue_store_is_sound(storage: &Storage) -> bool {
    or_default(|| storage.store.is_sound())
}

/// False: pages that a client has read at this log index may have come from a wrong copy.
#[unsafe(no_mangle)]
extern "C" fn glue_store_vouches_for(storage: &Storage, index: u64) -> bool {
    or_default(|| storage.store.vouches_for(index))
}

/// Starts to record the database's changes, and for any client but a worker also its earlier states. False: there is no such database.
#[unsafe(no_mangle)]
extern "C" fn glue_store_open_history(storage: &Storage, name: Text, is_worker: bool, record: &mut RawRecord) -> bool {
    or_default(|| {
        let opened = storage.store.open_history_for(name.bytes(), !is_worker);
        (record.lineage, record.oldest) = opened.unwrap_or_default();
        opened.is_some()
    })
}

/// The database's checksum at an applied log index; 0: unknown.
#[unsafe(no_mangle)]
extern "C" fn glue_store_version_checksum(storage: &Storage, name: Text, index: u64) -> u64 {
    or_default(|| storage.store.version_checksum(name.bytes(), index).unwrap_or(0))
}

/// Writes the answer to VERSION into GLUE_LARGEST_VERSION bytes, and returns its size; 0: error.
#[unsafe(no_mangle)]
extern "C" fn glue_store_describe(
    storage: &Storage,
    name: Text,
    since: u64,
    now: &RawVersion,
    room: &mut [u8; LARGEST_VERSION],
) -> usize {
    or_default(|| {
        let now = Position {
            lineage: now.lineage,
            index: now.index,
            term: now.term,
            ..Position::default()
        };
        storage.store.describe(name.bytes(), since, now, room).unwrap_or(0)
    })
}

/// Writes the end of the answer to CHANGES into GLUE_LARGEST_VERSION bytes, and returns its size. `since` is NULL if the client wants
/// no pages.
#[unsafe(no_mangle)]
extern "C" fn glue_store_list_changes(
    storage: &Storage,
    name: Text,
    since: Option<&RawVersion>,
    room: &mut [u8; LARGEST_VERSION],
) -> usize {
    or_default(|| {
        let since = since.map(|&RawVersion { lineage, index, .. }| Version { lineage, index });
        storage.store.list_changes(name.bytes(), since, room)
    })
}

/// Writes the answer to FOOTPRINT into GLUE_LARGEST_VERSION bytes, and returns its size.
#[unsafe(no_mangle)]
extern "C" fn glue_file_list_footprint(file: &mut File, is_complete: bool, room: &mut [u8; LARGEST_VERSION]) -> usize {
    or_default(|| file.connection.list_footprint(is_complete, room))
}

/// A static reason for refusing a FETCH of this version.
#[unsafe(no_mangle)]
extern "C" fn glue_store_why_forgotten(storage: &Storage, name: Text, version: &RawVersion) -> *const c_char {
    or_default(|| {
        storage
            .store
            .why_forgotten(name.bytes(), version.lineage, version.index)
    })
    .as_ptr()
}

/// NULL: there is no such database, or these pages were not kept.
#[unsafe(no_mangle)]
extern "C" fn glue_store_fetch(
    storage: &Storage,
    name: Text,
    index: u64,
    first: u32,
    count: u32,
) -> Option<Box<Answer>> {
    or_default(|| storage.store.fetch(name.bytes(), index, first, count).map(Box::new))
}

/// NULL: there is no such database.
#[unsafe(no_mangle)]
extern "C" fn glue_store_dump(storage: &Storage, name: Text) -> Option<Box<Answer>> {
    or_default(|| storage.store.dump(name.bytes()).map(Box::new))
}

/// The answer to STORE.
#[unsafe(no_mangle)]
extern "C" fn glue_store_report(storage: &Storage) -> Option<Box<Answer>> {
    or_default(|| {
        let figures = StoreFigures {
            has_packed_log: has_packed_log(&storage.dir),
            has_lost_entries: storage.has_lost_entries.load(Relaxed),
            ..storage.store.figures()
        };
        Some(Box::new(storage.store.report(figures, storage.budget.room())))
    })
}

/// Makes the answers to STORE say that log entries are lost for good.
#[unsafe(no_mangle)]
extern "C" fn glue_store_note_lost_entries(storage: &Storage) {
    or_default(|| storage.has_lost_entries.store(true, Relaxed));
}

/// Answers a REPLICA request, with which another member asks for this node's checksums or pages. `question` is the request's body,
/// and has `size` bytes.
/// The answer to REPLICA. NULL: the question is refused.
#[unsafe(no_mangle)]
extern "C" fn glue_store_answer(
    storage: &Storage,
    question: *const u8,
    size: usize,
    reason: Reason,
) -> Option<Box<Answer>> {
    let mut answer = None;
    reported(reason, || {
        // SAFETY: the glue passes so many bytes.
        let question = unsafe { slice::from_raw_parts(question, size) };
        answer = Some(Box::new(storage.store.answer(question)?));
        Ok(())
    });
    answer
}

/// The backup already has the version with this lineage and index. NULL: there is no such database.
#[unsafe(no_mangle)]
extern "C" fn glue_store_pin(storage: &Storage, name: Text, lineage: u64, index: u64) -> Option<Box<Pin>> {
    or_default(|| {
        storage
            .store
            .pin(name.bytes(), Version { lineage, index })
            .map(Box::new)
    })
}

/// The same as of the hold with the index `at`. NULL: there is no such hold. With 0, the result is a new hold.
#[unsafe(no_mangle)]
extern "C" fn glue_store_pin_at(storage: &Storage, name: Text, lineage: u64, index: u64, at: u64) -> Option<Box<Pin>> {
    or_default(|| match at {
        0 => Some(Box::new(storage.store.pin_all())),
        _ => storage
            .store
            .pin_at(name.bytes(), Version { lineage, index }, at)
            .map(Box::new),
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_pin_is_hold(pin: Option<&Pin>) -> bool {
    or_default(|| pin.is_some_and(Pin::is_hold))
}

/// The answer to SNAPSHOT if it `is_first`, otherwise that to PAGES.
#[unsafe(no_mangle)]
extern "C" fn glue_pin_answer(pin: &Pin, is_first: bool) -> Option<Box<Answer>> {
    or_default(|| Some(Box::new(if is_first { pin.describe() } else { pin.next_pages() })))
}

#[unsafe(no_mangle)]
extern "C" fn glue_pin_is_done(pin: &Pin) -> bool {
    or_default(|| pin.is_done())
}

#[unsafe(no_mangle)]
extern "C" fn glue_pin_free(pin: Option<Box<Pin>>) {
    or_default(|| drop(pin));
}

/// The bytes that the job writes at most.
#[unsafe(no_mangle)]
extern "C" fn glue_job_room(job: &Answer) -> usize {
    or_default(|| job.most)
}

/// Any thread. After GLUE_WOULD_BLOCK it runs again with `may_wait`.
#[unsafe(no_mangle)]
extern "C" fn glue_job_run(
    job: &Answer,
    storage: &Storage,
    may_wait: bool,
    room: NonNull<u8>,
    size: &mut usize,
    reason: Reason,
) -> Outcome {
    reported(reason, || {
        // SAFETY: the glue passes as much room as `glue_job_room` has returned.
        let room = unsafe { slice::from_raw_parts_mut(room.as_ptr(), job.most) };
        *size = job.write(&storage.store, room, if may_wait { Wait::Repair } else { Wait::No })?;
        Ok(())
    })
}

/// True: a job that may not wait fails even for the pages that the kernel has cached.
#[unsafe(no_mangle)]
extern "C" fn glue_store_has_hidden_cache(storage: &Storage) -> bool {
    or_default(|| storage.file.as_ref().is_some_and(|file| file.kernel_cache.is_hidden()))
}

/// Like `glue_job_run`, but waits only for the disk, and not for a repair. Returns the size of the answer, or 0 if the job has
/// failed.
#[unsafe(no_mangle)]
extern "C" fn glue_job_run_on_disk(job: &Answer, storage: &Storage, room: NonNull<u8>) -> usize {
    or_default(|| {
        // SAFETY: the glue passes as much room as `glue_job_room` has returned.
        let room = unsafe { slice::from_raw_parts_mut(room.as_ptr(), job.most) };
        job.write(&storage.store, room, Wait::Disk).unwrap_or(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_job_free(job: Option<Box<Answer>>) {
    or_default(|| drop(job));
}

/// Adds a page to a commit, or with NULL checks that the commit is whole. Returns a static reason for a refusal, or NULL.
#[unsafe(no_mangle)]
extern "C" fn glue_store_check_page(
    storage: &Storage,
    raw: &mut RawCommit,
    number: u64,
    page: Option<&Page>,
) -> *const c_char {
    let mut commit = Commit {
        old_size: raw.old_size,
        size: raw.size,
        last: raw.last,
        count: raw.count,
    };
    let checked = caught(|| match page {
        Some(page) => commit.add(number, &page[..PAGE_SIZE], || {
            storage.store.check_large_transactions().is_ok()
        }),
        None => commit.finish(),
    });
    (raw.size, raw.last, raw.count) = (commit.size, commit.last, commit.count);
    let refusal = checked.unwrap_or(Err(c"the check of the pages failed")).err();
    refusal.map_or(ptr::null(), CStr::as_ptr)
}

/// A client may get the write lock behind the pending transactions.
#[unsafe(no_mangle)]
extern "C" fn glue_file_offers_pending(file: &File) -> bool {
    or_default(|| file.connection.offers_pending())
}

/// Lists the pending pages that the holder of the write lock sees. NULL: one of their transactions has failed.
#[unsafe(no_mangle)]
extern "C" fn glue_file_pending(file: &File) -> Option<Box<Answer>> {
    or_default(|| file.connection.pending_pages().map(Box::new))
}

/// The job that turns the body of a commit with deltas into one with `count` whole pages. NULL: the request is too large.
#[unsafe(no_mangle)]
extern "C" fn glue_file_expand_deltas(
    file: &File,
    head: *const u8,
    head_size: usize,
    count: usize,
    deltas: *const u8,
    size: usize,
) -> Option<Box<Answer>> {
    // SAFETY: the glue passes two parts of the request with their sizes.
    let (head, deltas) = unsafe {
        (
            slice::from_raw_parts(head, head_size),
            slice::from_raw_parts(deltas, size),
        )
    };
    or_default(|| file.connection.expand_deltas(head, count, deltas).map(Box::new))
}

/// Records the two log indexes as of which the extension may read on this connection.
#[unsafe(no_mangle)]
extern "C" fn glue_file_note_read_versions(file: &File, one: u64, other: u64) {
    or_default(|| file.connection.note_read_versions([one, other]));
}

/// Keeps those versions beyond the end of the connection. NULL: it has recorded none.
#[unsafe(no_mangle)]
extern "C" fn glue_file_share_read_versions(file: &File) -> Option<Box<ReadVersions>> {
    or_default(|| file.connection.share_read_versions().map(Box::new))
}

#[unsafe(no_mangle)]
extern "C" fn glue_read_versions_free(versions: Option<Box<ReadVersions>>) {
    or_default(|| drop(versions));
}

/// The number of pages that the connection sees.
#[unsafe(no_mangle)]
extern "C" fn glue_file_size(file: &File) -> u32 {
    or_fail_node(|| file.connection.size())
}

/// Sets the fences of the file's commits. Returns false if the text is malformed.
#[unsafe(no_mangle)]
extern "C" fn glue_file_set_fences(file: &mut File, fences: Text) -> bool {
    or_default(|| str::from_utf8(fences.bytes()).is_ok_and(|text| file.connection.fences.set(text)))
}

/// Returns true if the file has a write transaction that its session's lease will not let commit.
#[unsafe(no_mangle)]
extern "C" fn glue_file_writes_without_lease(file: &mut File) -> bool {
    or_default(|| file.connection.has_write_lock() && file.connection.has_lost_lease() == Ok(true))
}

/// Remembers that a session was ended. Its connection may close before the client learns that, and the client must not replay.
#[unsafe(no_mangle)]
extern "C" fn glue_store_note_ended_writer(storage: &Storage, writer: u64) {
    const KEPT: usize = 1024;
    or_default(|| {
        let mut ended = storage.ended_writers.lock();
        ended.truncate(KEPT - 1);
        ended.push_front(writer);
    });
}

/// Tells the timers of leases that the node leads in `term`. `now` counts milliseconds from the machine's boot.
#[unsafe(no_mangle)]
extern "C" fn glue_store_note_leadership(storage: &Storage, term: u64, now: u64) {
    let now = std::time::Duration::from_millis(now);
    or_fail_node(|| storage.store.leases.note_leadership(term, now));
}

const LEASE_IS_LOST: &str = "the session's lease was released or has a new holder; the transaction was rolled back. Stop the job, \
                             or acquire the lease again";

/// Returns SQLITE_OK if the fences allow a commit now. Otherwise returns SQLite's code, and writes the reason.
#[unsafe(no_mangle)]
extern "C" fn glue_file_check_fences(file: &mut File, storage: &Storage, reason: Reason) -> c_int {
    or_fail_node(|| match file.connection.fences.violated(&storage.store) {
        Ok(None) => match file.connection.has_lost_lease() {
            Ok(false) => 0,
            Ok(true) => refuse(LEASE_LOST, Fault::Refused(LEASE_IS_LOST.to_owned()), reason),
            Err(fault) => refuse(sqlite_code(&fault), fault, reason),
        },
        Ok(Some(fence)) => refuse(FENCED_OFF, Fault::Refused(fence.refusal()), reason),
        Err(fault) => refuse(sqlite_code(&fault), fault, reason),
    })
}

/// Makes all checks of a commit whose pages are staged, and reserves its room. Returns as `glue_file_check_fences` does.
#[unsafe(no_mangle)]
extern "C" fn glue_file_prepare(file: &mut File, storage: &Storage, commit: &RawCommit, reason: Reason) -> c_int {
    or_fail_node(|| {
        let (pages, growth) = (commit.count as usize, commit.size.saturating_sub(commit.old_size));
        if let Err(fault) = file.admit(file.connection.staged_need(commit.size), growth) {
            return refuse(sqlite_code(&fault), fault, reason);
        }
        file.connection.reservation = Some(storage.store.reserve_commit(pages, growth));
        glue_file_check_fences(file, storage, reason)
    })
}

fn refuse(code: c_int, fault: Fault, reason: Reason) -> c_int {
    reported(reason, || Err(fault));
    code
}
