//! Answers the requests of clients that read pages: SNAPSHOT and PAGES for backups, VERSION and FETCH for the SQLite extension,
//! and DUMP (docs/internals/protocol.md, 5.5 and 5.8).

mod changes;

use std::ffi::CStr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use super::Store;
use super::blocks::{Access, Blocks};
use super::catalog::Catalog;
use super::fault::{Fault, Result, Wait};
use super::history::{Loss, MOST_LISTED, Record};
use super::holds::{Held, Hold};
use super::node::Entry;
use super::read_ahead::{SHORTEST_SCAN, WINDOW_PER_PAGE};
use super::tree::Tree;
use super::words::Room;
use crate::pages::{NEVER_KEPT, PAGE_SIZE, Position, StoreFigures, UNKNOWN, Version};
use crate::variation::tunable;

/// If at most this many pages have changed, a VERSION response includes their content as well as their numbers, so that the
/// client need not request them with FETCH.
const MOST_SENT: usize = 8;
/// Replaces `MOST_SENT` if only workers ask. They are on this host, and beside steady writers would fetch those pages one by one.
const MOST_SENT_TO_WORKERS: usize = 15;
const _: () = assert!(6 * 8 + MOST_SENT_TO_WORKERS * (8 + PAGE_SIZE) <= LARGEST_VERSION);

/// The maximum number of pages in a PAGES response, chosen so that it fits into a client's 1 MiB buffer.
pub(super) const PAGES_OF_ANSWER: usize = 240;

/// The maximum size in bytes of a VERSION response, which tells a client which pages of a database have changed.
pub const LARGEST_VERSION: usize = (6 + MOST_LISTED) * 8 + MOST_SENT * PAGE_SIZE;

type Write = dyn Fn(&Blocks, &mut Room<'_>, Wait) -> Result<()> + Send;

/// A response that is encoded later, because encoding it may need to read the disk. It owns the page trees that it reads, so any
/// thread can encode it. Encoding may be retried after it fails with `Fault::WouldBlock`.
pub struct Answer {
    /// The maximum size of the response in bytes.
    pub most: usize,
    write: Box<Write>,
}

impl Answer {
    pub(super) fn new(
        most: usize,
        write: impl Fn(&Blocks, &mut Room<'_>, Wait) -> Result<()> + Send + 'static,
    ) -> Self {
        let write = Box::new(write);
        Self { most, write }
    }

    /// Writes the response into `room`, which must have at least `self.most` bytes. Returns the number of bytes written.
    pub fn write(&self, store: &Store, room: &mut [u8], wait: Wait) -> Result<usize> {
        let mut out = Room::new(room);
        (self.write)(&store.blocks, &mut out, wait).map(|()| out.size)
    }
}

/// A read-only view of a database for one backup. Later writes do not change the view.
#[derive(Clone)]
pub struct Pin {
    tree: Tree,
    version: Version,
    /// The log index of the previous backup; only pages changed after it are sent. None for a full backup.
    since: Option<u64>,
    /// The backup's progress: the page number at which the next response starts, and the number of pages left to send.
    progress: Arc<Mutex<(u32, usize)>>,
    hold: Option<Arc<Hold>>,
}

impl Pin {
    fn new(held: Held, index: u64, since: Version) -> Self {
        Self {
            since: held.stamp_at(since),
            version: Version {
                lineage: held.lineage,
                index,
            },
            tree: held.tree,
            progress: Arc::new(Mutex::new((1, usize::MAX))),
            hold: None,
        }
    }

    /// Returns true if the pin keeps all databases.
    pub fn is_hold(&self) -> bool {
        self.hold.is_some()
    }

    pub fn is_done(&self) -> bool {
        self.progress.lock().1 == 0
    }

    fn walk(
        &self,
        from: (&Blocks, Wait),
        first: u32,
        visit: &mut dyn FnMut(u32, &Entry) -> Result<bool>,
    ) -> Result<()> {
        let is_wanted = |entry: &Entry| self.since.is_none_or(|since| entry.changed > since);
        self.tree
            .walk((from.0, Access::cached(from.1)), first, &is_wanted, visit)
    }

    /// Returns the response to a SNAPSHOT request, which starts a backup. It holds the `Version` of the state that is backed up,
    /// the database's size in pages, and the number of pages that will be sent.
    pub fn describe(&self) -> Answer {
        let pin = self.clone();
        Answer::new(4 * 8, move |blocks, out, wait| {
            let mut count = if pin.since.is_some() { 0 } else { pin.tree.size as usize };
            if pin.since.is_some() {
                pin.walk((blocks, wait), 1, &mut |_, _| {
                    count += 1;
                    Ok(true)
                })?;
            }
            *pin.progress.lock() = (1, count);
            let Version { lineage, index } = pin.version;
            out.words([lineage, index, pin.tree.size.into(), count as u64]);
            Ok(())
        })
    }

    /// Returns the response to a PAGES request, which asks for the next pages of this backup. The response holds a page count,
    /// the page numbers, and the pages' contents.
    pub fn next_pages(&self) -> Answer {
        let pin = self.clone();
        Answer::new(8 + PAGES_OF_ANSWER * (8 + PAGE_SIZE), move |blocks, out, wait| {
            let (first, left) = *pin.progress.lock();
            let mut pages = Vec::new();
            pin.walk((blocks, wait), first, &mut |number, entry| {
                pages.push((number, entry.clone()));
                Ok(pages.len() <= PAGES_OF_ANSWER)
            })?;
            // The pages below a repaired tree node count as changed, so the backup would end before its last pages.
            if pages.len() > left {
                return Err(Fault::DamagedNode);
            }
            pages.truncate(PAGES_OF_ANSWER);
            if wait != Wait::No {
                blocks.prefetch(pages.iter().filter_map(|(_, entry)| entry.slot()));
            }
            out.words([pages.len() as u64]);
            out.words(pages.iter().map(|(number, _)| u64::from(*number)));
            for (number, entry) in &pages {
                blocks.read(entry, *number, out.next(), Access::once(wait))?;
            }
            let next = pages.last().map_or(first, |(number, _)| number.saturating_add(1));
            *pin.progress.lock() = (next, left.saturating_sub(pages.len()));
            Ok(())
        })
    }
}

impl Catalog {
    pub(super) fn tree_of(&self, name: &[u8]) -> Option<Tree> {
        Some(self.databases.get(name)?.inner.lock().state.tree.clone())
    }

    /// See `History::trim`. The caller must not hold the lock of a database.
    pub(super) fn trim_history(&mut self, now: impl FnOnce() -> Instant) -> bool {
        self.history.trim(now, |name, indexes| {
            let database = self.databases.get(name);
            database.is_some_and(|it| it.inner.lock().may_be_read_at(indexes))
        })
    }
}

impl Store {
    /// Returns a stable view of a database's current state for a backup, or None if the database is unknown. `since` identifies
    /// the state that the previous backup read, so that unchanged pages can be skipped.
    pub fn pin(&self, name: &[u8], since: Version) -> Option<Pin> {
        let mut catalog = self.catalog.lock();
        catalog.folder_reads.note_separate();
        let held = Held::of(&mut catalog.databases.get(name)?.inner.lock());
        Some(Pin::new(held, catalog.applied.0, since))
    }

    /// Keeps the current state of all databases for `pin_at`, as long as the result lives.
    pub fn pin_all(&self) -> Pin {
        let mut catalog = self.catalog.lock();
        let databases = catalog.databases.iter();
        let hold = Arc::new(Hold {
            index: catalog.applied.0,
            databases: databases
                .map(|(name, it)| (Arc::clone(name), Held::of(&mut it.inner.lock())))
                .collect(),
        });
        catalog.holds.retain(|other| other.strong_count() > 0);
        catalog.holds.push(Arc::downgrade(&hold));
        Pin {
            hold: Some(hold),
            ..Pin::new(Held::unrelated(&self.blank), catalog.applied.0, Version::default())
        }
    }

    /// Like `pin`, but as of the index of a hold. Returns None if there is no such hold.
    pub fn pin_at(&self, name: &[u8], since: Version, index: u64) -> Option<Pin> {
        let holds = self.catalog.lock().holds.clone();
        let hold = holds
            .iter()
            .filter_map(Weak::upgrade)
            .find(|hold| hold.index == index)?;
        self.catalog.lock().folder_reads.note_held();
        let held = match hold.databases.get(name) {
            Some(held) if since.index <= index => held.clone(),
            held => Held::unrelated(held.map_or(&self.blank, |held| &held.tree)),
        };
        Some(Pin::new(held, index, since))
    }

    /// Returns the response to a STORE request. The response holds:
    ///
    /// * the store's statistics
    /// * the two sizes in `room`, in bytes: how much the databases may still grow, and the memory left under the cgroup limit
    /// * whether large transactions are allowed
    /// * the log index of the last change
    /// * the combined checksum of all databases, and the checksum of each one
    pub fn report(&self, figures: StoreFigures, room: [u64; 2]) -> Answer {
        let takes_large = self.check_large_transactions().is_ok();
        let catalog = self.catalog.lock();
        let ((changed, checksum), databases) = (catalog.newest_checksum(), catalog.summaries());
        let names: usize = databases.iter().map(|database| database.name.len() + 2 * 8).sum();
        Answer::new((StoreFigures::WORDS + 6) * 8 + names, move |_, out, _| {
            out.words(figures.words());
            out.words(room);
            out.words([takes_large.into(), changed, checksum, databases.len() as u64]);
            for database in &databases {
                out.text(&database.name);
                out.words([database.checksum]);
            }
            Ok(())
        })
    }

    /// Returns the response to a DUMP request: the database file and an empty WAL, each with its name and length. Returns None if
    /// the database is unknown.
    pub fn dump(&self, name: &[u8]) -> Option<Answer> {
        let (tree, name) = (self.catalog.lock().tree_of(name)?, name.to_vec());
        let bytes = tree.size as usize * PAGE_SIZE;
        Some(Answer::new(bytes + 2 * name.len() + 6 * 8, move |blocks, out, wait| {
            // Copying a large database would stall the event loop.
            if wait == Wait::No && tree.size as usize > PAGES_OF_ANSWER {
                return Err(Fault::WouldBlock);
            }
            if wait != Wait::No {
                tree.prefetch(blocks, 1..=tree.size);
            }
            out.words([2]);
            out.text(&name);
            out.words([bytes as u64]);
            (1..=tree.size).try_for_each(|number| tree.read(blocks, number, out.next(), Access::once(wait)))?;
            out.text(&[&name[..], b"-wal"].concat());
            out.words([0]);
            Ok(())
        }))
    }

    /// Starts keeping the database's history (its earlier states), unless the history is kept already. Returns (the history's id,
    /// the earliest log index at which the database can be read), or None if the database is unknown.
    pub fn open_history(&self, name: &[u8]) -> Option<(u64, u64)> {
        self.open_history_for(name, true)
    }

    /// Like `open_history`. Without `needs_versions`, the history may keep only the numbers of the changed pages.
    pub fn open_history_for(&self, name: &[u8], needs_versions: bool) -> Option<(u64, u64)> {
        let catalog = &mut *self.catalog.lock();
        if (catalog.history.get(name)).is_none_or(|record| needs_versions && !record.keeps_versions()) {
            let name = &catalog.databases.get(name)?.name;
            catalog.history.open(name, catalog.applied.0, needs_versions);
        }
        catalog.history.get(name).map(|record| (record.lineage, record.oldest))
    }

    /// Answers a VERSION request, which asks which pages have changed after the log index `since`. `since` is 0 if the client
    /// knows no earlier index. Never waits for the disk.
    ///
    /// Writes the response into the buffer `room`, which has `LARGEST_VERSION` bytes. The response holds the current log position
    /// `now` and lists the changed pages. Returns the response's size, or None if the store does not track this database's
    /// changes.
    pub fn describe(&self, name: &[u8], since: u64, now: Position, room: &mut [u8]) -> Option<usize> {
        let catalog = self.catalog.lock();
        let record: &Record = catalog.history.get(name)?;
        let changed = (since != 0).then(|| record.changed(since)).flatten();
        let count = changed.as_ref().map_or(UNKNOWN, |numbers| numbers.len() as u64);
        let numbers = changed.unwrap_or_default();
        let (head, rest) = room.split_at_mut(6 * 8);
        let mut out = Room::new(rest);
        out.words(numbers.iter().copied().map(u64::from));
        let (listed, mut sent) = (out.size, 0);
        let most = match record.keeps_versions() {
            true => MOST_SENT,
            false => MOST_SENT_TO_WORKERS,
        };
        if (1..=tunable(most)).contains(&numbers.len()) {
            let tree = catalog.tree_of(name)?;
            let mut read = |number| tree.read(&self.blocks, number, out.next(), Access::cached(Wait::No));
            sent = numbers.iter().take_while(|number| read(**number).is_ok()).count();
        }
        let words = [
            now.lineage,
            now.index,
            now.term,
            record.last_change(),
            count,
            sent as u64,
        ];
        Room::new(head).words(words);
        Some(head.len() + listed + sent * PAGE_SIZE)
    }

    /// Returns the database's checksum as of the applied log index `index`. Returns None if the history lacks that version.
    pub fn version_checksum(&self, name: &[u8], index: u64) -> Option<u64> {
        let catalog = self.catalog.lock();
        let record = catalog.history.get(name).filter(|it| it.oldest <= index)?;
        if index < record.last_change() {
            return record.earlier_checksum(index);
        }
        Some(catalog.databases.get(name)?.inner.lock().state.version_checksum())
    }

    /// Returns the reason for refusing a FETCH of the state that a client has received with this lineage and log index.
    pub fn why_forgotten(&self, name: &[u8], lineage: u64, index: u64) -> &'static CStr {
        let catalog = self.catalog.lock();
        let record = catalog.history.get(name).filter(|it| it.lineage == lineage);
        match record.and_then(|it| it.loss_of(index)) {
            Some(Loss::Memory) => c"its old pages no longer fit into the node's 64 MiB of memory for all readers",
            Some(Loss::MemoryLimit) => c"the node's memory limit leaves too little room for its old pages",
            Some(Loss::Disk) => c"its old pages no longer fit into the node's 256 MiB of disk for all readers",
            Some(Loss::Age) => c"it was unused for so long that the node has freed the space of its old pages",
            None if catalog.deletions.last_of(name) > index => c"the database was deleted",
            None => NEVER_KEPT,
        }
    }

    /// Returns the response to a FETCH request: `count` pages from page `first` on, as of log index `index`. The store must still
    /// hold the database's version at that index. Returns None if the database is unknown, or if those pages were not kept.
    pub fn fetch(&self, name: &[u8], index: u64, first: u32, count: u32) -> Option<Answer> {
        let mut catalog = self.catalog.lock();
        let record = catalog.history.get_mut(name);
        let record = record.filter(|it| !it.has_lost(index, first..first.saturating_add(count)))?;
        let earlier = record.read_at(index);
        let tree = earlier.or_else(|| catalog.tree_of(name))?;
        Some(Answer::new(
            8 + count as usize * (8 + PAGE_SIZE),
            move |blocks, out, wait| {
                if wait != Wait::No && count >= SHORTEST_SCAN {
                    tree.prefetch(blocks, first..first.saturating_add(count * WINDOW_PER_PAGE));
                }
                let mut numbers = (0..count).map(|offset| first + offset);
                out.words([count.into()]);
                out.words(numbers.clone().map(u64::from));
                numbers.try_for_each(|number| tree.read(blocks, number, out.next(), Access::cached(wait)))
            },
        ))
    }
}
