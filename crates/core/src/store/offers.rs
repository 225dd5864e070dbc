//! Answers other members' requests for this node's pages (REPLICA, docs/internals/protocol.md, 5.12).
//!
//! An *offer* is a fixed state of all databases, held while another member fetches the pages in which its own databases differ.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Store;
use super::answers::{Answer, PAGES_OF_ANSWER};
use super::blocks::Access;
use super::fault::{Fault, Result, Wait};
use super::image::{Export, Image, Name, bytes_of};
use super::node::FANOUT;
use super::tree::Tree;
use super::words::{Reader, Words};
use crate::pages::{DiskState, PAGE_SIZE};
use crate::variation::random;

/// The subtypes of the REPLICA request, with which a member asks another for checksums or pages. The subtype is the first 64-bit
/// word of the request's payload.
pub(super) mod question {
    pub(in crate::store) const CHECKSUM: u64 = 1;
    pub(in crate::store) const TREES: u64 = 2;
    pub(in crate::store) const SUMS: u64 = 3;
    pub(in crate::store) const PAGES: u64 = 4;
    pub(in crate::store) const DONE: u64 = 5;
    pub(in crate::store) const PAGE: u64 = 6;
}

/// A flag in the response to a `CHECKSUM` request. It is set if this node keeps its databases on disk rather than in memory.
pub(super) const IN_FILES: u64 = 1;
pub(super) const HAS_CHECKSUM: u64 = 2;
pub(super) const HAS_DISK_FAULT: u64 = 4;
pub(super) const IS_TIGHT: u64 = 8;

/// How long this node keeps an unused offer (a fixed state of all databases, held for another member to fetch).
const EXPIRY: Duration = Duration::from_secs(60);

const MALFORMED: Fault = Fault::Malformed("the question");

pub struct Offer {
    pub id: u64,
    index: u64,
    trees: Vec<(Name, Tree)>,
    /// The total size in bytes of the databases that this offer makes available to another member.
    pub total: u64,
    pub sent: AtomicU64,
    pub is_done: AtomicBool,
    used: Mutex<Instant>,
}

impl Offer {
    /// Returns the time since the last request from the member that is copying this set of databases.
    pub fn idle_time(&self) -> Duration {
        self.used.lock().elapsed()
    }
}

impl Store {
    /// Keeps the current state of all databases (an *offer*) for another member to fetch, until `withdraw` is called or the offer
    /// expires. Fails while this node's databases are being repaired.
    pub fn offer(&self) -> Result<Arc<Offer>> {
        let catalog = self.catalog.lock();
        if !self.is_sound() {
            return Err(Fault::Refused("this member's databases are being repaired".into()));
        }
        let image = catalog.image();
        let offer = Arc::new(Offer {
            id: random().max(1),
            index: catalog.applied.0,
            total: bytes_of(&image),
            trees: image.into_iter().collect(),
            sent: AtomicU64::new(0),
            is_done: AtomicBool::new(false),
            used: Mutex::new(Instant::now()),
        });
        self.offers.lock().push(Arc::clone(&offer));
        Ok(offer)
    }

    pub fn withdraw(&self, id: u64) {
        self.offers.lock().retain(|offer| offer.id != id);
    }

    /// Drops the expired offers. An offer is a state of all databases, kept for another member to fetch. It expires after
    /// `EXPIRY` without a request, unless other code on this node still holds a reference to it.
    pub fn withdraw_expired(&self) {
        let is_wanted = |offer: &Arc<Offer>| Arc::strong_count(offer) > 1 || offer.idle_time() < EXPIRY;
        self.offers.lock().retain(is_wanted);
    }

    /// Converts `offer` to a full Raft snapshot, for a member that cannot fetch individual pages. `offer` is a fixed state of all
    /// databases. This call may block, and it loads all pages into memory.
    pub fn export_offer(&self, offer: &Offer) -> Result<Export> {
        Export::of_image(&self.blocks, &offer.trees.iter().cloned().collect::<Image>())
    }

    fn find_offer(&self, from: &mut Reader<'_>) -> Result<Arc<Offer>> {
        let id = from.word().ok_or(MALFORMED)?;
        let offer = self.offers.lock().iter().find(|offer| offer.id == id).cloned();
        let offer = offer.ok_or_else(|| Fault::Refused("the member no longer has that state".into()))?;
        *offer.used.lock() = Instant::now();
        Ok(offer)
    }

    /// Returns the response to a REPLICA request, with which another member asks for this node's checksums or database pages.
    pub fn answer(&self, question: &[u8]) -> Result<Answer> {
        let from = &mut Reader(question);
        let mut out = Words::default();
        match from.word().ok_or(MALFORMED)? {
            question::CHECKSUM => {
                let checksum = self.catalog.lock().checksum_at(from.word().ok_or(MALFORMED)?);
                // A member that is being repaired has no say.
                let checksum = checksum.filter(|_| self.is_sound());
                let flags = u64::from(self.is_in_files()) * IN_FILES + u64::from(checksum.is_some()) * HAS_CHECKSUM;
                let disk = u64::from(self.disk_state() != DiskState::Ok) * HAS_DISK_FAULT
                    + u64::from(self.is_tight()) * IS_TIGHT;
                out.words([flags + disk, checksum.unwrap_or(0)]);
            }
            question::TREES => {
                let offer = if from.0.is_empty() {
                    self.offer()
                } else {
                    self.find_offer(from)
                }?;
                out.words([offer.id, offer.index, offer.trees.len() as u64]);
                for (name, tree) in &offer.trees {
                    out.blob(name);
                    out.words([tree.size.into(), tree.root.sum]);
                }
            }
            question::SUMS => return sums(self.find_offer(from)?, from).ok_or(MALFORMED),
            question::PAGES => return pages(self.find_offer(from)?, from).ok_or(MALFORMED),
            question::DONE => {
                let offer = self.find_offer(from)?;
                offer.is_done.store(true, Relaxed);
                self.withdraw(offer.id);
                out.words([0]);
            }
            question::PAGE => return self.page_by_hash(from).ok_or(MALFORMED),
            _ => return Err(MALFORMED),
        }
        Ok(Answer::new(out.0.len(), move |_, room, _| {
            room.bytes(&out.0);
            Ok(())
        }))
    }

    /// Answers a `PAGE` request by searching all databases for a page with the given number and hash. The response is the 64-bit
    /// value 1 followed by the page, or the value 0 if there is no such page.
    fn page_by_hash(&self, from: &mut Reader<'_>) -> Option<Answer> {
        let (number, hash, image) = (from.half()?, from.word()?, self.catalog.lock().image());
        Some(Answer::new(8 + PAGE_SIZE, move |blocks, out, wait| {
            // The repair of this node's page may itself wait for the member that asks.
            let (access, mut page) = (Access::cached(wait.min(Wait::Disk)), [0; PAGE_SIZE]);
            for tree in image.values() {
                let entry = match tree.find(blocks, u64::from(number).wrapping_sub(1), 0, access) {
                    Err(Fault::DamagedNode) => continue,
                    found => found?,
                };
                if entry.sum == hash {
                    blocks.read(&entry, number, &mut page, access)?;
                    out.words([1]);
                    out.bytes(&page);
                    return Ok(());
                }
            }
            out.words([0]);
            Ok(())
        }))
    }
}

/// Returns the page tree of the database that a request asks for. `offer` is the fixed state of all databases that another member
/// is fetching. The next word in `from` is the database's position in `offer`.
fn tree_of(offer: &Offer, from: &mut Reader<'_>) -> Option<Tree> {
    offer.trees.get(from.half()? as usize).map(|(_, tree)| tree.clone())
}

fn remaining_words(from: &mut Reader<'_>, most: usize) -> Option<Vec<u64>> {
    (from.0.len() <= 8 * most).then(|| std::iter::from_fn(|| from.word()).collect())
}

/// Answers a `SUMS` request. The request lists nodes of a database's page tree, and the response holds the checksums of each
/// node's children. Returns None if the request is malformed.
fn sums(offer: Arc<Offer>, from: &mut Reader<'_>) -> Option<Answer> {
    let (tree, height) = (tree_of(&offer, from)?, from.half()?);
    let positions = remaining_words(from, FANOUT).filter(|_| (1..=tree.height()).contains(&height))?;
    Some(Answer::new(positions.len() * FANOUT * 8, move |blocks, out, wait| {
        let access = Access::cached(wait);
        for position in &positions {
            let children = blocks.children(&tree.find(blocks, *position, height, access)?, access)?;
            out.words((0..FANOUT).map(|at| children.get(at).map_or(0, |child| child.sum)));
        }
        offer.sent.fetch_add(out.size as u64, Relaxed);
        Ok(())
    }))
}

/// Answers a `PAGES` request with the contents of the requested pages. Returns None if the request is malformed.
fn pages(offer: Arc<Offer>, from: &mut Reader<'_>) -> Option<Answer> {
    let (tree, numbers) = (tree_of(&offer, from)?, remaining_words(from, PAGES_OF_ANSWER)?);
    Some(Answer::new(numbers.len() * PAGE_SIZE, move |blocks, out, wait| {
        if wait != Wait::No {
            tree.prefetch(blocks, numbers.iter().map(|number| *number as u32));
        }
        for number in &numbers {
            tree.read(blocks, *number as u32, out.next(), Access::once(wait))?;
        }
        offer.sent.fetch_add(out.size as u64, Relaxed);
        Ok(())
    }))
}
