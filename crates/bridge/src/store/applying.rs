//! Lets dqlite's C code apply log entries to the page store, and list its databases.

use std::ffi::{CString, c_char, c_void};
use std::ptr::NonNull;
use std::slice;
use std::sync::Arc;

use dqlitepy_core::store::{Answer, Committed, Fault, Limit, Result, Wait};

use super::Storage;
use super::outcome::{Outcome, Reason, reported};
use crate::boundary::{or_default, or_fail_node};
use crate::pages::PAGE_SIZE;

impl Limit for Storage {
    fn admit_growth(&self, index: u64, pages: u32) -> Result<()> {
        let admitted = self.budget.admit_entry(index, u64::from(pages) * PAGE_SIZE as u64);
        admitted.map_err(|refusal| Fault::Refused(refusal.to_string()))
    }

    fn history_allowance(&self) -> Option<u64> {
        self.budget.undo_allowance()
    }
}

/// A committed log entry to apply.
#[repr(C)]
struct Entry {
    index: u64,
    term: u64,
    bytes: *const u8,
    size: usize,
    /// The number of this node's pending transactions that the entry contains.
    own: u32,
    may_block: bool,
}

impl Entry {
    fn bytes(&self) -> &[u8] {
        // SAFETY: the glue passes so many bytes.
        unsafe { slice::from_raw_parts(self.bytes, self.size) }
    }
}

/// The changes that an applied log entry has made.
#[repr(C)]
struct Effect {
    /// False if the entry has to wait.
    is_applied: bool,
    has_deleted: bool,
    pages: u32,
}

// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_store_close(storage: Option<NonNull<Storage>>) {
    // SAFETY: the pointer comes from `glue_store_open`, and the glue closes it once.
    or_default(|| drop(storage.map(|storage| unsafe { Arc::from_raw(storage.as_ptr()) })));
}

/// After anything but GLUE_DONE with `is_applied` nothing has changed.
#[unsafe(no_mangle)]
extern "C" fn glue_store_apply(storage: &Storage, entry: &Entry, effect: &mut Effect, reason: Reason) -> Outcome {
    reported(reason, || {
        let committed = Committed {
            index: entry.index,
            bytes: entry.bytes(),
            own: entry.own as usize,
            wait: if entry.may_block { Wait::Disk } else { Wait::No },
        };
        let applied = storage.store.apply(&committed, entry.term, storage)?;
        if applied.is_some() {
            storage.heap.count_entry(entry.size, &storage.budget);
        }
        let done = applied.unwrap_or_default();
        // Only page 1 changes the size.
        if done.schema_version.is_some() || done.is_part {
            storage.count_data();
        }
        *effect = Effect {
            is_applied: applied.is_some(),
            has_deleted: done.has_deleted,
            pages: done.pages as u32,
        };
        Ok(())
    })
}

/// A job that loads what the entry needs, after GLUE_WOULD_BLOCK. NULL: there is nothing to load.
#[unsafe(no_mangle)]
extern "C" fn glue_store_load_for(storage: &Storage, entry: &Entry) -> Option<Box<Answer>> {
    or_default(|| storage.store.load_for(entry.bytes()).map(Box::new))
}

/// An entry of any kind was applied.
#[unsafe(no_mangle)]
extern "C" fn glue_store_advance(storage: &Storage, index: u64, term: u64) {
    or_fail_node(|| storage.store.advance(index, term));
}

#[unsafe(no_mangle)]
extern "C" fn glue_store_set_members(storage: &Storage, others: *const u64, count: usize) {
    // SAFETY: the glue passes `count` ids.
    let others = unsafe { slice::from_raw_parts(others, count) };
    or_fail_node(|| storage.store.set_members(others));
}

/// Counts the databases that exist or are open.
#[unsafe(no_mangle)]
extern "C" fn glue_store_count(storage: &Storage) -> u64 {
    or_fail_node(|| storage.store.count() as u64)
}

/// Visits the databases that exist or are open.
#[unsafe(no_mangle)]
extern "C" fn glue_store_list(
    storage: &Storage,
    visit: extern "C" fn(*mut c_void, *const c_char, u64),
    data: *mut c_void,
) {
    or_fail_node(|| {
        for database in storage.store.list() {
            let name = CString::new(&*database.name).unwrap_or_default();
            visit(data, name.as_ptr(), database.bytes);
        }
    });
}

#[unsafe(no_mangle)]
extern "C" fn glue_store_is_in_files(storage: &Storage) -> bool {
    or_default(|| storage.store.is_in_files())
}

/// The bytes of the pages that the next checkpoint has to write.
#[unsafe(no_mangle)]
extern "C" fn glue_store_unsaved(storage: &Storage) -> u64 {
    or_default(|| storage.store.unsaved().saturating_mul(crate::pages::PAGE_SIZE) as u64)
}

/// The bytes by which the databases could grow when the disk was last measured.
#[unsafe(no_mangle)]
extern "C" fn glue_store_spare_disk(storage: &Storage) -> u64 {
    or_default(|| storage.store.spare_blocks().saturating_mul(crate::pages::PAGE_SIZE) as u64)
}

/// The bytes of changed pages at which the store wants a checkpoint.
#[unsafe(no_mangle)]
extern "C" fn glue_store_unsaved_limit(storage: &Storage) -> u64 {
    or_default(|| storage.store.unsaved_limit().saturating_mul(crate::pages::PAGE_SIZE) as u64)
}

/// The bytes of replaced pages that only readers and snapshots keep in memory.
#[unsafe(no_mangle)]
extern "C" fn glue_store_surplus(storage: &Storage) -> u64 {
    or_default(|| storage.store.surplus())
}

/// Returns the memory of some free pages to the kernel. True: there may be more.
#[unsafe(no_mangle)]
extern "C" fn glue_store_trim(storage: &Storage) -> bool {
    or_default(|| storage.store.trim())
}

/// Gives up the pages below the damaged tree nodes that the entry needs. Returns false if the entry still cannot be applied.
#[unsafe(no_mangle)]
extern "C" fn glue_store_give_up_nodes(storage: &Storage, entry: &Entry) -> bool {
    or_fail_node(|| storage.store.give_up_nodes(entry.bytes(), false))
}

/// Returns false if the command of a log entry does not match its seal.
#[unsafe(no_mangle)]
extern "C" fn glue_store_is_intact(command: *const u8, size: usize) -> bool {
    // SAFETY: the glue passes so many bytes.
    or_fail_node(|| dqlitepy_core::store::is_intact(unsafe { slice::from_raw_parts(command, size) }))
}

/// Returns true if the disk has no room for the databases to grow. Only the simulator's nodes may lack a store.
#[unsafe(no_mangle)]
extern "C" fn glue_store_is_full(storage: Option<&Storage>) -> bool {
    or_default(|| storage.is_some_and(|storage| storage.store.is_full()))
}

/// Records whether this leader needs a voter with a full disk to commit.
#[unsafe(no_mangle)]
extern "C" fn glue_store_note_full_majority(storage: Option<&Storage>, is_full: bool) {
    or_default(|| {
        storage
            .iter()
            .for_each(|storage| storage.store.note_full_majority(is_full));
    });
}
