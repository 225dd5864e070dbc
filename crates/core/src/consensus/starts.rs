//! Detects that a member's directory was rolled back to an earlier copy (docs/internals/adr/0020).
//!
//! A member creates a unique *token* at each start, and once a minute while its log grows. It and the other members store that
//! token. If a peer remembers a token that the member's directory lacks, the directory is a copy from before that token.

use crate::variation::{self, keeps, tunable};

/// The maximum number of stored tokens of this member, and also the maximum number of peers whose last token is stored.
const KEPT: usize = 32;
/// The number of random low bits in a token. The higher bits count the member's tokens, and suffice for 31 years of writes.
/// The value 0 stands for no token.
const RANDOM_BITS: u32 = 24;
const LAST_NUMBER: u64 = (1 << 24) - 1;
/// The least time between two tokens of one run, in tenths of a second. Each token costs every member a small synced file.
const RENEWAL_TENTHS: usize = 600;

const WORDS: usize = 3 * KEPT + 2;
/// The size in bytes of the file `starts`. It holds 64-bit words: flags, this member's tokens, each peer's id and token, and a
/// checksum.
pub const STORED_SIZE: usize = 8 * WORDS;

/// The message in which two members exchange tokens. If a peer remembers a token of this member that this member does not know,
/// then this member's data directory was restored from an old copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Greeting {
    /// The newest token that the sender has stored on disk since its start, or 0.
    pub mine: u64,
    /// The receiver's newest token, as far as the sender knows.
    pub yours: u64,
    /// The value of `yours` in the last greeting from the receiver. By echoing it, the sender confirms that it has checked this
    /// token against its data directory.
    ///
    /// The receiver keeps that token until it gets this confirmation, and only then replaces it with `mine`. Replacing it earlier
    /// could hide that the sender's directory was restored from an old copy.
    pub checked: u64,
}

#[derive(Clone, Copy, Default)]
struct Peer {
    id: u64,
    token: u64,
    /// The value of `Greeting::yours` in the peer's last greeting. This member has checked it against its data directory. This
    /// field is kept only in memory.
    checked: u64,
}

#[derive(Default)]
pub struct Starts {
    /// True if the data directory had no log when the file `starts` was created, for example after a wipe. A peer may then
    /// remember a token of this member from before the wipe, and name it in its first message. This member has no record of
    /// that token, but does not conclude that its directory was restored from an old copy.
    began_empty: bool,
    /// This member's largest tokens, in descending order.
    own: [u64; KEPT],
    /// Each other member's last known token. The member that was heard from most recently is first.
    peers: [Peer; KEPT],
    newest: u64,
    /// The value of `newest` in the write that is under way.
    writing: Option<u64>,
    /// The newest token of this run that is on disk, or 0.
    stored: u64,
    /// The time in milliseconds and the log's last index when `newest` was created.
    created_at: Option<(u64, u64)>,
    has_changed: bool,
}

impl Starts {
    /// Loads the earlier tokens from `stored`, the content of the file `starts`, and creates the token for this start. A damaged
    /// file counts as missing.
    pub fn begin(stored: &[u8], has_log: bool, random: u64) -> Self {
        let mut starts = Self::decode(stored).unwrap_or_else(|| Self {
            began_empty: !has_log,
            ..Self::default()
        });
        starts.create_token(random);
        starts
    }

    /// Creates a token if the log has changed since the last one, and that is a minute old. Returns true if it has.
    #[inline]
    pub fn renew(&mut self, last_index: u64, now_ms: u64) -> bool {
        let (time, index) = *self.created_at.get_or_insert((now_ms, last_index));
        let is_due = last_index != index && now_ms.saturating_sub(time) >= 100 * tunable(RENEWAL_TENTHS) as u64;
        if is_due {
            self.created_at = Some((now_ms, last_index));
            self.create_token(variation::random());
        }
        is_due
    }

    fn create_token(&mut self, random: u64) {
        let last = self.own.iter().max().map_or(0, |token| token >> RANDOM_BITS);
        self.newest = (last + 1).min(LAST_NUMBER) << RANDOM_BITS | (random % (1 << RANDOM_BITS));
        self.add_own(self.newest);
    }

    /// Adds a token and drops the smallest one, so that `knows` recognizes each dropped one by its size. It sorts first, because
    /// 0.10 stores tokens in the order of their arrival.
    fn add_own(&mut self, token: u64) {
        self.own.sort_unstable_by(|a, b| b.cmp(a));
        self.own[KEPT - 1] = self.own[KEPT - 1].max(token);
        self.own.sort_unstable_by(|a, b| b.cmp(a));
        self.has_changed = true;
    }

    fn peer(&self, id: u64) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub fn greeting_for(&self, id: u64) -> Greeting {
        let peer = self.peer(id).copied().unwrap_or_default();
        Greeting {
            mine: if keeps("token_stored_first") {
                self.stored
            } else {
                self.newest
            },
            yours: peer.token,
            checked: peer.checked,
        }
    }

    fn knows(&self, token: u64) -> bool {
        // The list is full, and the token is smaller than all of it.
        let is_forgotten = token < self.own[KEPT - 1];
        token == 0 || self.own.contains(&token) || is_forgotten
    }

    /// Returns true if this member's data directory was rolled back to an old copy: peer `from` remembers a token of this
    /// member that the directory has no record of. The caller must then record the possible loss of log entries in the `in-doubt`
    /// file, before it passes `greeting` to `take`.
    pub fn is_set_back(&self, from: u64, greeting: Greeting) -> bool {
        !self.knows(greeting.yours) && (self.peer(from).is_some() || !self.began_empty)
    }

    /// Processes a `greeting` from peer `from`, and records the tokens that it contains. Returns true if the caller must send a
    /// `Greeting` back.
    pub fn take(&mut self, from: u64, greeting: Greeting) -> bool {
        if !self.knows(greeting.yours) {
            self.add_own(greeting.yours);
        }
        let before = self.greeting_for(from);
        let place = self.peers.iter().position(|peer| peer.id == from);
        self.peers[..=place.unwrap_or(KEPT - 1)].rotate_right(1);
        let may_replace = greeting.mine != 0 && (before.yours == 0 || before.yours == greeting.checked);
        let token = if may_replace { greeting.mine } else { before.yours };
        self.peers[0] = Peer {
            id: from,
            token,
            checked: greeting.yours,
        };
        self.has_changed |= place.is_none() || token != before.yours;
        self.greeting_for(from) != before
    }

    /// Returns false until the first write of this run has succeeded.
    pub fn has_stored_token(&self) -> bool {
        self.stored != 0
    }

    /// Returns the new content of the file `starts`, or None if nothing has changed or a write is under way. Call `end_write`
    /// after writing the file.
    pub fn begin_write(&mut self) -> Option<[u8; STORED_SIZE]> {
        if !self.has_changed || self.writing.is_some() {
            return None;
        }
        (self.has_changed, self.writing) = (false, Some(self.newest));
        let peers = self.peers.iter().flat_map(|peer| [peer.id, peer.token]);
        let words = [u64::from(self.began_empty)].into_iter().chain(self.own).chain(peers);
        let sum = checksum(words.clone());
        let mut bytes = [0; STORED_SIZE];
        for (place, word) in bytes.as_chunks_mut().0.iter_mut().zip(words.chain([sum])) {
            *place = word.to_le_bytes();
        }
        Some(bytes)
    }

    /// Returns true if a new token has reached the disk, which the peers need to learn.
    pub fn end_write(&mut self, has_succeeded: bool) -> bool {
        let written = self.writing.take().filter(|_| has_succeeded);
        self.has_changed |= !has_succeeded;
        written.is_some_and(|token| std::mem::replace(&mut self.stored, token) != token)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let chunks: &[[u8; 8]; WORDS] = bytes.as_chunks().0.try_into().ok()?;
        let words = chunks.map(u64::from_le_bytes);
        (checksum(words[..WORDS - 1].iter().copied()) == words[WORDS - 1]).then(|| Self {
            began_empty: words[0] & 1 != 0,
            own: std::array::from_fn(|i| words[1 + i]),
            peers: std::array::from_fn(|i| Peer {
                id: words[1 + KEPT + 2 * i],
                token: words[2 + KEPT + 2 * i],
                checked: 0,
            }),
            ..Self::default()
        })
    }
}

/// Computes FNV-1a over 64-bit words. Each step is a bijection, so changing one word always changes the result.
fn checksum(words: impl Iterator<Item = u64>) -> u64 {
    words.fold(0xcbf2_9ce4_8422_2325, |sum, word| {
        (sum ^ word).wrapping_mul(0x100_0000_01b3)
    })
}

#[cfg(test)]
mod tests;
