//! Holds the state of a database file that SQLite has open. Also lets dqlite's C code fetch, check and abort the transactions on
//! that file.

use std::ffi::{c_int, c_void};
use std::ptr::NonNull;
use std::slice;
use std::sync::{Arc, Weak};

use dqlitepy_core::store::{self, Answer, BaseState, Connection, Fault, Need, Result, Transaction, Wait};
use libsqlite3_sys as ffi;

use super::Storage;
use super::locks::WalIndex;
use super::outcome::{Outcome, Reason, reported, sqlite_code};
use crate::boundary::{caught, or_default, or_fail_node};
use crate::pages::{PAGE_SIZE, Page};

/// The number of pages between two memory checks of a growing transaction. A smaller transaction is checked only at its end.
const PAGES_PER_CHECK: usize = 64;

/// Reading this many pages costs a statement as much of its budget as a hundred instructions.
const READS_PER_LOOK: u8 = 8;

/// These values choose what a statement does when a page is not in memory (`enum glue_patience` in store_glue.h):
///
/// - `RESTARTS`: the statement is interrupted, and then restarts on a worker thread.
/// - `MAY_WAIT`: the statement waits for the disk, and for the page's repair if the page is damaged.
/// - `POLLS`: the statement retries the read without blocking.
/// - Any other value: the statement waits for the disk, and briefly for a repair.
const RESTARTS: c_int = 0;
const MAY_WAIT: c_int = 1;
const POLLS: c_int = 2;

unsafe extern "C" {
    /// Returns a value such as `RESTARTS` that says what the connection's statement does when a page is not in memory. Defined in
    /// vendor/glue/leader/disk_reads.c.
    fn glue_statement_must_wait(connection: *mut c_void, is_coming: bool) -> c_int;
    /// Charges the budget of the connection's statement. Returns true if that has to stop. Defined in interrupt.c.
    fn glue_budget_is_spent(connection: *mut c_void) -> bool;
}

/// A database file that one SQLite connection has open. C knows it as `struct glue_file` (store_glue.h).
pub struct File {
    pub connection: Connection,
    pub(super) index: WalIndex,
    pub storage: Arc<Storage>,
    /// The C code's object for this connection (`struct glue_connection`), or NULL while SQLite opens or closes the database.
    owner: *mut c_void,
    /// Whether the write transaction has compiled PRAGMA delete_database.
    pub(super) asks_for_deletion: bool,
    /// The cause of the last failure, which SQLite reports only as a code.
    fault: Option<Fault>,
    submitted: Weak<Transaction>,
    reads: u8,
    /// The last page that was not in memory.
    missed: u32,
}

impl File {
    pub(super) fn open(storage: Arc<Storage>, name: &[u8]) -> Self {
        Self {
            connection: Connection::open(&storage.store, name),
            index: WalIndex::default(),
            storage,
            owner: std::ptr::null_mut(),
            asks_for_deletion: false,
            fault: None,
            submitted: Weak::new(),
            reads: 0,
            missed: 1,
        }
    }

    /// Converts `result` to an SQLite result code, and saves the cause of a failure in `self.fault`.
    pub(super) fn code(&mut self, result: Result<()>) -> c_int {
        result.map_or_else(|fault| sqlite_code(self.fault.insert(fault)), |()| ffi::SQLITE_OK)
    }

    /// Stops single instructions that count or clear a table, or free a large row. A rollback reads page 1, and must not fail.
    fn exceeds_budget(&mut self, number: u32) -> bool {
        self.reads = (self.reads + 1) % READS_PER_LOOK;
        // SAFETY: the pointer is NULL, or the glue keeps it valid until it resets it.
        self.reads == 0 && number != 1 && unsafe { glue_budget_is_spent(self.owner) }
    }

    pub(super) fn read_frame(&mut self, at: usize, into: &mut Page) -> c_int {
        if self.exceeds_budget(self.connection.frame_number(at)) {
            return ffi::SQLITE_INTERRUPT;
        }
        let read = self.connection.read_frame(at, into);
        self.code(read)
    }

    pub(super) fn read_page(&mut self, number: u32, into: &mut Page) -> c_int {
        if self.exceeds_budget(number) {
            return ffi::SQLITE_INTERRUPT;
        }
        let mut wait = Wait::No;
        loop {
            let read = self.connection.read(number, into, wait);
            if wait != Wait::No || !matches!(read, Err(Fault::WouldBlock)) {
                return self.code(read);
            }
            self.missed = number;
            let file = self.storage.file.as_ref();
            let is_coming = file.is_none_or(|file| file.kernel_cache.fetches_missed_blocks());
            // SAFETY: the pointer is NULL, or the glue keeps it valid until it resets it.
            wait = match unsafe { glue_statement_must_wait(self.owner, is_coming) } {
                RESTARTS => return ffi::SQLITE_INTERRUPT,
                // The failed read has made the kernel fetch the page. The glue limits how long this goes on.
                POLLS => Wait::No,
                MAY_WAIT => Wait::Repair,
                _ => Wait::BriefRepair,
            };
        }
    }

    pub(super) fn write_frame(&mut self, at: usize, page: &Page) -> Result<()> {
        let admitted = self.admit_growing(
            self.connection.frames_written() + 1,
            self.connection.last_frame_number(),
        );
        admitted.inspect_err(|_| self.connection.cancel_frame())?;
        self.connection.write_frame_page(at, page)
    }

    /// Returns an error if the node has no room for a transaction that has grown to `pages` pages, the last of which is page
    /// `number`. It checks only once every `PAGES_PER_CHECK` pages.
    fn admit_growing(&self, pages: usize, number: u32) -> Result<()> {
        match pages.is_multiple_of(PAGES_PER_CHECK) {
            true => self.admit(
                self.connection.least_need(pages),
                number.saturating_sub(self.connection.applied_size()),
            ),
            false => Ok(()),
        }
    }

    /// Returns an error if the node has no room for a transaction that enlarges its database by `growth` pages.
    pub(super) fn admit(&self, need: Need, growth: u32) -> Result<()> {
        let (store, pages) = (&self.storage.store, need.pages);
        store.admit(self.connection.name(), need, growth)?;
        let growth = store.with_reservations(growth);
        if self.connection.spills(pages) {
            return Ok(());
        }
        let [written, growth] = [pages as u64, growth.into()].map(|pages| pages * PAGE_SIZE as u64);
        self.storage.budget.admit_write(written, growth).map_err(|refusal| {
            Fault::Refused(match store.check_large_transactions() {
                Err(why) if refusal.is_about_transaction() => format!("{refusal}. {why}"),
                _ => refusal.to_string(),
            })
        })
    }

    fn admit_submitted(&mut self, transaction: &Transaction) -> Result<()> {
        let reserved = self.connection.reservation.take().map(|it| it.pages);
        if let Some(refusal) = self.storage.write_refusal.get()
            && let reason = refusal.reason.lock()
            && !reason.is_empty()
            && self.connection.name() != refusal.exempt.as_bytes()
        {
            return Err(Fault::Refused(reason.clone()));
        }
        if transaction.has_spilled() {
            self.storage.store.check_large_transactions()?;
        }
        if reserved == Some(transaction.count()) {
            return Ok(());
        }
        // What the transactions before this one have added was admitted already.
        let growth = match transaction.sizes() {
            (before, after) if after > before => after.saturating_sub(self.connection.applied_size()),
            _ => 0,
        };
        self.admit(transaction.need(), growth)
    }
}

/// `owner` is passed to glue_statement_must_wait.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_file_set_owner(file: &mut File, owner: *mut c_void) {
    or_default(|| file.owner = owner);
}

/// Returns a job that loads the last page that the connection did not find in memory.
#[unsafe(no_mangle)]
extern "C" fn glue_file_load_missed(file: &File) -> Option<Box<Answer>> {
    or_default(|| Some(Box::new(file.connection.load(file.missed))))
}

/// Counts the pages that the open transaction has handed to the store.
#[unsafe(no_mangle)]
extern "C" fn glue_file_pages_written(file: &File) -> u32 {
    or_fail_node(|| (file.connection.frames_written() + file.connection.pages_staged()) as u32)
}

/// The open transaction keeps its pages in a temporary file, or is close to that.
#[unsafe(no_mangle)]
extern "C" fn glue_file_may_spill(file: &File) -> bool {
    or_fail_node(|| file.connection.spills(file.connection.frames_written() * 3 / 2))
}

/// The connection can read the first page without waiting for the disk.
#[unsafe(no_mangle)]
extern "C" fn glue_file_has_first_page(file: &File) -> bool {
    or_default(|| file.connection.has_first_page())
}

/// Transactions that begin while the database `is_hidden` see an empty one.
#[unsafe(no_mangle)]
extern "C" fn glue_file_hide(file: &mut File, is_hidden: bool) {
    or_fail_node(|| file.connection.hide(is_hidden));
}

/// Begins or ends a period whose commits become one transaction.
#[unsafe(no_mangle)]
extern "C" fn glue_file_join_commits(file: &mut File, begins: bool) {
    or_fail_node(|| file.index.join_commits(&mut file.connection, begins));
}

/// SQLite has committed changes in the present such period.
#[unsafe(no_mangle)]
extern "C" fn glue_file_has_joined_commits(file: &File) -> bool {
    or_fail_node(|| file.index.has_joined_commits)
}

/// The SQL function dqlitepy_lease_fence has set a fence.
#[unsafe(no_mangle)]
extern "C" fn glue_file_has_lease_fence(file: &File) -> bool {
    or_fail_node(|| !file.connection.lease.is_empty())
}

/// Lets the next transaction run on top of those that are not applied yet, or ends that. False: it has to wait for them.
#[unsafe(no_mangle)]
extern "C" fn glue_file_write_behind(file: &mut File, begins: bool) -> bool {
    or_fail_node(|| {
        file.connection.stop_writing_behind();
        begins && file.connection.write_behind()
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_file_watch_base(file: &mut File, watches: bool) {
    or_fail_node(|| file.connection.watch_base(watches));
}

#[unsafe(no_mangle)]
extern "C" fn glue_file_base_state(file: &File) -> BaseState {
    or_fail_node(|| file.connection.base_state())
}

/// Writes the four words that follow a RESULT inside a transaction. `applied` and `last` are indexes of raft's log.
///
/// # Safety
/// `words` has room for four words.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_file_fingerprint(file: &mut File, applied: u64, last: u64, words: *mut u64) {
    let found = or_fail_node(|| {
        let it = file.connection.fingerprint(applied, last);
        let lock = u64::from(it.has_lock) | u64::from(it.is_early) << 1;
        [it.checksum, it.index, it.changed, lock].map(u64::to_le)
    });
    // SAFETY: the caller's promise.
    unsafe { words.cast::<[u64; 4]>().write_unaligned(found) }
}

/// The connection has last read or committed the database's applied version.
#[unsafe(no_mangle)]
extern "C" fn glue_file_is_current(file: &File) -> bool {
    or_fail_node(|| file.connection.is_current())
}

/// The connection has committed changes that were not polled.
#[unsafe(no_mangle)]
extern "C" fn glue_file_has_committed(file: &File) -> bool {
    or_fail_node(|| file.connection.has_committed())
}

#[unsafe(no_mangle)]
extern "C" fn glue_file_has_large_commit(file: &File) -> bool {
    or_fail_node(|| file.connection.has_large_commit())
}

/// The page numbers and pages of a committed transaction. Mirrors dqlite's `struct vfsTransaction`.
#[repr(C)]
struct Polled {
    count: u32,
    numbers: *mut u64,
    pages: *mut *const Page,
}

/// Fills `polled` with the transaction's page numbers and page pointers. Returns false if memory is short. The arrays come from
/// SQLite's allocator, because dqlite's C code frees them.
fn list(transaction: &Transaction, polled: &mut Polled) -> bool {
    let count = transaction.resident_pages().count().max(1);
    // SAFETY: both lists get room for `count` items, and are filled within it.
    unsafe {
        let [numbers, pages] = [(); 2].map(|()| ffi::sqlite3_malloc64(count as u64 * 8));
        if numbers.is_null() || pages.is_null() {
            ffi::sqlite3_free(numbers);
            ffi::sqlite3_free(pages);
            return false;
        }
        (polled.numbers, polled.pages) = (numbers.cast(), pages.cast());
        for (at, (number, page)) in transaction.resident_pages().enumerate() {
            polled.numbers.add(at).write(number.into());
            polled.pages.add(at).write(page);
        }
    }
    polled.count = transaction.count() as u32;
    true
}

/// Makes those changes pending, and lists them. A large transaction's list may be incomplete. Returns SQLite's code.
#[unsafe(no_mangle)]
extern "C" fn glue_file_poll(file: &mut File, polled: &mut Polled) -> c_int {
    let submitted = caught(|| {
        let Some(transaction) = file.connection.submit()? else {
            return Ok(());
        };
        file.submitted = Arc::downgrade(&transaction);
        if list(&transaction, polled) {
            return Ok(());
        }
        file.connection.abort();
        Err(Fault::NoMemory)
    });
    submitted.map_or(ffi::SQLITE_INTERNAL, |submitted| file.code(submitted))
}

#[unsafe(no_mangle)]
extern "C" fn glue_file_abort(file: &mut File) {
    or_fail_node(|| file.connection.abort());
}

/// False: the polled transaction exceeds a limit.
#[unsafe(no_mangle)]
extern "C" fn glue_file_admits_polled(file: &mut File) -> bool {
    or_fail_node(|| {
        let admitted = file.submitted.upgrade().map_or(Ok(()), |it| file.admit_submitted(&it));
        file.code(admitted) == ffi::SQLITE_OK
    })
}

/// Returns SQLite's code of the file's last failure, or 0, and forgets it.
#[unsafe(no_mangle)]
extern "C" fn glue_file_take_fault(file: &mut File, reason: Reason) -> c_int {
    let code = file.fault.as_ref().map_or(ffi::SQLITE_OK, sqlite_code);
    reported(reason, || file.fault.take().map_or(Ok(()), Err));
    code
}

/// Adds a page to those that the connection, which has the write lock, commits in place of SQLite's. Returns SQLite's code.
#[unsafe(no_mangle)]
extern "C" fn glue_file_stage(file: &mut File, number: u32, page: &Page) -> c_int {
    let staged = caught(|| {
        file.admit_growing(file.connection.pages_staged() + 1, number)?;
        file.connection.stage(number, page)
    });
    staged.map_or(ffi::SQLITE_INTERNAL, |staged| file.code(staged))
}

#[unsafe(no_mangle)]
extern "C" fn glue_file_has_staged(file: &File) -> bool {
    or_fail_node(|| file.connection.pages_staged() > 0)
}

/// The staged pages become a transaction when the write lock is released. Without this call they are dropped then.
#[unsafe(no_mangle)]
extern "C" fn glue_file_seal(file: &mut File, size: u32, replaces: bool) {
    or_fail_node(|| file.connection.seal(size, replaces));
}

#[unsafe(no_mangle)]
extern "C" fn glue_file_unstage(file: &mut File) {
    or_fail_node(|| file.connection.unstage());
}

/// Seals the new log entry that holds the polled transaction and the `count - 1` after it. Fails if a page is damaged.
#[unsafe(no_mangle)]
extern "C" fn glue_file_seal_entry(
    file: &File,
    count: usize,
    entry: NonNull<u8>,
    size: usize,
    reason: Reason,
) -> Outcome {
    reported(reason, || {
        // SAFETY: the glue passes so many bytes, which nothing else uses yet.
        let entry = unsafe { slice::from_raw_parts_mut(entry.as_ptr(), size) };
        file.connection.seal_entry(count, entry)
    })
}

/// A large transaction that is written to the raft log as several entries. `next` counts the entries encoded so far.
struct Parts {
    transaction: Arc<Transaction>,
    database: Vec<u8>,
    next: usize,
}

/// NULL: the polled transaction goes into one entry.
#[unsafe(no_mangle)]
extern "C" fn glue_file_parts(file: &File) -> Option<Box<Parts>> {
    or_fail_node(|| {
        let transaction = file.submitted.upgrade().filter(|it| store::is_large(it.count()))?;
        (transaction.has_spilled() || file.connection.spills(transaction.count())).then(|| {
            let database = file.connection.name().to_vec();
            Box::new(Parts {
                transaction,
                database,
                next: 0,
            })
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_parts_room(parts: &Parts) -> usize {
    or_default(|| Transaction::part_size(&parts.database))
}

/// Writes the next entry. On a thread that may block.
#[unsafe(no_mangle)]
extern "C" fn glue_parts_next(parts: &mut Parts, room: NonNull<u8>, size: &mut usize, reason: Reason) -> Outcome {
    reported(reason, || {
        // SAFETY: the glue passes as much room as `glue_parts_room` has returned.
        let room = unsafe { slice::from_raw_parts_mut(room.as_ptr(), Transaction::part_size(&parts.database)) };
        *size = parts.transaction.encode_part(&parts.database, parts.next, room)?;
        parts.next += 1;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_parts_have_ended(parts: &Parts) -> bool {
    or_default(|| parts.next == parts.transaction.parts())
}

#[unsafe(no_mangle)]
extern "C" fn glue_parts_free(parts: Option<Box<Parts>>) {
    or_default(|| drop(parts));
}
