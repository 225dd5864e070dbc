//! Writes checkpoints: durable copies of all databases in the page file (storage format 2).
//!
//! A checkpoint's *record* lists the roots of its page trees, and is stored as Raft's snapshot file. A checkpoint writes only to
//! unused slots (block positions) of the page file, and syncs them before the record is written. A crash at any point therefore
//! leaves the earlier checkpoints intact.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::blocks::{Access, Blocks};
use super::fault::{Fault, Result, Wait};
use super::image::{Image, STAGED};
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
}

impl Checkpoint {
    fn new(mut image: Image, claim: Arc<Claim>) -> Self {
        for tree in image.values_mut() {
            tree.claims = vec![Arc::clone(&claim)];
        }
        Self { image, claim }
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
        file.sync()?;
        let claim = file.slots.claim(slots_of(blocks, &written, previous)?);
        Ok((Self::new(written, claim), std::mem::take(&mut writer.nodes)))
    }

    /// Encodes this checkpoint as the content of a snapshot file. The content is, in this order:
    ///
    /// * the format number
    /// * for each database, its name, its page count and the root of its page tree
    /// * the ranges of blocks that the checkpoint uses in the page file
    /// * a checksum
    pub(super) fn record(&self) -> Vec<u8> {
        let mut out = Words::default();
        out.words([FORMAT, self.image.len() as u64]);
        for (name, tree) in &self.image {
            out.blob(name);
            out.words([tree.size.into()]);
            out.words(tree.root.words());
        }
        let runs: Vec<_> = self.claim.0.lock().runs().collect();
        out.words([runs.len() as u64]);
        out.words(runs.iter().map(|run| u64::from(run.start) | u64::from(run.end) << 32));
        out.words([node::checksum(0, &out.0)]);
        out.0
    }

    /// Decodes a checkpoint (a saved state of all databases) from bytes that `Self::record` has produced. Reserves the
    /// checkpoint's blocks on disk, so that they are not overwritten.
    pub(super) fn read(blocks: &Blocks, record: &[u8]) -> Result<Self> {
        let (image, slots) = decode(record).ok_or(Fault::Malformed("the snapshot"))?;
        let file = blocks.file.as_ref().ok_or(Fault::Malformed("the storage mode"))?;
        Ok(Self::new(image, file.slots.claim(slots)))
    }

    /// Fails if the file of database pages does not hold this checkpoint (a saved state of all databases), for example because
    /// the file is an outdated copy. Checks only the file's length and the root block of the most recently changed database.
    /// Other blocks are verified when they are read.
    pub(super) fn check_file(&self, blocks: &Blocks) -> Result<()> {
        let end = self.claim.0.lock().runs().last().map_or(0, |run| run.end);
        let slots = blocks.file.as_ref().and_then(|file| file.disk.slots().ok());
        let is_readable = |tree: &Tree| {
            let access = Access::once(Wait::Disk);
            match tree.height() {
                0 => blocks.read_original(&tree.root, 1, &mut [0; PAGE_SIZE], access) == Ok(true),
                _ => blocks.children(&tree.root, access).is_ok(),
            }
        };
        let newest = self.image.values().max_by_key(|tree| tree.root.changed);
        match slots.is_some_and(|slots| slots >= end) && newest.is_none_or(is_readable) {
            true => Ok(()),
            false => Err(Fault::DamagedNode),
        }
    }
}

fn decode(record: &[u8]) -> Option<(Image, Bitmap)> {
    let (content, sum) = record.split_last_chunk()?;
    let mut from = Reader(content);
    if u64::from_le_bytes(*sum) != node::checksum(0, content) || from.word()? != FORMAT {
        return None;
    }
    let (mut image, mut slots) = (Image::new(), Bitmap::default());
    for _ in 0..from.word()? {
        let (name, size) = (from.blob()?, from.half()?);
        let (root, claims) = (Entry::from_words(from.words()?), Vec::new());
        image.insert(name.into(), Tree { root, size, claims });
    }
    for _ in 0..from.word()? {
        let run = from.word()?;
        slots.insert_run(run as u32..(run >> 32) as u32);
    }
    Some((image, slots))
}

/// A position in the page tree of a database: either a page or an inner node. `compare` uses cursors to walk the trees of the
/// previous and the new checkpoint side by side. A checkpoint is an on-disk copy of the databases.
#[derive(Clone)]
struct Cursor {
    entry: Entry,
    height: u32,
    is_new: bool,
}

/// Returns a bitmap of the file blocks that the databases in `image` occupy. To save disk reads, it starts from the bitmap of
/// `previous` and visits only the tree nodes that have changed since.
fn slots_of(blocks: &Blocks, image: &Image, previous: Option<&Checkpoint>) -> Result<Bitmap> {
    let mut slots = previous.map_or_else(Bitmap::default, |previous| previous.claim.0.lock().clone());
    let (empty, mut is_exact) = (Image::new(), true);
    let images = [
        (previous.map_or(&empty, |previous| &previous.image), false),
        (image, true),
    ];
    let names = images.iter().flat_map(|(image, _)| image.keys());
    let databases: BTreeSet<&[u8]> = names.map(|name| name.strip_suffix(STAGED).unwrap_or(name)).collect();
    // A slot that two trees share belongs to one database, and lies at the same position in both.
    for name in databases {
        let mut roots = Vec::new();
        for (image, is_new) in images {
            let trees = [image.get(name), image.get([name, STAGED].concat().as_slice())];
            roots.extend(trees.into_iter().flatten().map(|tree| Cursor {
                entry: tree.root.clone(),
                height: tree.height(),
                is_new,
            }));
        }
        compare(blocks, roots, &mut slots, &mut is_exact)?;
    }
    // Slots that nothing needs would otherwise stay in all later checkpoints.
    let exact = (!is_exact).then(|| slots_of(blocks, image, None).ok());
    Ok(exact.flatten().unwrap_or(slots))
}

/// Updates `slots`, the set of disk blocks in use, by comparing the page trees of the previous and the new checkpoint.
///
/// `cursors` holds the subtrees to compare, which all start at the same page number. If a tree node of the previous checkpoint is
/// unreadable, its descendants' blocks stay in the set, and `is_exact` is set to false.
fn compare(blocks: &Blocks, mut cursors: Vec<Cursor>, slots: &mut Bitmap, is_exact: &mut bool) -> Result<()> {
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
        let access = Access::cached(Wait::Disk);
        let children = match top {
            0 => continue,
            _ if cursor.is_new => blocks.children(&cursor.entry, access)?,
            // A repair has usually replaced a damaged node of the previous checkpoint, so it is not reported again.
            _ => blocks.children_if_intact(&cursor.entry, access)?.unwrap_or_else(|| {
                *is_exact = false;
                Node::default()
            }),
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
        .try_for_each(|cursors| compare(blocks, cursors, slots, is_exact))
}
