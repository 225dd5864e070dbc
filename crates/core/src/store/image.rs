//! Holds the page trees of all databases at one moment, and converts them from and to dqlite's snapshots (storage format 1).
//!
//! A snapshot in that format holds a format number and the number of databases. For each database it then holds the name, the
//! lengths of the main file and of the WAL, and the bytes of both. Only dqlite before 1.17 stores a WAL.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use super::blocks::{Access, Blocks};
use super::fault::{Fault, Result, Wait};
use super::node::{self, Entry, Place};
use super::tree::{Tree, span};
use super::writer::Writer;
use crate::frames::Frame;
use crate::pages::{Field, LOCK_PAGE, PAGE_SIZE, Page};

pub(crate) type Name = Arc<[u8]>;

/// The page trees of all databases, by name. An unfinished large transaction has its own tree, whose name ends with `STAGED`.
pub type Image = BTreeMap<Name, Tree>;

/// A snapshot may include an unfinished transaction that spans several log entries. It stores that transaction under the
/// database's name plus this suffix. No client can open a database with such a name.
pub(super) const STAGED: &[u8] = b"\x01/staged";

/// The format number at the start of a snapshot that contains the pages themselves.
pub(crate) const FORMAT: u64 = 1;

const LONGEST_NAME: usize = 1024;
const MALFORMED: Fault = Fault::Malformed("the snapshot");

/// Strips the `file:` prefix and the parameters from a database name. A go-dqlite leader accepts such URIs as names.
pub(super) fn plain_name(name: &[u8]) -> &[u8] {
    match name.strip_prefix(b"file:") {
        Some(uri) if !name.ends_with(STAGED) => uri.split(|byte| b"?#".contains(byte)).next().unwrap_or(uri),
        _ => name,
    }
}

pub(crate) fn bytes_of(image: &Image) -> u64 {
    image.values().map(|tree| u64::from(tree.size)).sum::<u64>() * PAGE_SIZE as u64
}

/// Returns the name of the database to which a tree of an `Image` belongs.
pub(super) fn database_of(tree: &[u8]) -> &[u8] {
    tree.strip_suffix(STAGED).unwrap_or(tree)
}

fn array<const N: usize>(from: &mut dyn Read) -> Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map_err(|_| MALFORMED)?;
    Ok(bytes)
}

fn word(from: &mut dyn Read) -> Result<u64> {
    array(from).map(u64::from_le_bytes)
}

fn name(from: &mut dyn Read) -> Result<Name> {
    let mut name = Vec::new();
    while name.len() < LONGEST_NAME {
        let word = array::<8>(from)?;
        name.extend(word.iter().take_while(|byte| **byte != 0));
        if word.contains(&0) {
            return Ok(plain_name(&name).into());
        }
    }
    Err(MALFORMED)
}

/// Builds the page trees of databases from pages that arrive one by one. If the databases are stored on disk, the builder writes
/// the pages there in batches, to limit memory use.
pub(super) struct Builder<'a> {
    blocks: &'a Blocks,
    /// The log index that is recorded as the last change of each new page.
    changed: u64,
    writer: Option<Writer<'a>>,
    /// The number of pages added since the last flush to disk.
    resident: usize,
}

impl<'a> Builder<'a> {
    pub(super) fn new(blocks: &'a Blocks, changed: u64) -> Self {
        Self {
            blocks,
            changed,
            writer: Writer::new(blocks),
            resident: 0,
        }
    }

    /// Stores `page`, whose hash is `hash`, as page `number` of `tree`. The tree's size must already be at least `number`.
    pub(super) fn put(&mut self, tree: &mut Tree, number: u32, hash: u64, page: &Page) -> Result<()> {
        const PAGES_PER_FLUSH: usize = 2048;
        let entry = Entry::of_page(number, hash, self.blocks.frame(page)?, self.changed);
        tree.put(self.blocks, u64::from(number) - 1, 0, entry, Access::cached(Wait::Disk))?;
        self.resident += 1;
        if self.resident >= crate::variation::tunable(PAGES_PER_FLUSH) {
            self.finish(tree)?;
            self.resident = 0;
            // Otherwise the kernel would collect gigabytes, and the log's next sync would wait for them.
            self.blocks.file.as_ref().map_or(Ok(()), |file| file.sync())?;
        }
        Ok(())
    }

    pub(super) fn add(&mut self, tree: &mut Tree, number: u32, page: &Page) -> Result<()> {
        self.put(tree, number, node::hash(number, page), page)
    }

    pub(super) fn resize(&self, tree: &mut Tree, size: u32) -> Result<()> {
        tree.resize(self.blocks, size, self.changed, Access::cached(Wait::Disk))
    }

    /// Moves the pages of `tree` from memory to disk. Does nothing if the databases are kept in memory.
    pub(super) fn finish(&mut self, tree: &mut Tree) -> Result<()> {
        if let Some(writer) = &mut self.writer {
            let written = writer.write(tree)?;
            writer.flush()?;
            writer.nodes.clear();
            *tree = written;
        }
        Ok(())
    }
}

/// Reads a snapshot in dqlite's format, whose format number was already consumed. `index` is the snapshot's log index.
pub(super) fn import(blocks: &Blocks, from: &mut dyn Read, index: u64) -> Result<Image> {
    let mut image = Image::new();
    import_into(&mut image, blocks, from, index).map(|()| image)
}

/// Like `import`. After an error, `image` has the pages that were read before it.
pub(super) fn import_into(image: &mut Image, blocks: &Blocks, from: &mut dyn Read, index: u64) -> Result<()> {
    let mut builder = Builder::new(blocks, index);
    for _ in 0..word(from)? {
        let (name, bytes, wal_bytes) = (name(from)?, word(from)?, word(from)?);
        let size = u32::try_from(bytes / PAGE_SIZE as u64).ok();
        let size = size
            .filter(|_| bytes.is_multiple_of(PAGE_SIZE as u64))
            .ok_or(MALFORMED)?;
        let (mut tree, mut page) = (Tree::default(), [0; PAGE_SIZE]);
        builder.resize(&mut tree, size)?;
        for number in 1..=size {
            if from.read_exact(&mut page).is_err() {
                builder.resize(&mut tree, number - 1)?;
                image.insert(name, tree);
                return Err(MALFORMED);
            }
            builder.add(&mut tree, number, &page)?;
        }
        import_wal(&mut builder, &mut tree, from, wal_bytes)?;
        tree.read(blocks, 1, &mut page, Access::once(Wait::Disk))?;
        if !name.ends_with(STAGED) {
            // Other engines also store databases that were deleted, or opened and never written.
            let is_unwritten = tree.size == 1 && Field::ChangeCounter.get(&page) <= 1;
            match Field::Size.get(&page).min(tree.size) {
                0 => continue,
                _ if is_unwritten => continue,
                size => builder.resize(&mut tree, size)?,
            }
        }
        builder.finish(&mut tree)?;
        image.insert(name, tree);
    }
    Ok(())
}

/// Applies the frames of a WAL. The last one must be a commit, and every page by which the database grows must be there.
fn import_wal(builder: &mut Builder<'_>, tree: &mut Tree, from: &mut dyn Read, bytes: u64) -> Result<()> {
    const HEADER: u64 = 32;
    const FRAME: u64 = 24 + PAGE_SIZE as u64;
    for _ in 0..bytes.min(HEADER) {
        array::<1>(from)?;
    }
    let frames = bytes.saturating_sub(HEADER);
    let (old_size, mut size) = (tree.size, tree.size);
    let mut added = std::collections::BTreeSet::from([LOCK_PAGE]);
    for _ in 0..frames / FRAME {
        let number = u32::from_be_bytes(array(from)?);
        size = u32::from_be_bytes(array(from)?);
        array::<16>(from)?;
        if number == 0 {
            return Err(MALFORMED);
        }
        builder.resize(tree, tree.size.max(number))?;
        builder.add(tree, number, &array(from)?)?;
        added.insert(number);
    }
    let is_whole = frames.is_multiple_of(FRAME) && (size > 0 || frames == 0);
    if !is_whole || !(old_size..size).all(|position| added.contains(&(position + 1))) {
        return Err(MALFORMED);
    }
    builder.resize(tree, size)
}

/// Copies all pages of `image` from the storage `from` to the storage `to`, and marks them as changed at log index `index`.
///
/// A damaged page or tree node keeps only its hash, and is reported to `to`, so that the usual repair fetches it.
pub(super) fn copy(image: &Image, from: &Blocks, to: &Blocks, index: u64) -> Result<Image> {
    let (mut copies, mut builder, mut page) = (Image::new(), Builder::new(to, index), [0; PAGE_SIZE]);
    let access = Access::once(Wait::Disk);
    for (name, tree) in image {
        let mut copy = Tree::default();
        builder.resize(&mut copy, tree.size)?;
        let (mut position, path) = (0, Access::cached(Wait::Disk));
        while position < u64::from(tree.size) {
            let reachable = |height| Some((height, tree.find(from, position, height, path).ok()?));
            let (height, entry) = (0..=tree.height()).find_map(reachable).ok_or(Fault::DamagedNode)?;
            let (number, start) = (position as u32 + 1, position - position % span(height));
            if height == 0 && from.read_original(&entry, number, &mut page, access)? {
                builder.put(&mut copy, number, entry.sum, &page)?;
            } else {
                let lost = Entry {
                    sum: entry.sum,
                    ..Entry::lost(index)
                };
                match height {
                    0 => drop(to.read(&lost, number, &mut page, access)),
                    _ => drop(to.children(&lost, access)),
                }
                copy.put(to, start, height, lost, path)?;
            }
            position = start + span(height);
        }
        copies.insert(Arc::clone(name), copy);
    }
    Ok(copies)
}

/// The content of a snapshot file as a sequence of byte slices. Pages are held by reference, so that they need not be copied.
#[derive(Default)]
pub struct Export {
    /// The snapshot's sections in order, each as (header bytes, pages).
    parts: Vec<(Vec<u8>, Vec<Frame>)>,
}

impl Export {
    pub fn of_bytes(bytes: Vec<u8>) -> Self {
        Self {
            parts: vec![(bytes, Vec::new())],
        }
    }

    /// Serializes `image` in dqlite's snapshot format. Verifies every page, and loads pages from disk into memory.
    pub(super) fn of_image(blocks: &Blocks, image: &Image) -> Result<Self> {
        let head = [FORMAT, image.len() as u64].map(u64::to_le_bytes);
        let (mut export, mut page) = (Self::of_bytes(head.concat()), [0; PAGE_SIZE]);
        let access = Access::once(Wait::Repair);
        for (name, tree) in image {
            let mut header = name.to_vec();
            header.resize((name.len() + 1).next_multiple_of(8), 0);
            header.extend(
                [u64::from(tree.size) * PAGE_SIZE as u64, 0]
                    .map(u64::to_le_bytes)
                    .as_flattened(),
            );
            let mut frames = Vec::new();
            frames.try_reserve_exact(tree.size as usize)?;
            tree.walk((blocks, access), 1, &|_| true, &mut |number, entry| {
                frames.push(match &entry.place {
                    Place::Page(frame) if node::hash(number, frame) == entry.sum => frame.clone(),
                    _ => {
                        blocks.read(entry, number, &mut page, access)?;
                        blocks.frame(&page)?
                    }
                });
                Ok(true)
            })?;
            export.parts.push((header, frames));
        }
        Ok(export)
    }

    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().flat_map(|(header, frames)| {
            let pages = frames.iter().map(|frame| frame.as_slice());
            std::iter::once(header.as_slice()).chain(pages)
        })
    }
}
