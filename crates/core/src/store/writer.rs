//! Saves a database's page tree to disk: writes the pages and tree nodes that are only in memory to free blocks of the page file.

use std::collections::HashMap;
use std::sync::Arc;

use super::blocks::{Access, Blocks, PageFile};
use super::fault::{Fault, Result, Wait};
use super::node::{self, Entry, Node, Place};
use super::slots::{Bitmap, Claim};
use super::space;
use super::tree::{Tree, span};
use crate::pages::{PAGE_SIZE, Page};

/// The maximum number of bytes that are buffered for one write to disk.
const BUFFER: usize = 1 << 20;

pub(super) struct Writer<'a> {
    blocks: &'a Blocks,
    file: &'a PageFile,
    claim: Arc<Claim>,
    /// The blocks that wait to be written to consecutive positions (slots) in the page file, starting at `first_slot`.
    buffer: Vec<u8>,
    first_slot: u32,
    /// The page tree nodes that this writer has written, keyed by their block position in the page file.
    pub(super) nodes: HashMap<u32, Node>,
}

impl<'a> Writer<'a> {
    /// Creates a writer for the file that stores the database pages. Returns None if the databases are kept only in memory.
    pub(super) fn new(blocks: &'a Blocks) -> Option<Self> {
        let file = blocks.file.as_ref()?;
        file.slots.reclaim();
        Some(Self {
            blocks,
            file,
            claim: file.slots.claim(Bitmap::default()),
            buffer: Vec::new(),
            first_slot: 0,
            nodes: HashMap::new(),
        })
    }

    /// Writes the in-memory parts of `tree` to disk, and returns an equal tree that is entirely on disk. Call `flush` before
    /// reading the returned tree.
    pub(super) fn write(&mut self, tree: &Tree) -> Result<Tree> {
        let mut written = tree.clone();
        written.root = self.write_entry(&tree.root, tree.height(), 0)?;
        if !written.claims.iter().any(|claim| Arc::ptr_eq(claim, &self.claim)) {
            written.claims.push(Arc::clone(&self.claim));
        }
        Ok(written)
    }

    fn write_entry(&mut self, entry: &Entry, height: u32, position: u64) -> Result<Entry> {
        let place = match &entry.place {
            Place::Hole | Place::Stored { .. } => return Ok(entry.clone()),
            Place::Page(_) if entry.sum == 0 => Place::Hole,
            Place::Page(_) => {
                let mut page = [0; PAGE_SIZE];
                let number = position as u32 + 1;
                self.blocks.read(entry, number, &mut page, Access::once(Wait::Repair))?;
                let slot = self.append(&page)?;
                Place::Stored { slot, check: 0 }
            }
            Place::Node(children) => {
                let starts = (0..).map(|at| position + at * span(height - 1));
                let children = children.iter().zip(starts);
                let children = children.map(|(child, start)| self.write_entry(child, height - 1, start));
                let children = children.collect::<Result<_>>()?;
                self.write_node(entry.sum, Arc::new(children))?
            }
        };
        Ok(Entry { place, ..*entry })
    }

    fn write_node(&mut self, sum: u64, children: Node) -> Result<Place> {
        // A bit has flipped in the node, which would be unreadable from then on.
        if node::sum_of(&children) != sum {
            self.blocks.damage.ask_for_replacement();
            return Err(Fault::DamagedNode);
        }
        debug_assert!(!children.iter().any(Entry::is_in_memory), "a node precedes its child");
        let mut block = [0; PAGE_SIZE];
        let check = node::encode(&children, &mut block);
        let slot = self.append(&block)?;
        self.file.keep_node(slot, check, sum, &children);
        self.nodes.insert(slot, children);
        Ok(Place::Stored { slot, check })
    }

    fn append(&mut self, block: &Page) -> Result<u32> {
        let slot = self.file.slots.allocate(&self.claim)?;
        debug_assert_eq!(self.file.slots.holders(slot).len(), 1, "a block in use is overwritten");
        if self.buffer.len() >= BUFFER || slot != self.first_slot + (self.buffer.len() / PAGE_SIZE) as u32 {
            self.flush()?;
            self.first_slot = slot;
        }
        self.buffer.try_reserve(PAGE_SIZE)?;
        self.buffer.extend_from_slice(block);
        Ok(slot)
    }

    /// Writes the buffered blocks to the page file, without syncing the file.
    pub(super) fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let disk = &*self.file.disk;
        let write = || {
            disk.write(self.first_slot, &self.buffer)
                .map_err(|error| Fault::of_write(&error))
        };
        let written = match write() {
            Err(Fault::DiskFull) if space::draw(disk, self.buffer.len() / PAGE_SIZE) => write(),
            written => written,
        };
        self.buffer.clear();
        written
    }
}
