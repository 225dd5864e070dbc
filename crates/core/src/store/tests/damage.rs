//! Damages one member, checks that nobody gets a wrong page from it, and repairs it from another.

use std::sync::Arc;

use super::holders::Check;
use super::member::{Member, Saving};
use super::model::{Log, NAMES, Writes, below, chance, note, one_of};
use super::transfers::Link;
use crate::pages::PAGE_SIZE;
use crate::store::blocks::Access;
use crate::store::image::STAGED;
use crate::store::node::Place;
use crate::store::salvage::NoLimit;
use crate::store::{Committed, Fault, Image, Store, Wait, is_intact, page_of, report_of};

impl Member {
    pub(super) fn scrub(&self) {
        let mut position = None;
        while let Some(next) = self.store.scrub(position, 1 + below(500)) {
            position = Some(next);
        }
    }

    /// Flips a bit in a random page or tree node of a database. Returns `Some(true)` if the bit was in memory and `Some(false)`
    /// if it was on disk. Returns None if the chosen page or node cannot be damaged, for example because it was never written.
    fn flip(&self, name: &[u8]) -> Option<bool> {
        let (tree, bit) = (&self.store.image()[name], below(8 * PAGE_SIZE));
        let height = if chance(30) {
            0
        } else {
            below(1 + tree.height() as usize) as u32
        };
        let position = below(tree.size.min(one_of(&[70, u32::MAX])) as usize) as u64;
        let entry = tree.find(&self.store.blocks, position, height, Access::once(Wait::Disk));
        match entry.unwrap().place {
            // All databases that were never written share their page.
            Place::Page(frame) if *frame != crate::pages::unwritten_page() => {
                note("flip in memory");
                frame.flip_bit(bit);
                Some(true)
            }
            Place::Stored { slot, .. } => {
                note(if height == 0 {
                    "flip in a page"
                } else {
                    "flip in a node"
                });
                // Otherwise the cache would usually repair a node.
                if chance(70) {
                    self.store.blocks.file.as_ref()?.nodes.retain(|_, _| false);
                }
                let mut files = self.directory.0.lock();
                match below(3) {
                    0 if files.flip_below_cache(slot, bit) => note("flip below the kernel's cache"),
                    1 => files.ruin(slot),
                    _ => files.flip_bit(slot, bit),
                }
                Some(false)
            }
            _ => None,
        }
    }

    /// Damages a database and repairs it from `source`. Both members must have applied the whole log, and the database must
    /// exist.
    pub(super) fn damage_and_repair(&mut self, source: &Self, database: usize, log: &Log) {
        self.check_and_end_views();
        // The source need not have the pages of an earlier state.
        self.finish_snapshot().unwrap();
        let staged = self
            .store
            .image()
            .into_keys()
            .find(|name| name.ends_with(STAGED) && chance(50));
        let mut views: Vec<Check> = (0..Self::KINDS_OF_VIEWS)
            .map(|kind| self.view(kind, database, log))
            .collect();
        let Some(is_in_memory) = self.flip(staged.as_deref().unwrap_or(NAMES[database])) else {
            return;
        };
        let is_damage = |fault: Fault| matches!(fault, Fault::DamagedPage(_) | Fault::DamagedNode);
        if chance(50) {
            for check in &mut views {
                assert!(check(&self.store).err().is_none_or(is_damage));
            }
            // What the member sends is right, or the receiver would call it malformed.
            let copied = Link::to(self).copy(&Store::new(None).unwrap(), &mut Image::new());
            assert!(copied.err().is_none_or(is_damage));
        }
        // A snapshot that began before the repair may end after it.
        for _ in 0..below(4) {
            if self.continue_snapshot().map_err(is_damage) == Err(true) {
                break;
            }
        }
        if !matches!(self.saving, Saving::No) {
            note("repair during a snapshot");
        }
        self.scrub();
        assert_eq!(self.store.figures().unrepaired, 1, "the scrub has missed the damage");
        if self.store.has_damaged_nodes(true) && chance(25) {
            assert!(self.replace_from(source));
            self.repair_nodes(source);
        } else if self.store.has_damaged_nodes(true) {
            self.repair_nodes(source);
            self.release_space();
            // A copy must last as long as the readers that need it.
            if self.finish_snapshot().is_ok() {
                (0..below(4)).for_each(|_| self.take_snapshot().unwrap());
                self.release_space();
            }
            views.iter_mut().for_each(|check| check(&self.store).unwrap());
        } else if chance(25) {
            let (id, _) = self.store.damaged_pages()[0];
            self.store.mend(id, None);
            assert_eq!(self.store.damaged_pages(), [(id, true)]);
            assert!(self.replace_from(source));
        } else {
            let (id, _) = self.store.damaged_pages()[0];
            self.store
                .mend(id, Some(&page_of(&mut Link::to(source), id).unwrap().unwrap()));
            note("mended");
            views.iter_mut().for_each(|check| check(&self.store).unwrap());
        }
        drop(views);
        assert_eq!(self.store.figures().unrepaired, 0);
        self.check_repair(source, is_in_memory, log);
    }

    fn repair_nodes(&self, source: &Self) {
        let repairs = self.store.repair_nodes(&mut |nodes| {
            note("node fetched");
            self.store.fetch_nodes(nodes, &mut Link::to(source)).unwrap();
        });
        assert!(repairs.iter().all(|repair| repair.is_repaired));
    }

    /// Flips a bit in a cached block, or in a tree node in memory.
    pub(super) fn damage_memory(&mut self, source: &Self, database: usize, log: &Log) {
        self.check_and_end_views();
        self.finish_snapshot().unwrap();
        let (store, name) = (Arc::clone(&self.store), NAMES[database]);
        let flip = |node: &mut crate::store::node::Node| Arc::make_mut(node)[0].sum ^= 1 << below(64);
        let (tree, access) = (store.image()[name].clone(), Access::cached(Wait::Disk));
        match (&tree.root.place, &store.blocks.file) {
            (Place::Node(_), _) => store.repair_tree(name, |tree| {
                if let Place::Node(node) = &mut tree.root.place {
                    note("flip in a node in memory");
                    flip(node);
                }
            }),
            (Place::Stored { slot, check }, Some(file)) if tree.height() > 0 && chance(50) => {
                note("flip in a cached node");
                let mut node = store.blocks.children(&tree.root, access).unwrap();
                flip(&mut node);
                file.keep_node(*slot, *check, tree.root.sum, &node);
            }
            (Place::Stored { .. }, Some(file)) => {
                note("flip in a cached page");
                let (entry, mut page) = (tree.find(&store.blocks, 0, 0, access).unwrap(), [0; PAGE_SIZE]);
                tree.read(&store.blocks, 1, &mut page, access).unwrap();
                page[below(PAGE_SIZE)] ^= 1;
                file.pages
                    .put((entry.slot().unwrap(), entry.sum), |_| Some(Box::new(page)));
                return self.view(0, database, log)(&store).unwrap();
            }
            _ => return,
        }
        // The view panics on a wrong page.
        assert!(self.view(0, database, log)(&store).is_ok() || store.figures().unrepaired > 0);
        assert!(self.replace_from(source));
        self.check_repair(source, true, log);
        self.view(0, database, log)(&store).unwrap();
    }

    /// Gets the last log entry, which is sealed, with a flipped bit.
    pub(super) fn damage_entry(&mut self, source: &Self, log: &Log) {
        note("flip in the log");
        self.finish_snapshot().unwrap();
        self.take_snapshot().unwrap();
        let (mut bytes, before) = (log.at(log.last()).bytes.clone(), self.store.checksum());
        // Without its mark in bytes 2 and 3, the entry is a right one of go-dqlite.
        let at = one_of(&[below(2), 4 + below(60), 4 + below(bytes.len() - 4)]);
        bytes[at] ^= 1 << below(8);
        assert!(!is_intact(&bytes), "byte {at}");
        let entry = Committed {
            index: log.last(),
            bytes: &bytes,
            own: 0,
            wait: Wait::Disk,
        };
        assert_eq!(self.store.apply(&entry, log.term, &NoLimit), Err(Fault::DamagedEntry));
        assert!(self.store.checksum() == before && self.store.needs_replacement());
        assert!(self.replace_from(source));
        self.apply(&bytes, log.term, 0);
        self.check_repair(source, false, log);
    }

    /// Checks that this member's repaired databases stay intact through further snapshots and a restart from disk.
    fn check_repair(&mut self, source: &Self, was_in_memory: bool, log: &Log) {
        // The snapshot that was running still has the damaged state, and may report it again.
        if self.finish_snapshot().is_err() {
            assert!(was_in_memory);
            for (id, _) in self.store.damaged_pages() {
                self.store.mend(id, None);
            }
        }
        self.repair_nodes(source);
        self.take_owed_snapshots();
        assert_eq!(
            self.store.figures().unrepaired,
            0,
            "a checkpoint has found the damage again"
        );
        self.check(log);
        let mut restarted = Self::start(self.directory.0.lock().after_crash(), self.store.is_in_files(), log);
        restarted.apply_up_to(log, log.last());
        restarted.scrub();
        assert_eq!(restarted.store.figures().damaged, 0, "the damage is still on the disk");
    }

    /// Applies a wrong version of the last log entry, as after a bit flip in an entry of go-dqlite, and then repairs this member from `source`.
    pub(super) fn diverge_and_repair(&mut self, source: &Self, database: usize, log: &Log) {
        note("wrong entry");
        self.finish_snapshot().unwrap();
        let size = log.newest(database).len() as u64;
        let wrong = Writes(vec![(1, u64::MAX << 32 | (size + 1 + below(70) as u64))]);
        self.apply(&wrong.encode(database), log.term, 0);
        let checksum_of = |member| report_of(&mut Link::to(member), log.last()).unwrap().checksum;
        assert_ne!(checksum_of(self).unwrap(), checksum_of(source).unwrap());
        self.store.mark_unsound();
        assert!(!self.store.is_sound() && self.store.offer().is_err() && checksum_of(self).is_none());
        assert!(self.replace_from(source));
        self.check_repair(source, false, log);
    }
}
