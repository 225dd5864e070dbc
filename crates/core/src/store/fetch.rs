//! Copies another member's databases by fetching only the pages that differ from the local ones.

use std::sync::Arc;

use super::Store;
use super::answers::PAGES_OF_ANSWER;
use super::blocks::Access;
use super::damage::PageId;
use super::fault::{Fault, Result, Wait};
use super::image::{Builder, Image, Name, STAGED};
use super::node::{self, Entry, FANOUT};
use super::offers::{HAS_CHECKSUM, HAS_DISK_FAULT, IN_FILES, IS_TIGHT, question};
use super::tree::{Tree, span};
use super::words::{Reader, Words};
use crate::pages::{PAGE_SIZE, Page};

const MALFORMED: Fault = Fault::Malformed("the other member's answer");

/// A connection to another member.
pub trait Peer {
    /// Sends a request to the other cluster member and returns its response. On that member, `Store::answer` handles the request.
    fn ask(&mut self, question: &[u8]) -> Result<&[u8]>;
}

fn ask(peer: &mut dyn Peer, words: impl IntoIterator<Item = u64>) -> Result<Reader<'_>> {
    let mut question = Words::default();
    question.words(words);
    peer.ask(&question.0).map(Reader)
}

/// The state that another member reports: its storage mode (memory or file) and the checksum of its databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub is_in_files: bool,
    pub has_disk_fault: bool,
    /// Whether the member's disk is nearly full.
    pub is_tight: bool,
    /// The checksum of all databases at the requested log index. None if the member has not applied that index, or it is too old.
    pub checksum: Option<u64>,
}

pub fn report_of(peer: &mut dyn Peer, index: u64) -> Result<Report> {
    let [flags, checksum] = ask(peer, [question::CHECKSUM, index])?.words().ok_or(MALFORMED)?;
    Ok(Report {
        is_in_files: flags & IN_FILES != 0,
        has_disk_fault: flags & HAS_DISK_FAULT != 0,
        is_tight: flags & IS_TIGHT != 0,
        checksum: (flags & HAS_CHECKSUM != 0).then_some(checksum),
    })
}

/// Fetches the page with this number and hash from the member `peer`. Returns None if none of that member's databases has it.
pub fn page_of(peer: &mut dyn Peer, (number, hash): PageId) -> Result<Option<Page>> {
    let mut answer = ask(peer, [question::PAGE, number.into(), hash])?;
    if answer.word().ok_or(MALFORMED)? == 0 {
        return Ok(None);
    }
    let page = Page::try_from(answer.0)
        .ok()
        .filter(|page| node::hash(number, page) == hash);
    page.map(Some).ok_or(MALFORMED)
}

/// The table of contents of an offer: a state of all databases that another member holds for this node to fetch.
pub struct Listing {
    id: u64,
    /// The log index as of which the other member offers its databases for copying.
    pub index: u64,
    /// The name, the page count, the checksum and the position in the offer of each database.
    trees: Vec<(Name, u32, u64, u64)>,
}

impl Listing {
    /// Asks `peer` for the name, size and checksum of each database in an *offer*. An offer is a frozen version of all databases,
    /// which the peer keeps so that this node can copy it. `offer` is the offer's id. If it is None, the peer creates an offer
    /// from its current state.
    pub fn of(peer: &mut dyn Peer, offer: Option<u64>) -> Result<Self> {
        let from = &mut ask(peer, [question::TREES].into_iter().chain(offer))?;
        let [id, index, count] = from.words().ok_or(MALFORMED)?;
        let trees = (0..count).map(|at| Some((from.blob()?.into(), from.half()?, from.word()?, at)));
        let trees = trees.collect::<Option<_>>().ok_or(MALFORMED)?;
        Ok(Self { id, index, trees })
    }

    /// Leaves out the databases that `image` does not have.
    pub(super) fn restrict_to(&mut self, image: &Image) {
        self.trees.retain(|(name, ..)| image.contains_key(name));
    }

    pub fn bytes(&self) -> u64 {
        self.trees.iter().map(|(_, size, ..)| u64::from(*size)).sum::<u64>() * PAGE_SIZE as u64
    }

    /// Tells `peer` that this node no longer needs the listed version of the databases, so that `peer` can release it.
    pub fn close(&self, peer: &mut dyn Peer) {
        // The offer also expires by itself.
        let _ = ask(peer, [question::DONE, self.id]);
    }
}

struct Transfer<'a> {
    store: &'a Store,
    peer: &'a mut dyn Peer,
    builder: Builder<'a>,
    /// Identifies the database that is being copied. The other member keeps a frozen version of all databases for this transfer
    /// (an `Offer`). The first number is the offer's id, and the second is the database's position in the offer.
    source: [u64; 2],
    name: Name,
    index: u64,
    wanted: Vec<PageId>,
    /// The progress callback. It receives the size in bytes of each response, and cancels the transfer by returning an error.
    progress: &'a mut dyn FnMut(u64) -> Result<()>,
}

impl Transfer<'_> {
    /// Makes some subtrees of the page tree `tree` equal to the other member's, by fetching the pages that differ. Each subtree
    /// has this `height`, and `positions` holds the zero-based index of each subtree's first page. Pages are fetched in batches,
    /// so the caller must call `fetch_wanted` afterwards to get the last batch.
    fn equalise(&mut self, tree: &mut Tree, height: u32, positions: &[u64]) -> Result<()> {
        let (blocks, access) = (&self.store.blocks, Access::cached(Wait::Disk));
        let head = [question::SUMS, self.source[0], self.source[1], height.into()];
        let mut answer = ask(self.peer, head.iter().chain(positions).copied())?;
        let sums: Option<Vec<[u64; FANOUT]>> = positions.iter().map(|_| answer.words()).collect();
        (self.progress)((positions.len() * FANOUT * 8) as u64)?;
        for (position, theirs) in positions.iter().zip(sums.ok_or(MALFORMED)?) {
            let ours = blocks.children(&tree.find(blocks, *position, height, access)?, access)?;
            let mut differing = Vec::new();
            for (at, sum) in theirs.into_iter().enumerate() {
                let start = position + at as u64 * span(height - 1);
                match (sum, height) {
                    _ if sum == ours.get(at).map_or(0, |child| child.sum) => {}
                    _ if start >= tree.size.into() => return Err(MALFORMED),
                    (0, _) => tree.put(blocks, start, height - 1, self.hole(), access)?,
                    (_, 1) => self.want(tree, (start as u32 + 1, sum))?,
                    _ => differing.push(start),
                }
            }
            if !differing.is_empty() {
                self.equalise(tree, height - 1, &differing)?;
            }
        }
        Ok(())
    }

    fn hole(&self) -> Entry {
        Entry {
            changed: self.index,
            ..Entry::default()
        }
    }

    fn want(&mut self, tree: &mut Tree, id: PageId) -> Result<()> {
        if let Some(page) = self.store.take_unapplied(&self.name, id) {
            return self.builder.put(tree, id.0, id.1, &page);
        }
        self.wanted.push(id);
        match self.wanted.len() {
            PAGES_OF_ANSWER => self.fetch_wanted(tree),
            _ => Ok(()),
        }
    }

    fn fetch_wanted(&mut self, tree: &mut Tree) -> Result<()> {
        let wanted = std::mem::take(&mut self.wanted);
        if wanted.is_empty() {
            return Ok(());
        }
        (self.progress)((wanted.len() * PAGE_SIZE) as u64)?;
        let numbers = wanted.iter().map(|(number, _)| u64::from(*number));
        let answer = ask(
            self.peer,
            [question::PAGES].into_iter().chain(self.source).chain(numbers),
        )?;
        let (pages, _) = answer.0.as_chunks();
        for (at, (number, hash)) in wanted.into_iter().enumerate() {
            let page = pages.get(at).filter(|page| node::hash(number, page) == hash);
            self.builder.put(tree, number, hash, page.ok_or(MALFORMED)?)?;
        }
        Ok(())
    }

    fn copy(&mut self, tree: &mut Tree, size: u32, sum: u64) -> Result<()> {
        self.builder.resize(tree, size)?;
        if tree.root.sum == sum {
            return Ok(());
        }
        match tree.height() {
            0 => self.want(tree, (1, sum))?,
            height => self.equalise(tree, height, &[0])?,
        }
        self.fetch_wanted(tree)?;
        self.builder.finish(tree)?;
        if tree.root.sum == sum { Ok(()) } else { Err(MALFORMED) }
    }
}

impl Store {
    /// Returns a copy-on-write snapshot of all databases as of the last applied entry.
    pub fn image(&self) -> Image {
        self.catalog.lock().image()
    }

    /// Updates the databases in `image` to match those of the member `peer`. `listing` describes that member's databases. Fetches
    /// only the pages that differ, and blocks until it is done.
    ///
    /// After an error, `image` keeps the fetched pages. A retry therefore resumes from there, even with another listing or
    /// member.
    pub fn copy_offer(
        &self,
        image: &mut Image,
        listing: &Listing,
        peer: &mut dyn Peer,
        progress: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        let mut transfer = Transfer {
            store: self,
            peer,
            builder: Builder::new(&self.blocks, listing.index),
            source: [listing.id, 0],
            name: Name::default(),
            index: listing.index,
            wanted: Vec::new(),
            progress,
        };
        for (name, size, sum, position) in &listing.trees {
            let similar = image.get(name).or_else(|| image.get(name.strip_suffix(STAGED)?));
            let mut tree = similar.cloned().unwrap_or_default();
            (transfer.name, transfer.source[1]) = (Arc::clone(name), *position);
            let copied = transfer.copy(&mut tree, *size, *sum);
            // A tree whose node is unreadable may be half resized.
            if copied != Err(Fault::DamagedNode) {
                image.insert(Arc::clone(name), tree);
            }
            copied?;
        }
        let offered: std::collections::BTreeSet<&Name> = listing.trees.iter().map(|(name, ..)| name).collect();
        image.retain(|name, _| offered.contains(name));
        Ok(())
    }
}
