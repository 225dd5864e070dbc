//! Gives the page store a simulated disk. Raft's snapshots hold only the pages' stamps, so
//! the checkpoints of file mode are independent of them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use dqlitepy_bridge::store::{Storage, transactions};
use dqlitepy_core::pages::{PAGE_SIZE, Page};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::model::{HISTORIES, Version, page_of, size_in, stamp_of};
use crate::store::{Disk, FileMode, Store, Wait};
use crate::world::{below, chance, reach, violation};

/// A page file that ends with its process. No snapshot refers to it, so slots are reused as early as possible.
#[derive(Default)]
struct PageFile(Mutex<Vec<Page>>);

impl Disk for PageFile {
    fn read(&self, slot: u32, into: &mut Page, may_block: bool) -> io::Result<()> {
        if !may_block && chance(300) {
            reach(c"DISK_NEEDED");
            return Err(ErrorKind::WouldBlock.into());
        }
        *into = self.0.lock()[slot as usize];
        Ok(())
    }

    fn write(&self, slot: u32, blocks: &[u8]) -> io::Result<()> {
        let (mut file, blocks) = (self.0.lock(), blocks.as_chunks().0);
        let (start, end) = (slot as usize, slot as usize + blocks.len());
        if file.len() < end {
            file.resize(end, [0; PAGE_SIZE]);
        }
        file[start..end].copy_from_slice(blocks);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn discard(&self, slot: u32, count: u32) {
        self.0.lock()[slot as usize..][..count as usize].fill([0; PAGE_SIZE]);
    }

    fn slots(&self) -> io::Result<u32> {
        Ok(self.0.lock().len() as u32)
    }

    fn snapshots(&self) -> io::Result<Vec<u64>> {
        Ok(Vec::new())
    }

    fn scratch(&self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(Self::default()))
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Checkpoint {
    None,
    Begun,
    Written,
}

/// The state and the id of the present checkpoint, by the address of its `Storage`.
static CHECKPOINTS: Mutex<BTreeMap<usize, (Checkpoint, u64)>> = Mutex::new(BTreeMap::new());

fn checkpoint_of(storage: &Storage) -> MappedMutexGuard<'static, (Checkpoint, u64)> {
    let address = std::ptr::from_ref(storage).addr();
    MutexGuard::map(CHECKPOINTS.lock(), |all| all.get_mut(&address).unwrap())
}

fn expect<T>(result: crate::store::Result<T>) -> T {
    result.unwrap_or_else(|fault| violation(format!("the store has failed: {fault}")))
}

// ---- the functions of pages.h ----

#[unsafe(no_mangle)]
extern "C" fn new_store(is_in_files: bool) -> *const Storage {
    let store = expect(Store::new(is_in_files.then(|| FileMode {
        disk: Arc::new(PageFile::default()),
        cache: below(12) as usize * PAGE_SIZE,
        most_unsaved: (2 + below(40) as usize) * PAGE_SIZE,
    })));
    // A member whose mode is unknown keeps transactions whole. The simulated log has no entries for parts.
    store.set_members(&[u64::MAX]);
    let storage = Arc::into_raw(Storage::bare(store));
    CHECKPOINTS.lock().insert(storage.addr(), (Checkpoint::None, 0));
    storage
}

#[unsafe(no_mangle)]
extern "C" fn begin_checkpoint(storage: &Storage) -> bool {
    let (store, (state, _)) = (&storage.store, &mut *checkpoint_of(storage));
    let is_due = store.is_in_files() && (store.wants_snapshot(false) || chance(200));
    let begins = *state == Checkpoint::None && is_due && store.begin_snapshot();
    if begins {
        *state = Checkpoint::Begun;
    }
    begins
}

#[unsafe(no_mangle)]
extern "C" fn continue_checkpoint(storage: &Storage) -> bool {
    let (store, (state, id)) = (&storage.store, &mut *checkpoint_of(storage));
    match state {
        Checkpoint::None => {}
        Checkpoint::Begun => {
            (*state, *id) = (Checkpoint::Written, *id + 1);
            expect(store.write_snapshot(*id));
        }
        Checkpoint::Written => {
            *state = Checkpoint::None;
            store.end_snapshot();
            store.release_space();
            reach(c"CHECKPOINT_TAKEN");
        }
    }
    *state != Checkpoint::None
}

#[unsafe(no_mangle)]
extern "C" fn condition_holds(file: &mut transactions::File, id: u64, stamp: u64, node: u32, now_ms: u64) -> bool {
    let now = std::time::Duration::from_millis(now_ms);
    super::instances::evaluate(&file.storage.store.leases, &mut file.connection, id, stamp, node, now)
}

fn name_of(history: usize) -> String {
    format!("pages{history}")
}

#[unsafe(no_mangle)]
extern "C" fn restore_store(storage: &Storage, versions: &[Version; HISTORIES], index: u64, term: u64) {
    let mut snapshot = [1, HISTORIES as u64].map(u64::to_le_bytes).concat();
    for (history, stamps) in versions.iter().enumerate() {
        let size = size_in(stamps[1]);
        snapshot.extend(format!("{}\0\0", name_of(history)).bytes());
        snapshot.extend([u64::from(size) * PAGE_SIZE as u64, 0].map(u64::to_le_bytes).concat());
        (1..=size).for_each(|number| snapshot.extend_from_slice(&page_of(number, stamps[number as usize])));
    }
    // Raft handles one snapshot at a time.
    while continue_checkpoint(storage) {}
    let (store, (_, id)) = (&storage.store, &mut *checkpoint_of(storage));
    *id += 1;
    expect(store.install(expect(store.receive(&mut &snapshot[..], index)), *id));
    store.restore(index, term);
}

#[unsafe(no_mangle)]
extern "C" fn read_stamps(storage: &Storage, history: u32, stamps: &mut Version) {
    const HEAD: usize = 3 * 8;
    let Some(dump) = storage.store.dump(name_of(history as usize).as_bytes()) else {
        violation("a database has vanished".to_owned());
    };
    let mut room = vec![0; dump.most];
    let size = expect(dump.write(&storage.store, &mut room, Wait::Disk));
    stamps.fill(0);
    for (stamp, page) in stamps[1..].iter_mut().zip(room[HEAD..size].as_chunks().0) {
        *stamp = stamp_of(page);
    }
}
