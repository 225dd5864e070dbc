//! Repairs damaged tree nodes of the page file, or gives up the pages below them if there is no other member.

use std::sync::Arc;

use super::Store;
use super::blocks::{Access, Blocks};
use super::command::Command;
use super::fault::{Fault, Result, Wait};
use super::fetch::{Listing, Peer};
use super::image::{Image, Name, database_of};
use super::node::{self, Entry, FANOUT, Node, NodeId, Place};
use super::slots::Claim;
use super::tree::span;
use crate::pages::PAGE_SIZE;

/// A damaged node in one of the current trees.
pub struct DamagedNode {
    tree: Name,
    position: u64,
    height: u32,
    entry: Entry,
}

/// The result of an attempt to repair a node.
pub struct NodeRepair {
    pub database: Name,
    pub is_repaired: bool,
    pub has_failed_before: bool,
}

impl Store {
    /// Returns true if a damaged node waits for its first repair, or with `even_failed` for any.
    pub fn has_damaged_nodes(&self, even_failed: bool) -> bool {
        self.blocks
            .damage
            .nodes()
            .iter()
            .any(|(_, has_failed)| even_failed || !has_failed)
    }

    /// Repairs the nodes that were reported as damaged. `fetch` gets those of which this member has no copy, and should call
    /// `fetch_nodes`.
    pub fn repair_nodes(&self, fetch: &mut dyn FnMut(&[DamagedNode])) -> Vec<NodeRepair> {
        let (blocks, reported) = (&self.blocks, self.blocks.damage.nodes());
        if reported.iter().any(|(_, has_failed)| !has_failed) {
            blocks.verify_cached_nodes();
        }
        let (found, mut missing) = (self.locate(&reported), self.locate(&reported));
        missing.retain(|damaged| {
            // The disk may have failed only for a while.
            let reread = || {
                blocks
                    .children_if_intact(&damaged.entry, Access::direct())
                    .ok()
                    .flatten()
            };
            let copy = blocks.damage.copy_of_node(damaged.entry.node_id()).or_else(reread);
            copy.map(|node| self.graft(damaged, node, Vec::new())).is_none()
        });
        if !missing.is_empty() {
            fetch(&missing);
        }
        let left = self.locate(&reported);
        let is_left = |id| left.iter().any(|damaged| damaged.entry.node_id() == id);
        for (id, _) in &reported {
            blocks.damage.settle_node(*id, is_left(*id));
        }
        let outcome = |damaged: &DamagedNode| NodeRepair {
            database: database_of(&damaged.tree).into(),
            is_repaired: !is_left(damaged.entry.node_id()),
            has_failed_before: reported.contains(&(damaged.entry.node_id(), true)),
        };
        found.iter().map(outcome).collect()
    }

    /// Finds the reported nodes in the current trees, parents first. Reads no node of the lowest level, so it is quick.
    fn locate(&self, reported: &[(NodeId, bool)]) -> Vec<DamagedNode> {
        let mut found = Vec::new();
        for (name, tree) in self.image() {
            let mut ahead = vec![(tree.root.clone(), tree.height(), 0)];
            while let Some((entry, height, position)) = ahead.pop() {
                if height > 1
                    && let Ok(children) = self.blocks.children(&entry, Access::cached(Wait::Disk))
                {
                    let starts = (0..).map(|at| position + at * span(height - 1));
                    ahead.extend(
                        children
                            .iter()
                            .zip(starts)
                            .map(|(child, start)| (child.clone(), height - 1, start)),
                    );
                }
                let is_reported = reported.binary_search_by_key(&entry.node_id(), |(id, _)| *id).is_ok();
                if height > 0 && is_reported && !matches!(entry.place, Place::Node(_)) {
                    let tree = Arc::clone(&name);
                    found.push(DamagedNode {
                        tree,
                        position,
                        height,
                        entry,
                    });
                }
            }
        }
        found
    }

    /// Puts `node` in the place of a damaged one, in the current tree and for the readers of earlier ones.
    fn graft(&self, damaged: &DamagedNode, node: Node, claims: Vec<Arc<Claim>>) {
        let (blocks, access) = (&self.blocks, Access::cached(Wait::Disk));
        self.repair_tree(&damaged.tree, |tree| {
            let found = tree.find(blocks, damaged.position, damaged.height, access);
            if found.is_ok_and(|entry| entry.node_id() == damaged.entry.node_id()) {
                let place = Place::Node(Arc::clone(&node));
                tree.claims.extend(claims.iter().cloned());
                // After a failure the node is found again.
                let _ = tree.put(
                    blocks,
                    damaged.position,
                    damaged.height,
                    Entry { place, ..damaged.entry },
                    access,
                );
            }
        });
        blocks.keep_copy(&damaged.entry, node, claims);
    }

    /// Rebuilds damaged nodes from the pages of `peer`. Fails if that member has other pages below one of them, and with
    /// `Fault::Refused` if it has not applied their last change yet.
    pub fn fetch_nodes(&self, nodes: &[DamagedNode], peer: &mut dyn Peer) -> Result<()> {
        let (blocks, access) = (&self.blocks, Access::cached(Wait::Disk));
        let mut image: Image = self.image();
        image.retain(|name, _| nodes.iter().any(|damaged| damaged.tree == *name));
        let old_claims: Vec<_> = image.values().flat_map(|tree| tree.claims.clone()).collect();
        for damaged in nodes {
            if let Some(tree) = image
                .get_mut(&damaged.tree)
                .filter(|tree| tree.height() >= damaged.height)
            {
                tree.put(blocks, damaged.position, damaged.height, Entry::default(), access)?;
            }
        }
        let mut listing = Listing::of(peer, None)?;
        listing.restrict_to(&image);
        // The fetched pages count as changed at the listing's index, and a backup would miss them if that were too early.
        let copied = match nodes.iter().any(|damaged| listing.index < damaged.entry.changed) {
            true => Err(Fault::Refused("that member is behind this one".into())),
            false => self.copy_offer(&mut image, &listing, peer, &mut |_| Ok(())),
        };
        listing.close(peer);
        copied?;
        let mut outcome = Ok(());
        for damaged in nodes {
            let mut tree = image.get(&damaged.tree).cloned().unwrap_or_default();
            let copy = tree.find(blocks, damaged.position, damaged.height, access)?;
            if copy.sum != damaged.entry.sum {
                outcome = Err(Fault::Peer("that member has another state of the database".into()));
                continue;
            }
            tree.claims
                .retain(|claim| !old_claims.iter().any(|old| Arc::ptr_eq(old, claim)));
            self.graft(damaged, blocks.children(&copy, access)?, tree.claims);
        }
        outcome
    }

    /// Marks the pages below the damaged nodes that the log entry `bytes` needs as lost, so that it can be applied. Unless
    /// `even_unreadable`, it refuses after an I/O error, which may pass. Returns true if it has changed something.
    pub fn give_up_nodes(&self, bytes: &[u8], even_unreadable: bool) -> bool {
        let Ok(Some(command)) = Command::decode(bytes) else {
            return false;
        };
        let mut catalog = self.catalog.lock();
        let Some(database) = catalog.databases.get(command.database).cloned() else {
            return false;
        };
        let inner = &mut *database.inner.lock();
        let before = inner.state.share();
        let tree = match &mut inner.staged {
            Some(staged) if command.part.is_some_and(|part| part.number > 0) => &mut staged.tree,
            _ => &mut Arc::make_mut(&mut inner.state).tree,
        };
        let (blocks, access, mut has_changed) = (&self.blocks, Access::cached(Wait::Disk), false);
        for position in command.positions() {
            for height in (1..=tree.height()).rev() {
                let start = position - position % span(height);
                if let Ok(entry) = tree.find(blocks, start, height, access)
                    && blocks.children(&entry, access).is_err()
                    && (even_unreadable || is_beyond_repair(blocks, &entry))
                {
                    let count = (u64::from(tree.size) - start).div_ceil(span(height - 1));
                    let children = vec![Entry::lost(entry.changed); FANOUT.min(count as usize)];
                    let (sum, place) = (node::sum_of(&children), Place::Node(Arc::new(children)));
                    has_changed |= tree
                        .put(blocks, start, height, Entry { sum, place, ..entry }, access)
                        .is_ok();
                    for number in (start + 1..=start + count.min(FANOUT as u64)).filter(|_| height == 1) {
                        blocks.damage.copy_of((number as u32, Entry::lost(0).sum), Wait::No);
                    }
                }
            }
        }
        let index = catalog.applied.0;
        catalog.account(&database.name, index, before, inner.state.share());
        has_changed
    }
}

/// Returns true if the node is lost already, or the device returns a block for it that cannot be corrected.
fn is_beyond_repair(blocks: &Blocks, entry: &Entry) -> bool {
    let (Place::Stored { slot, check }, Some(file)) = (&entry.place, &blocks.file) else {
        return true;
    };
    let mut block = [0; PAGE_SIZE];
    file.disk.read_direct(*slot, &mut block).is_ok() && node::correct(&mut block, *check, entry.sum).is_none()
}
