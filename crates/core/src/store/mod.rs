//! Stores the pages of a node's databases, in memory or in a file (docs/internals/adr/0021).
//!
//! Every state of a database is a copy-on-write tree of hashed pages (`tree`). A reader, a snapshot, a backup or a transfer to
//! another member holds such a tree. The tree keeps alive exactly the pages that its holder needs. Files and other members are
//! reached only through the traits `Disk` and `Peer`.
//!
//! | files | job |
//! | --- | --- |
//! | `node`, `tree`, `blocks`, `cache`, `read_ahead`, `damage` | trees, and verified reads of their pages |
//! | `slots`, `writer`, `checkpoint`, `hints`, `space` | the page file and its disk |
//! | `written`, `database`, `conditions`, `connection` | transactions before they are committed |
//! | `command`, `catalog`, `history`, `apply` | applying the log |
//! | `image`, `snapshots`, `salvage` | snapshots |
//! | `holds`, `answers` | pages for clients |
//! | `offers`, `fetch`, `unapplied`, `repair`, `node_repair`, `members` | pages for and from other members |

mod answers;
mod apply;
mod blocks;
mod cache;
mod catalog;
mod checkpoint;
mod command;
mod conditions;
mod connection;
mod damage;
mod database;
mod deletions;
mod disk;
mod fault;
mod fetch;
mod hints;
mod history;
mod holds;
mod image;
mod lease_timers;
mod marker;
mod members;
mod node;
mod node_repair;
mod offers;
mod read_ahead;
mod repair;
mod salvage;
mod slots;
mod snapshots;
mod space;
#[cfg(test)]
mod tests;
mod tree;
mod unapplied;
mod words;
mod writer;
mod written;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use parking_lot::Mutex;

pub use answers::{Answer, LARGEST_VERSION, Pin};
pub use apply::{Committed, Limit};
pub use catalog::Summary;
pub use checkpoint::FORMAT as CHECKPOINT_FORMAT;
pub use command::is_intact;
pub(crate) use command::is_intact_given;
#[cfg(test)]
pub(crate) use command::seal_as_it_is;
pub use conditions::{Fences, Reservation};
pub use connection::{BaseState, Connection, ReadVersions};
pub use damage::PageId;
pub use database::Busy;
pub use disk::{Disk, Space};
pub use fault::{Fault, Result, Wait};
pub use fetch::{Listing, Peer, Report, page_of, report_of};
pub use hints::ScrubRecord;
pub use image::{Export, Image};
pub use lease_timers::LeaseTimers;
pub use marker::{Backlog, Logged, Marker};
pub use node_repair::{DamagedNode, NodeRepair};
pub use offers::Offer;
pub use repair::ScrubPosition;
pub use salvage::Salvage;
pub use snapshots::check_checkpoint;
pub use space::{draw, draw_for_start};
pub use written::{Demand, Need, Transaction, is_large};

use crate::pages::{self, PAGE_SIZE, StoreFigures};
use blocks::{Blocks, PageFile};
use catalog::Catalog;
use database::{Database, State};
use node::Entry;
use tree::Tree;

/// The settings of a store that keeps its database pages in a file rather than in memory.
pub struct FileMode {
    pub disk: Arc<dyn Disk>,
    /// The size in bytes of the page cache, and also of the tree node cache.
    pub cache: usize,
    /// The limit, in bytes, for changed pages that are only in memory. At this limit, the store stops applying log entries until
    /// a checkpoint has written the pages to disk. A checkpoint starts at half the limit, or later (`allow_extra_unsaved`).
    pub most_unsaved: usize,
}

pub struct Store {
    pub leases: LeaseTimers,
    blocks: Blocks,
    catalog: Mutex<Catalog>,
    snapshots: snapshots::Snapshots,
    watch: space::Watch,
    offers: Mutex<Vec<Arc<Offer>>>,
    members: Mutex<members::Members>,
    unapplied: Mutex<unapplied::Unapplied>,
    /// The pages of a database that was never written.
    blank: Tree,
    /// The limit for the number of changed pages that are only in memory. At this limit, the store pauses before it applies more
    /// log entries (see `FileMode::most_unsaved`).
    most_unsaved: usize,
    last_id: AtomicU64,
    /// The pages by which commits that were admitted in advance will enlarge the databases.
    reserved_growth: AtomicU64,
    /// Whether this node's databases are known to differ from the other members' copies.
    is_unsound: AtomicBool,
    /// The log index that this node must apply before reads resume, or 0 if there is none. It is set when a repair installs a
    /// copy of the databases that is newer than the last applied log entry.
    serves_from: AtomicU64,
    /// The log index that was applied when a repair last replaced the databases, or 0.
    replaced_at: AtomicU64,
}

impl Store {
    /// Creates an empty store for database pages. The store keeps the pages in memory if `files` is None, and otherwise on disk.
    pub fn new(files: Option<FileMode>) -> Result<Arc<Self>> {
        let most_unsaved = files
            .as_ref()
            .map_or(usize::MAX, |files| files.most_unsaved / PAGE_SIZE);
        let blocks = Blocks {
            file: files.map(|files| PageFile::new(files.disk, files.cache)),
            ..Blocks::default()
        };
        if let Some(file) = &blocks.file {
            file.slots.begin_with(file.disk.slots().unwrap_or(0));
        }
        let page = pages::unwritten_page();
        let blank = Tree {
            root: Entry::of_page(1, node::hash(1, &page), blocks.frame(&page)?, 0),
            size: 1,
            claims: Vec::new(),
        };
        Ok(Arc::new(Self {
            leases: LeaseTimers::default(),
            blocks,
            catalog: Mutex::default(),
            snapshots: snapshots::Snapshots::default(),
            watch: space::Watch::default(),
            offers: Mutex::default(),
            members: Mutex::default(),
            unapplied: Mutex::default(),
            blank,
            most_unsaved,
            last_id: AtomicU64::new(0),
            reserved_growth: AtomicU64::new(0),
            is_unsound: AtomicBool::new(false),
            serves_from: AtomicU64::new(0),
            replaced_at: AtomicU64::new(0),
        }))
    }

    pub fn is_in_files(&self) -> bool {
        self.blocks.file.is_some()
    }

    /// Returns false while the databases must not be read. There are two such cases:
    ///
    /// * The databases are known to differ from the other members' copies.
    /// * A repair has replaced them with a copy that is newer than this node's last applied log entry.
    pub fn is_sound(&self) -> bool {
        !self.is_unsound.load(Relaxed) && self.serves_from.load(Relaxed) == 0
    }

    /// Returns true if a client may keep the pages that it has read at log index `index`. A repair changes pages without a log
    /// entry, so an index up to the repair's can name either the wrong pages or the right ones.
    pub fn vouches_for(&self, index: u64) -> bool {
        self.is_sound() && index > self.replaced_at.load(Relaxed)
    }

    fn new_id(&self) -> u64 {
        self.last_id.fetch_add(1, Relaxed) + 1
    }

    /// Creates a database state with a new id from the database's page tree. Pass None for a database that does not exist.
    fn state_of(&self, tree: Option<Tree>) -> State {
        State {
            id: self.new_id(),
            exists: tree.is_some(),
            tree: tree.unwrap_or_else(|| self.blank.clone()),
        }
    }

    /// Returns the database with this name, adding an empty placeholder to the catalog if it is missing.
    fn database(&self, catalog: &mut Catalog, name: &[u8]) -> Arc<Database> {
        if let Some(database) = catalog.databases.get(name) {
            return Arc::clone(database);
        }
        let database = Database::new(name.into(), self.state_of(None));
        catalog
            .databases
            .insert(Arc::clone(&database.name), Arc::clone(&database));
        database
    }

    /// Estimates the maximum number of in-memory pages for a database with `size` pages. The result can be below `size` only if
    /// the store keeps its databases on disk.
    fn most_resident(&self, size: u32) -> usize {
        self.most_unsaved.min(size as usize)
    }

    /// Returns the size of a database in pages, or None if it neither exists nor is open.
    pub fn size_of(&self, name: &[u8]) -> Option<u32> {
        Some(self.catalog.lock().databases.get(name)?.inner.lock().state.tree.size)
    }

    /// Returns true if a log entry after `index` has changed the database, or if the database does not exist.
    pub fn has_changed(&self, name: &[u8], index: u64) -> bool {
        self.catalog.lock().databases.get(name).is_none_or(|database| {
            let state = &database.inner.lock().state;
            !state.exists || state.tree.root.changed > index
        })
    }

    /// Returns the number of databases that exist or are open.
    pub fn count(&self) -> usize {
        self.catalog.lock().databases.len()
    }

    /// Returns the databases that exist or are open, in the order of their names.
    pub fn list(&self) -> Vec<Summary> {
        self.catalog.lock().summaries()
    }

    /// Returns the size of all databases in bytes.
    pub fn bytes(&self) -> u64 {
        self.catalog.lock().pages * PAGE_SIZE as u64
    }

    /// Returns (log index of the last change to any database, checksum of all databases as of that index).
    pub fn checksum(&self) -> (u64, u64) {
        self.catalog.lock().newest_checksum()
    }

    /// Estimates how many bytes of memory are used by old page versions that only readers, snapshots and transfers to other
    /// members still need.
    pub fn surplus(&self) -> u64 {
        let catalog = self.catalog.lock();
        let current = match self.is_in_files() {
            true => catalog.unsaved + self.most_unsaved + self.extra_unsaved(),
            false => catalog.pages as usize,
        };
        let needed = current + catalog.history.kept + self.blocks.uncommitted.load(Relaxed);
        (self.blocks.pool.frames().saturating_sub(needed) * PAGE_SIZE) as u64
    }

    /// Returns the memory of some free pages to the kernel. Returns true if there may be more.
    pub fn trim(&self) -> bool {
        self.blocks.pool.trim()
    }

    pub fn figures(&self) -> StoreFigures {
        let folder_backups = {
            let catalog = self.catalog.lock();
            let has_hold = catalog.holds.iter().any(|hold| hold.strong_count() > 0);
            catalog.folder_reads.backups(has_hold)
        };
        let (damage, disk) = (&self.blocks.damage, self.disk_state());
        let members = self.members.lock();
        StoreFigures {
            folder_backups,
            is_in_files: self.is_in_files(),
            damaged: damage.found.load(Relaxed),
            repaired: damage.repaired.load(Relaxed),
            unrepaired: (damage.unrepaired().len() + damage.nodes().len()) as u64 + u64::from(self.needs_replacement()),
            disk,
            is_unsound: !self.is_sound(),
            differs: members.differs,
            mismatches: members.mismatches,
            // The store does not know the log.
            ..StoreFigures::default()
        }
    }

    /// Wakes the thread in `wait_for_work`.
    pub fn wake(&self) {
        self.blocks.damage.wake();
    }

    /// Blocks until new damage to a database is reported, another thread calls `wake`, or the deadline passes.
    pub fn wait_for_work(&self, deadline: Instant) {
        self.blocks.damage.wait_for_work(deadline);
    }
}
