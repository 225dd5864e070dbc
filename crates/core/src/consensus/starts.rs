//! Detects that a member's directory was rolled back to an earlier copy (docs/internals/adr/0020).
//!
//! Each time a member starts, it creates a unique *token*, which it and the other members store. If a peer remembers a token that
//! the member's directory lacks, the directory is a copy from before that startup.

/// The maximum number of stored tokens of this member, and also the maximum number of peers whose last token is stored. A token
/// is the unique id of one startup of a member.
const KEPT: usize = 32;
/// The number of random low bits in a token, the unique id of one startup of a member. The higher bits count that member's
/// startups. The value 0 stands for no token.
const RANDOM_BITS: u32 = 24;
const LAST_NUMBER: u64 = (1 << 24) - 1;

const WORDS: usize = 3 * KEPT + 2;
/// The size in bytes of the file `starts`. It holds 64-bit words: flags, this member's tokens, each peer's id and token, and a
/// checksum. A token is the unique id of one startup of a member.
pub const STORED_SIZE: usize = 8 * WORDS;

/// The message in which two members exchange tokens. A token is the unique id of one startup of a member. If a peer remembers a
/// token of this member that this member does not know, then this member's data directory was restored from an old copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Greeting {
    /// The unique number (*token*) that identifies the sender's latest startup, or 0 until the sender has stored it on disk.
    pub mine: u64,
    /// The token (a unique number) that the receiver created at its latest startup, as far as the sender knows.
    pub yours: u64,
    /// The value of `yours` in the last greeting from the receiver. It is a token: the unique id of one of the sender's startups.
    /// By echoing it, the sender confirms that it has checked this token against its data directory.
    ///
    /// The receiver keeps that token until it gets this confirmation, and only then replaces it with `mine`. Replacing it earlier
    /// could hide that the sender's directory was restored from an old copy.
    pub checked: u64,
}

#[derive(Clone, Copy, Default)]
struct Peer {
    id: u64,
    token: u64,
    /// The value of `Greeting::yours` in the peer's last greeting. It is a token: the unique id of one of this member's startups.
    /// This member has checked it against its data directory. This field is kept only in memory.
    checked: u64,
}

#[derive(Default)]
pub struct Starts {
    /// True if the data directory had no log when the file `starts` was created, for example after a wipe. A peer may then
    /// remember a startup of this member from before the wipe, and name it in its first message. This member has no record of
    /// that startup, but does not conclude that its directory was restored from an old copy.
    began_empty: bool,
    /// The unique ids (tokens) of this member's recent startups, newest first.
    own: [u64; KEPT],
    /// The unique id (token) of each other member's last known startup. The member that was heard from most recently is first.
    peers: [Peer; KEPT],
    current: u64,
    /// True once `current` is on disk. `current` is the unique id of this startup, and is not sent to any peer until then.
    current_is_stored: bool,
    has_changed: bool,
}

impl Starts {
    /// Loads the tokens (unique ids) of earlier startups from `stored`, the content of the file `starts`, and creates the token
    /// for this startup. A damaged file counts as missing.
    pub fn begin(stored: &[u8], has_log: bool, random: u64) -> Self {
        let mut starts = Self::decode(stored).unwrap_or_else(|| Self {
            began_empty: !has_log,
            ..Self::default()
        });
        let last = starts.own.iter().max().map_or(0, |token| token >> RANDOM_BITS);
        starts.current = (last + 1).min(LAST_NUMBER) << RANDOM_BITS | (random % (1 << RANDOM_BITS));
        starts.add_own(starts.current);
        starts
    }

    fn add_own(&mut self, token: u64) {
        self.own.rotate_right(1);
        self.own[0] = token;
        self.has_changed = true;
    }

    fn peer(&self, id: u64) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub fn greeting_for(&self, id: u64) -> Greeting {
        let peer = self.peer(id).copied().unwrap_or_default();
        Greeting {
            mine: if self.current_is_stored { self.current } else { 0 },
            yours: peer.token,
            checked: peer.checked,
        }
    }

    fn knows(&self, token: u64) -> bool {
        // The list is full, and the token is older than all of it.
        let is_forgotten = self.own.iter().all(|own| token >> RANDOM_BITS < own >> RANDOM_BITS);
        token == 0 || self.own.contains(&token) || is_forgotten
    }

    /// Returns true if this member's data directory was rolled back to an old copy: peer `from` remembers a startup of this
    /// member that the directory has no record of. The caller must then record the possible loss of log entries in the `in-doubt`
    /// file, before it passes `greeting` to `take`.
    pub fn is_set_back(&self, from: u64, greeting: Greeting) -> bool {
        !self.knows(greeting.yours) && (self.peer(from).is_some() || !self.began_empty)
    }

    /// Processes a `greeting` from peer `from`, and records the tokens that it contains. A token is the unique id of one startup
    /// of a member. Returns true if the caller must send a `Greeting` back.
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

    /// Returns the new content of the file `starts`, or None if nothing has changed. The file holds the unique ids of this
    /// member's recent startups and of each peer's last startup. Call `note_stored` after writing the file.
    pub fn to_store(&self) -> Option<[u8; STORED_SIZE]> {
        if !self.has_changed {
            return None;
        }
        let peers = self.peers.iter().flat_map(|peer| [peer.id, peer.token]);
        let words = [u64::from(self.began_empty)].into_iter().chain(self.own).chain(peers);
        let sum = checksum(words.clone());
        let mut bytes = [0; STORED_SIZE];
        for (place, word) in bytes.as_chunks_mut().0.iter_mut().zip(words.chain([sum])) {
            *place = word.to_le_bytes();
        }
        Some(bytes)
    }

    pub fn note_stored(&mut self) {
        self.has_changed = false;
        self.current_is_stored = true;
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
