//! Defines the nodes of the radix tree that holds a database's pages, their encoding on disk, and the hash of a page.

use std::sync::Arc;

use twox_hash::XxHash3_64;

use crate::frames::Frame;
use crate::pages::{LOCK_PAGE, PAGE_SIZE, Page};

/// The maximum number of children of a tree node. It is small because a commit may copy one node per level.
pub(super) const FANOUT: usize = 64;

const ENCODED_SIZE: usize = 24;
const NO_SLOT: u32 = u32::MAX;

pub(super) type Node = Arc<Vec<Entry>>;

/// Identifies a stored node by its slot and checksum, and by its sum.
pub(super) type NodeId = (u64, u64);

/// An entry in the tree that holds a database's pages. It refers to a page or to a subtree.
#[derive(Clone, Default)]
pub(super) struct Entry {
    /// The wrapping sum of the hashes of all pages in this subtree. Members with the same pages compute the same sum.
    pub(super) sum: u64,
    /// The Raft log index of the last change to this page, or to any page in this subtree.
    pub(super) changed: u64,
    pub(super) place: Place,
}

#[derive(Clone, Default)]
pub(super) enum Place {
    /// A page or subtree that takes no space. It holds only zeros if the entry's sum is 0, and is lost otherwise.
    #[default]
    Hole,
    /// A page or tree node that is stored in the page file at block position `slot`. For a tree node, `check` is the checksum of
    /// the block's bytes. The sum of page hashes (`Entry::sum`) cannot replace `check`: it covers only page contents, and would
    /// not reveal a damaged pointer to a child.
    Stored {
        slot: u32,
        check: u32,
    },
    Page(Frame),
    Node(Node),
}

/// Returns a page's hash. It is 0 for a page of zeros, so that a hole and a page that was written with zeros are equal.
pub(super) fn hash(number: u32, page: &Page) -> u64 {
    hash_given(number, page, None)
}

/// Like `hash`, but does not hash the page again if its XXH3 hash is `known`.
pub(super) fn hash_given(number: u32, page: &Page, known: Option<u64>) -> u64 {
    let (words, _) = page.as_chunks::<16>();
    match words.iter().all(|word| *word == [0; 16]) {
        true => 0,
        false => mix(number.into(), known.unwrap_or_else(|| XxHash3_64::oneshot(page))).max(1),
    }
}

/// Returns the XXH3 hash of `bytes`, mixed with `seed`. This is 10% faster than passing the seed to XXH3.
pub(super) fn checksum(seed: u64, bytes: &[u8]) -> u64 {
    mix(seed, XxHash3_64::oneshot(bytes))
}

fn mix(seed: u64, hash: u64) -> u64 {
    let mixed = (hash ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

impl Entry {
    /// Returns the tree entry for a page. SQLite's lock-byte page, which holds no data, is always stored as zeros, because
    /// different implementations of dqlite may write different bytes to it.
    pub(super) fn of_page(number: u32, hash: u64, frame: Frame, changed: u64) -> Self {
        let (sum, place) = match number {
            LOCK_PAGE => (0, Place::Hole),
            _ => (hash, Place::Page(frame)),
        };
        Self { sum, changed, place }
    }

    /// Returns the entry for a page or subtree whose content is unknown. Reading it fails until it is overwritten.
    pub(super) fn lost(changed: u64) -> Self {
        Self {
            sum: 1,
            changed,
            place: Place::Hole,
        }
    }

    pub(super) fn node_id(&self) -> NodeId {
        let [sum, _, place] = self.words();
        (place, sum)
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.place, Place::Page(_) | Place::Node(_))
    }

    pub(super) fn slot(&self) -> Option<u32> {
        match self.place {
            Place::Stored { slot, .. } => Some(slot),
            _ => None,
        }
    }

    /// Encodes this tree entry as three 64-bit words. Its `place` must be `Place::Stored` (on disk) or `Place::Hole` (all zeros).
    pub(super) fn words(&self) -> [u64; 3] {
        let (slot, check) = match self.place {
            Place::Stored { slot, check } => (slot, check),
            _ => (NO_SLOT, 0),
        };
        [self.sum, self.changed, u64::from(slot) | u64::from(check) << 32]
    }

    pub(super) fn from_words([sum, changed, place]: [u64; 3]) -> Self {
        let place = match (place as u32, (place >> 32) as u32) {
            (NO_SLOT, _) => Place::Hole,
            (slot, check) => Place::Stored { slot, check },
        };
        Self { sum, changed, place }
    }
}

pub(super) fn sum_of(children: &[Entry]) -> u64 {
    children.iter().fold(0, |sum, child| sum.wrapping_add(child.sum))
}

/// Encodes a node of the page tree into `block`, and returns the block's checksum. The encoding is the number of children,
/// followed by three 64-bit words per child. Each child must already be on disk, or be a hole (all zeros).
pub(super) fn encode(children: &[Entry], block: &mut Page) -> u32 {
    debug_assert!(children.len() <= FANOUT);
    block.fill(0);
    let words = children.iter().flat_map(Entry::words);
    let (places, _) = block.as_chunks_mut::<8>();
    for (place, word) in places.iter_mut().zip([children.len() as u64].into_iter().chain(words)) {
        *place = word.to_le_bytes();
    }
    checksum(0, block) as u32
}

/// Decodes a tree node. Returns None unless the block's checksum is `check` and its children's hashes add up to `sum`.
pub(super) fn decode(block: &[u8; PAGE_SIZE], check: u32, sum: u64) -> Option<Node> {
    let (count, rest) = block.split_first_chunk()?;
    let count = usize::try_from(u64::from_le_bytes(*count)).ok()?;
    if count > FANOUT || checksum(0, block) as u32 != check {
        return None;
    }
    let entry = |bytes: &[u8; ENCODED_SIZE]| {
        let (words, _) = bytes.as_chunks();
        Entry::from_words([0, 1, 2].map(|at| u64::from_le_bytes(words[at])))
    };
    let children: Vec<Entry> = rest.as_chunks().0[..count].iter().map(entry).collect();
    (sum_of(&children) == sum).then(|| Arc::new(children))
}

/// Decodes a node in which one bit has flipped, by trying each bit. That takes some milliseconds, and saves all pages below it.
pub(super) fn correct(block: &mut Page, check: u32, sum: u64) -> Option<Node> {
    const USED: usize = 8 + FANOUT * ENCODED_SIZE;
    block[USED..].fill(0);
    let end = block.iter().rposition(|byte| *byte != 0).unwrap_or(0) + ENCODED_SIZE;
    decode(block, check, sum).or_else(|| {
        (0..8 * end).find_map(|bit| {
            block[bit / 8] ^= 1 << (bit % 8);
            let node = decode(block, check, sum);
            block[bit / 8] ^= 1 << (bit % 8);
            node
        })
    })
}
