//! Stores values under handles that are never reused. tests/handles_loom.rs checks all thread interleavings.

use slab::Slab;

use super::sync::{AtomicU64, Mutex, Ordering};

/// The number of low bits of a handle that hold its index in the slab. The higher bits hold the serial number and the type tag.
/// The top bit is always 0, so a handle is also positive as a signed integer.
const PLACE_BITS: u32 = 22;
const SERIAL_BITS: u32 = 38;
pub(crate) const KIND_SHIFT: u32 = PLACE_BITS + SERIAL_BITS;

struct Entry<T> {
    handle: u64,
    value: T,
}

/// A slab of values behind a mutex. A look-up holds the lock only while it clones the value.
pub(crate) struct Table<T> {
    entries: Mutex<Slab<Entry<T>>>,
    serial: AtomicU64,
    first_serial: u64,
}

impl<T: Clone> Table<T> {
    pub(crate) fn new() -> Self {
        Self::starting_at(1)
    }

    /// Returns an empty table that continues this table's serial numbers, so that no handle is repeated. Takes no lock, so it is
    /// safe after a fork.
    pub(crate) fn successor(&self) -> Self {
        Self::starting_at(self.serial.load(Ordering::Relaxed))
    }

    pub(crate) fn is_from_predecessor(&self, handle: u64) -> bool {
        (1..self.first_serial).contains(&(handle >> PLACE_BITS & ((1 << SERIAL_BITS) - 1)))
    }

    fn starting_at(first_serial: u64) -> Self {
        Self {
            entries: Mutex::new(Slab::new()),
            serial: AtomicU64::new(first_serial),
            first_serial,
        }
    }

    /// Stores a value and returns its handle, which includes the type tag `kind`. Returns None if no handle is left.
    pub(crate) fn insert(&self, kind: u64, value: T) -> Option<u64> {
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        let mut entries = self.entries.lock();
        let place = entries.vacant_entry();
        let index = place.key() as u64;
        if index >> PLACE_BITS != 0 || serial >> SERIAL_BITS != 0 {
            return None;
        }
        let handle = kind << KIND_SHIFT | serial << PLACE_BITS | index;
        place.insert(Entry { handle, value });
        Some(handle)
    }

    /// Returns the number of bytes that the next insert may allocate: 0 unless the table must grow.
    pub(crate) fn growth(&self) -> usize {
        let entries = self.entries.lock();
        let grows = entries.len() == entries.capacity();
        if grows {
            entries.len() * 3 * size_of::<Entry<T>>()
        } else {
            0
        }
    }

    pub(crate) fn get(&self, handle: u64) -> Option<T> {
        let entries = self.entries.lock();
        let entry = entries.get(place(handle)).filter(|entry| entry.handle == handle)?;
        Some(entry.value.clone())
    }

    pub(crate) fn all(&self) -> Vec<T> {
        let entries = self.entries.lock();
        entries.iter().map(|(_, entry)| entry.value.clone()).collect()
    }

    /// Invalidates the handle and returns its value. If several threads remove the same handle, only one gets the value.
    pub(crate) fn remove(&self, handle: u64) -> Option<T> {
        let mut entries = self.entries.lock();
        entries.get(place(handle)).filter(|entry| entry.handle == handle)?;
        Some(entries.remove(place(handle)).value)
    }
}

fn place(handle: u64) -> usize {
    (handle & ((1 << PLACE_BITS) - 1)) as usize
}
