//! Reads database pages, and the nodes of the trees that index them, from memory, a cache or the disk. Verifies their checksums.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

use super::cache::Cache;
use super::damage::{Damage, NodeCopy};
use super::disk::Disk;
use super::fault::{Fault, Result, Wait};
use super::node::{self, Entry, Node, Place};
use super::slots::{Claim, Slots};
use crate::frames::{Frame, Pool};
use crate::pages::{PAGE_SIZE, Page, new_page};

/// The options of a read: how long it may wait, and whether it uses the caches.
#[derive(Clone, Copy)]
pub(crate) struct Access {
    pub(super) wait: Wait,
    /// Whether the read uses and fills the caches. False when a whole database is read.
    pub(super) is_cached: bool,
    /// Whether the read also bypasses the kernel's cache.
    is_direct: bool,
}

impl Access {
    pub(crate) fn cached(wait: Wait) -> Self {
        Self {
            wait,
            is_cached: true,
            is_direct: false,
        }
    }

    pub(crate) fn once(wait: Wait) -> Self {
        Self {
            wait,
            is_cached: false,
            is_direct: false,
        }
    }

    pub(super) fn direct() -> Self {
        Self {
            is_direct: true,
            ..Self::once(Wait::Disk)
        }
    }
}

/// The file that holds the database pages, if the node stores its databases on disk.
pub(super) struct PageFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) slots: Slots,
    pub(super) pages: Cache<Box<Page>>,
    pub(super) nodes: Cache<Node>,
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
    fn read(&self, slot: u32, into: &mut Page, access: Access) -> Result<bool> {
        let read = match access.is_direct {
            true => self.disk.read_direct(slot, into),
            false => self.disk.read(slot, into, access.wait != Wait::No),
        };
        match read {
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

    /// Returns the children of `entry`, an inner node of a page tree. Reports a damaged node, and fails unless it gets a copy.
    pub(super) fn children(&self, entry: &Entry, access: Access) -> Result<Node> {
        let intact = self.children_if_intact(entry, access)?;
        if let Some(node) = intact.or_else(|| self.damage.copy_of_node(entry.node_id())) {
            return Ok(node);
        }
        if access.wait == Wait::No {
            return Err(Fault::WouldBlock);
        }
        let is_new = !self.damage.nodes().iter().any(|(id, _)| *id == entry.node_id());
        if is_new && let Some(node) = self.rescue(entry) {
            self.keep_copy(entry, node, Vec::new());
        }
        self.damage
            .report_node(entry.node_id(), access.wait)
            .ok_or(Fault::DamagedNode)
    }

    /// Recovers a damaged node without other members: from a cache, from the device, or by correcting a flipped bit.
    fn rescue(&self, entry: &Entry) -> Option<Node> {
        let (Place::Stored { slot, check }, Some(file)) = (&entry.place, &self.file) else {
            return None;
        };
        let read = |access| self.children_if_intact(entry, access).ok().flatten();
        read(Access::cached(Wait::Disk)).or_else(|| {
            let mut block = [0; PAGE_SIZE];
            file.disk.read_direct(*slot, &mut block).ok()?;
            node::correct(&mut block, *check, entry.sum)
        })
    }

    /// Lets `node` stand in for the damaged node `entry` as long as a tree refers to that. `claims` cover the blocks below `node`
    /// that are new.
    pub(super) fn keep_copy(&self, entry: &Entry, node: Node, claims: Vec<Arc<Claim>>) {
        if let (Some(slot), Some(file)) = (entry.slot(), &self.file) {
            let holders = file.slots.holders(slot);
            self.damage.keep_node(
                entry.node_id(),
                NodeCopy {
                    node,
                    _claims: claims,
                    holders,
                },
            );
        }
    }

    /// Evicts the cached nodes in which a bit has flipped, which looks like damage of a child. The others stay, because the disk
    /// may be unreadable now.
    pub(super) fn verify_cached_nodes(&self) {
        if let Some(file) = &self.file {
            let check = |node: &Node| u64::from(node::encode(node, &mut [0; PAGE_SIZE]));
            file.nodes
                .retain(|(_, hash), node| hash == node::sum_of(node) ^ check(node));
        }
    }

    /// Returns the children of a page tree node, or None if the node is damaged. Unlike `children`, does not record the damage.
    pub(super) fn children_if_intact(&self, entry: &Entry, access: Access) -> Result<Option<Node>> {
        let (slot, check, file) = match (&entry.place, &self.file) {
            (Place::Node(node), _) => return Ok(Some(Arc::clone(node))),
            (Place::Hole, _) if entry.sum == 0 => return Ok(Some(Node::default())),
            (Place::Stored { slot, check }, Some(file)) => (*slot, *check, file),
            _ => return Ok(None),
        };
        let key = (slot, entry.sum ^ u64::from(check));
        if let Some(node) = access.is_cached.then(|| file.nodes.get(key, Arc::clone)).flatten() {
            return Ok(Some(node));
        }
        let mut block = [0; PAGE_SIZE];
        let is_read = file.read(slot, &mut block, access)?;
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
        // The second round reports the page again if its copy is damaged too.
        for copy in (0..2).map_while(|_| self.damage.copy_of(id, access.wait)) {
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

    /// Returns true if a read of this page would not need the disk, unless the page is damaged.
    pub(super) fn is_cached(&self, entry: &Entry) -> bool {
        match (&entry.place, &self.file) {
            (Place::Stored { slot, .. }, Some(file)) => file.pages.get((*slot, entry.sum), |_| ()).is_some(),
            _ => true,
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
        let is_intact = file.read(slot, into, access)? && is_right(into);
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
