//! Writes checkpoints: durable copies of all databases in the page file (storage format 2).
//!
//! A checkpoint's *record* lists the roots of its page trees, and is stored as Raft's snapshot file. A checkpoint writes only to
//! unused slots (block positions) of the page file, and syncs them before the record is written. A crash at any point therefore
//! leaves the earlier checkpoints intact.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::blocks::{Access, Blocks, PageFile};
use super::fault::{Fault, Result, Wait};
use super::hints;
use super::image::{Image, Name, STAGED, database_of};
use super::node::{self, Entry, FANOUT, Node};
use super::slots::{Bitmap, Claim};
use super::tree::Tree;
use super::words::{Reader, Words};
use super::writer::Writer;
use crate::pages::PAGE_SIZE;

/// The format number at the start of a snapshot that holds no pages itself, but refers to pages in the node's on-disk page file.
pub const FORMAT: u64 = 2;

#[derive(Clone)]
pub(super) struct Checkpoint {
    /// The tree of pages of each database. All of these pages and tree nodes are on disk.
    pub(super) image: Image,
    /// The reservation that keeps this checkpoint's disk blocks from being overwritten.
    pub(super) claim: Arc<Claim>,
    pub(super) databases: BTreeMap<Name, Holding>,
}

/// The slots of one database in a checkpoint. Its trees claim only these, so that a reader keeps no other database's blocks.
#[derive(Clone)]
pub(super) struct Holding {
    pub(super) claim: Arc<Claim>,
    /// False if the claim may cover more slots than the database uses.
    is_exact: bool,
}

fn databases_in(image: &Image) -> BTreeSet<&[u8]> {
    image.keys().map(|name| database_of(name)).collect()
}

fn trees_of<'a>(image: &'a Image, database: &[u8]) -> impl Iterator<Item = &'a Tree> + use<'a> {
    let trees = [image.get(database), image.get([database, STAGED].concat().as_slice())];
    trees.into_iter().flatten()
}

fn newest_in(image: &Image) -> Option<&Tree> {
    image.values().max_by_key(|tree| tree.root.changed)
}

impl Checkpoint {
    fn new(mut image: Image, claim: Arc<Claim>, databases: BTreeMap<Name, Holding>) -> Self {
        for (name, tree) in &mut image {
            tree.claims = vec![Arc::clone(&databases[database_of(name)].claim)];
        }
        Self {
            image,
            claim,
            databases,
        }
    }

    /// Writes the in-memory parts of `image` to the page file and syncs it. Returns the checkpoint and the newly written tree
    /// nodes, keyed by slot.
    pub(super) fn write(blocks: &Blocks, image: &Image, previous: Option<&Self>) -> Result<(Self, HashMap<u32, Node>)> {
        let (Some(file), Some(mut writer)) = (&blocks.file, Writer::new(blocks)) else {
            return Err(Fault::Malformed("the storage mode"));
        };
        let trees = image
            .iter()
            .map(|(name, tree)| Ok((Arc::clone(name), writer.write(tree)?)));
        let written: Image = trees.collect::<Result<_>>()?;
        writer.flush()?;
        if let Some(newest) = newest_in(&written) {
            hints::add_root(&*file.disk, &newest.root);
        }
        file.sync()?;
        let (mut slots, mut databases) = (Bitmap::default(), BTreeMap::new());
        for name in databases_in(&written) {
            let holding = match holding_of(blocks, file, name, &written, previous) {
                Ok(holding) => holding,
                // The pages below that node are still in memory, and must stay there.
                Err(Unreadable(slot)) if writer.nodes.contains_key(&slot) => return Err(Fault::DamagedNode),
                Err(_) => all_claimed(file, trees_of(&written, name))?,
            };
            slots.add_all(&holding.claim.0.lock());
            databases.insert(name.into(), holding);
        }
        let checkpoint = Self::new(written, file.slots.claim(slots), databases);
        Ok((checkpoint, std::mem::take(&mut writer.nodes)))
    }

    /// Encodes this checkpoint as the content of a snapshot file. The content is, in this order:
    ///
    /// * the format number
    /// * for each database, its name, its page count and the root of its page tree
    /// * the ranges of blocks that the checkpoint uses in the page file
    /// * for each database, whether its ranges are exact, and the ranges unless it is the only one. 0.3 lacks and ignores these
    /// * a checksum
    pub(super) fn record(&self) -> Vec<u8> {
        let mut out = Words::default();
        out.words([FORMAT, self.image.len() as u64]);
        for (name, tree) in &self.image {
            debug_assert!(!tree.root.is_in_memory(), "a record precedes its pages");
            debug_assert!(tree.root.slot().is_none_or(|slot| self.claim.0.lock().has(slot)));
            out.blob(name);
            out.words([tree.size.into()]);
            out.words(tree.root.words());
        }
        write_runs(&mut out, &self.claim);
        for holding in self.databases.values() {
            out.words([holding.is_exact.into()]);
            if self.databases.len() > 1 {
                write_runs(&mut out, &holding.claim);
            }
        }
        out.words([node::checksum(0, &out.0)]);
        out.0
    }

    /// Decodes a checkpoint (a saved state of all databases) from bytes that `Self::record` has produced. Reserves the
    /// checkpoint's blocks on disk, so that they are not overwritten.
    pub(super) fn read(blocks: &Blocks, record: &[u8]) -> Result<Self> {
        let file = blocks.file.as_ref().ok_or(Fault::Malformed("the storage mode"))?;
        decode(file, record).ok_or(Fault::Malformed("the snapshot"))
    }

    /// Returns the number of slots that the page file must have.
    pub(super) fn end(&self) -> u32 {
        self.claim.0.lock().runs().last().map_or(0, |run| run.end)
    }

    /// Fails if the file of database pages does not hold this checkpoint (a saved state of all databases), for example because
    /// the file is an outdated copy. Checks only the file's length and the root block of the most recently changed database.
    /// A damaged root passes if the file's header lists it. Other blocks are verified when they are read.
    pub(super) fn check_file(&self, blocks: &Blocks) -> Result<()> {
        let end = self.end();
        let slots = blocks.file.as_ref().and_then(|file| file.disk.slots().ok());
        let is_readable = |tree: &Tree| {
            let access = Access::once(Wait::Disk);
            match tree.height() {
                0 => blocks.read_original(&tree.root, 1, &mut [0; PAGE_SIZE], access) == Ok(true),
                _ => blocks.children(&tree.root, access).is_ok(),
            }
        };
        let is_listed = |tree: &Tree| {
            blocks
                .file
                .iter()
                .any(|file| hints::lists_root(&*file.disk, &tree.root))
        };
        let is_present = |tree: &Tree| is_readable(tree) || is_listed(tree);
        match slots.is_some_and(|slots| slots >= end) && newest_in(&self.image).is_none_or(is_present) {
            true => Ok(()),
            false => Err(Fault::DamagedNode),
        }
    }
}

fn write_runs(out: &mut Words, claim: &Claim) {
    let runs: Vec<_> = claim.0.lock().runs().collect();
    out.words([runs.len() as u64]);
    out.words(runs.iter().map(|run| u64::from(run.start) | u64::from(run.end) << 32));
}

fn read_runs(file: &PageFile, from: &mut Reader<'_>) -> Option<Arc<Claim>> {
    let mut slots = Bitmap::default();
    for _ in 0..from.word()? {
        let run = from.word()?;
        slots.insert_run(run as u32..(run >> 32) as u32);
    }
    Some(file.slots.claim(slots))
}

fn decode(file: &PageFile, record: &[u8]) -> Option<Checkpoint> {
    let (content, sum) = record.split_last_chunk()?;
    let mut from = Reader(content);
    if u64::from_le_bytes(*sum) != node::checksum(0, content) || from.word()? != FORMAT {
        return None;
    }
    let mut image = Image::new();
    for _ in 0..from.word()? {
        let (name, size) = (from.blob()?, from.half()?);
        let (root, claims) = (Entry::from_words(from.words()?), Vec::new());
        image.insert(name.into(), Tree { root, size, claims });
    }
    let (all, names, mut databases) = (read_runs(file, &mut from)?, databases_in(&image), BTreeMap::new());
    for name in &names {
        let flag = from.word();
        let claim = match flag {
            Some(_) if names.len() > 1 => read_runs(file, &mut from)?,
            _ => Arc::clone(&all),
        };
        let is_exact = flag.map_or(names.len() == 1, |flag| flag != 0);
        databases.insert(Name::from(*name), Holding { claim, is_exact });
    }
    Some(Checkpoint::new(image, all, databases))
}

/// A position in the page tree of a database: either a page or an inner node. `compare` uses cursors to walk the trees of the
/// previous and the new checkpoint side by side. A checkpoint is an on-disk copy of the databases.
#[derive(Clone)]
struct Cursor {
    entry: Entry,
    height: u32,
    is_new: bool,
}

/// The slot of a tree node that cannot be read.
struct Unreadable(u32);

/// Returns the slots that a database occupies in `image`. To save disk reads, it starts from those in `previous` and visits only the
/// tree nodes that have changed since.
fn holding_of(
    blocks: &Blocks,
    file: &PageFile,
    name: &[u8],
    image: &Image,
    previous: Option<&Checkpoint>,
) -> std::result::Result<Holding, Unreadable> {
    let roots = |image, is_new| {
        trees_of(image, name).map(move |tree| Cursor {
            entry: tree.root.clone(),
            height: tree.height(),
            is_new,
        })
    };
    let count = |cursors, mut slots, is_exact| {
        compare(blocks, cursors, &mut slots)?;
        let claim = file.slots.claim(slots);
        Ok(Holding { claim, is_exact })
    };
    // Counting anew reads all nodes, which fails while one is damaged.
    if let Some(previous) = previous
        && let Some(before) = previous.databases.get(name)
        && (before.is_exact || !blocks.damage.nodes().is_empty())
    {
        let slots = |image| trees_of(image, name).map(|tree| tree.root.slot());
        if slots(image).eq(slots(&previous.image)) {
            return Ok(before.clone());
        }
        // A slot that two trees of a database share lies at the same position in both.
        let cursors = roots(&previous.image, false).chain(roots(image, true)).collect();
        let slots = before.claim.0.lock().clone();
        if let Ok(holding) = count(cursors, slots, before.is_exact) {
            return Ok(holding);
        }
    }
    count(roots(image, true).collect(), Bitmap::default(), true)
}

/// Returns all slots that the trees claim. This lets a checkpoint save the other databases although one has a damaged node.
fn all_claimed<'a>(file: &PageFile, trees: impl Iterator<Item = &'a Tree>) -> Result<Holding> {
    // A claim may include slots whose write has failed, and a start refuses a record that reaches beyond the file.
    let end = file.disk.slots().map_err(|error| Fault::of_write(&error))?;
    let mut slots = Bitmap::default();
    for claim in trees.flat_map(|tree| &tree.claims) {
        claim
            .0
            .lock()
            .runs()
            .for_each(|run| slots.insert_run(run.start..run.end.min(end)));
    }
    let claim = file.slots.claim(slots);
    Ok(Holding { claim, is_exact: false })
}

/// Updates `slots`, the set of disk blocks in use, by comparing the page trees of the previous and the new checkpoint. `cursors`
/// holds the subtrees to compare, which all start at the same page number.
fn compare(blocks: &Blocks, mut cursors: Vec<Cursor>, slots: &mut Bitmap) -> std::result::Result<(), Unreadable> {
    cursors.retain(|cursor| cursor.entry.slot().is_some());
    let is_among = |cursor: &Cursor, is_new: bool| {
        let is_same = |other: &Cursor| other.is_new == is_new && other.entry.slot() == cursor.entry.slot();
        cursors.iter().any(is_same)
    };
    if cursors.iter().all(|cursor| is_among(cursor, !cursor.is_new)) {
        return Ok(());
    }
    let top = cursors.iter().map(|cursor| cursor.height).max().unwrap_or(0);
    let mut below = vec![Vec::new(); if top > 0 { FANOUT } else { 0 }];
    for cursor in &cursors {
        if cursor.height < top {
            below[0].push(cursor.clone());
            continue;
        }
        match cursor.entry.slot() {
            Some(slot) if is_among(cursor, true) => slots.insert(slot),
            Some(slot) => slots.remove(slot),
            None => {}
        }
        if top == 0 {
            continue;
        }
        let access = Access::cached(Wait::Disk);
        let Ok(Some(children)) = blocks.children_if_intact(&cursor.entry, access) else {
            // A repair has usually replaced a damaged node of the previous checkpoint, so that one is not reported again.
            if cursor.is_new {
                let _ = blocks.children(&cursor.entry, access);
            }
            return Err(Unreadable(cursor.entry.slot().unwrap_or_default()));
        };
        for (cursors, entry) in below.iter_mut().zip(children.iter()) {
            cursors.push(Cursor {
                entry: entry.clone(),
                height: top - 1,
                is_new: cursor.is_new,
            });
        }
    }
    below
        .into_iter()
        .try_for_each(|cursors| compare(blocks, cursors, slots))
}
