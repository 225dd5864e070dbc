//! Reads database pages, and the nodes of the trees that index them, from memory, a cache or the disk. Verifies their checksums.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

use super::cache::Cache;
use super::damage::Damage;
use super::disk::Disk;
use super::fault::{Fault, Result, Wait};
use super::node::{self, Entry, Node, Place};
use super::slots::Slots;
use crate::frames::{Frame, Pool};
use crate::pages::{PAGE_SIZE, Page, new_page};

/// The options of a read: how long it may wait, and whether it uses the caches.
#[derive(Clone, Copy)]
pub(crate) struct Access {
    pub(super) wait: Wait,
    /// Whether the read uses and fills the caches. False when a whole database is read.
    pub(super) is_cached: bool,
}

impl Access {
    pub(crate) fn cached(wait: Wait) -> Self {
        Self { wait, is_cached: true }
    }

    pub(crate) fn once(wait: Wait) -> Self {
        Self { wait, is_cached: false }
    }
}

/// The file that holds the database pages, if the node stores its databases on disk.
pub(super) struct PageFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) slots: Slots,
    pages: Cache<Box<Page>>,
    nodes: Cache<Node>,
    /// The error of the first failed sync, if any.
    sync_failure: Mutex<Option<Fault>>,
}

impl PageFile {
    /// Wraps `disk` with empty caches. `cache` is the size in bytes of the page cache, and also of the tree node cache.
    pub(super) fn new(disk: Arc<dyn Disk>, cache: usize) -> Self {
        Self {
            disk,
            slots: Slots::default(),
            pages: Cache::new(cache / PAGE_SIZE),
            nodes: Cache::new(cache / (node::FANOUT * size_of::<Entry>())),
            sync_failure: Mutex::default(),
        }
    }

    /// Reads the block at `slot` without verifying it. Returns false after an I/O error.
    fn read(&self, slot: u32, into: &mut Page, wait: Wait) -> Result<bool> {
        match self.disk.read(slot, into, wait != Wait::No) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(Fault::WouldBlock),
            read => Ok(read.is_ok()),
        }
    }

    pub(super) fn keep_node(&self, slot: u32, check: u32, sum: u64, node: &Node) {
        let key = (slot, sum ^ u64::from(check));
        self.nodes.put(key, |_| Some(Arc::clone(node)));
    }

    /// Syncs the file. After one failure it always fails, because a second sync would report success for data that is lost.
    pub(super) fn sync(&self) -> Result<()> {
        let mut failure = self.sync_failure.lock();
        if failure.is_none() {
            *failure = self.disk.sync().err().map(|error| Fault::Sync(error.to_string()));
        }
        failure.clone().map_or(Ok(()), Err)
    }
}

/// The storage for all database pages and page tree nodes. It consists of a memory pool and, if the databases are stored on disk,
/// a file.
#[derive(Default)]
pub(super) struct Blocks {
    pub(super) pool: Arc<Pool>,
    /// The file that holds the database pages. None if the databases are kept in memory.
    pub(super) file: Option<PageFile>,
    pub(super) damage: Damage,
    /// The approximate number of pages in `pool` that belong to transactions which have not been applied yet.
    pub(super) uncommitted: Arc<AtomicUsize>,
}

impl Blocks {
    pub(super) fn frame(&self, page: &Page) -> Result<Frame> {
        self.pool.copy(page).ok_or(Fault::NoMemory)
    }

    /// Returns the children of `entry`, an inner node of a page tree. If that node is damaged, records the damage and fails.
    pub(super) fn children(&self, entry: &Entry, access: Access) -> Result<Node> {
        self.children_if_intact(entry, access)?.ok_or_else(|| {
            self.damage.note_lost_node();
            Fault::DamagedNode
        })
    }

    /// Returns the children of a page tree node, or None if the node is damaged. Unlike `children`, does not record the damage.
    pub(super) fn children_if_intact(&self, entry: &Entry, access: Access) -> Result<Option<Node>> {
        let (slot, check, file) = match (&entry.place, &self.file) {
            (Place::Node(node), _) => return Ok(Some(Arc::clone(node))),
            (Place::Hole, _) => return Ok(Some(Node::default())),
            (Place::Stored { slot, check }, Some(file)) => (*slot, *check, file),
            _ => return Ok(None),
        };
        let key = (slot, entry.sum ^ u64::from(check));
        if let Some(node) = access.is_cached.then(|| file.nodes.get(key, Arc::clone)).flatten() {
            return Ok(Some(node));
        }
        let mut block = [0; PAGE_SIZE];
        let is_read = file.read(slot, &mut block, access.wait)?;
        let Some(node) = is_read.then(|| node::decode(&block, check, entry.sum)).flatten() else {
            return Ok(None);
        };
        if access.is_cached {
            file.keep_node(slot, check, entry.sum, &node);
        }
        Ok(Some(node))
    }

    /// Copies page `number` into `into`. The checksum is verified on the copy, so that corruption during copying is detected too.
    pub(super) fn read(&self, entry: &Entry, number: u32, into: &mut Page, access: Access) -> Result<()> {
        if self.read_original(entry, number, into, access)? {
            return Ok(());
        }
        let id = (number, entry.sum);
        if let Some(copy) = self.damage.copy_of(id, access.wait) {
            *into = *copy;
            if node::hash(number, into) == entry.sum {
                return Ok(());
            }
            self.damage.drop_copy(id);
        }
        into.fill(0);
        // A thread that may wait gets the repaired page.
        match access.wait {
            Wait::No if self.damage.has_peers.load(Relaxed) => Err(Fault::WouldBlock),
            _ => Err(Fault::DamagedPage(number)),
        }
    }

    /// Like `read`, but returns false for a damaged page, and neither reports it nor uses a repaired copy.
    pub(super) fn read_original(&self, entry: &Entry, number: u32, into: &mut Page, access: Access) -> Result<bool> {
        let is_right = |page: &Page| node::hash(number, page) == entry.sum;
        let (slot, file) = match (&entry.place, &self.file) {
            (Place::Page(frame), _) => {
                *into = **frame;
                return Ok(is_right(into));
            }
            (Place::Stored { slot, .. }, Some(file)) => (*slot, file),
            _ => {
                into.fill(0);
                return Ok(entry.sum == 0);
            }
        };
        let key = (slot, entry.sum);
        if access.is_cached && file.pages.get(key, |page| *into = **page).is_some() && is_right(into) {
            return Ok(true);
        }
        let is_intact = file.read(slot, into, access.wait)? && is_right(into);
        if is_intact && access.is_cached {
            file.pages.put(key, |evicted| {
                let mut copy = evicted.or_else(new_page)?;
                *copy = *into;
                Some(copy)
            });
        }
        Ok(is_intact)
    }
}
