//! Decides how long a leader waits for a member that receives a snapshot or a long log, and how much log it keeps for it.

/// How long a member may show no progress while it installs a snapshot, beyond the time for its size.
const INSTALL_MS: u64 = 50_000;
/// The same while it receives entries. It answers then, unless its disk or its loop is busy.
const FOLLOW_MS: u64 = 30_000;
/// The time without a request after which a member has given up an offer.
const OFFER_MS: u64 = 10_000;
/// For so long after a snapshot, beyond the time for its size, a rejection is taken for that of a heartbeat.
const REJECTION_MS: u64 = 5000;
/// The lowest speed at which a member stores a snapshot and loads it. It does not answer meanwhile.
const INSTALL_BYTES_PER_MS: u64 = 10_000;

const KEPT_BYTES: u64 = 64 << 20;
const MOST_KEPT_BYTES: u64 = 1 << 30;

/// Returns the bytes of log that stay in memory for a member that is behind. One that catches up gets as much as the `data`.
pub fn kept_log_bytes(catches_up: bool, data: u64, spare_memory: u64) -> u64 {
    let wanted = if catches_up { data } else { 0 };
    wanted.clamp(KEPT_BYTES, MOST_KEPT_BYTES).min(spare_memory)
}

/// The stage of a member that catches up. The member itself reports the last two, and the leader the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub enum Stage {
    /// The leader is sending a snapshot. Progress counts bytes.
    #[default]
    Sending,
    /// The connection has ended, and the leader will retry.
    Failed,
    /// As `Failed`, but the leader has ended the connection to stay within its memory limit.
    BrokenOff,
    /// The member has received the snapshot.
    Installing,
    /// The leader is sending log entries.
    Following,
    /// The member has all entries that existed when they were counted.
    CaughtUp,
    /// This node is receiving a snapshot. Progress counts bytes.
    Receiving,
    /// The snapshot is in this node's databases.
    Installed,
}

/// A member's progress.
#[derive(Default)]
#[repr(C)]
pub struct CatchUp {
    pub stage: Stage,
    /// Bytes of a snapshot, or entries.
    pub done: u64,
    pub total: u64,
    /// The size of the snapshot, or 0.
    pub size: u64,
    pub moved_at: u64,
    /// The first and the last index of the entries that the member lacks.
    pub from: u64,
    pub target: u64,
}

/// The state of the member, as the leader sees it.
#[derive(Default)]
#[repr(C)]
pub struct Sighting {
    pub matched: u64,
    pub last_index: u64,
    pub sent_bytes: u64,
    /// The time since the member's last request for pages of its offer.
    pub idle_ms: u64,
    pub has_offer: bool,
    pub has_fetched: bool,
    /// Raft waits for the answer to a snapshot.
    pub is_awaited: bool,
    /// The leader has dropped the snapshot to stay within its memory limit.
    pub lacks_memory: bool,
}

impl CatchUp {
    /// Updates the progress. Returns false if there is nothing to watch any more.
    pub fn advance(&mut self, seen: &Sighting, now: u64) -> bool {
        match self.stage {
            Stage::Sending if seen.has_offer => return self.fetch(seen, now),
            Stage::Sending => self.reach(seen.sent_bytes.max(self.done), now),
            Stage::Installing if seen.is_awaited => return self.may_install(INSTALL_MS, now),
            Stage::Installing => {
                (self.stage, self.moved_at) = (Stage::Following, now);
                (self.from, self.target, self.done) = (seen.matched, seen.last_index, 0);
                self.total = self.target.saturating_sub(self.from);
            }
            Stage::Following => {
                self.reach(seen.matched.saturating_sub(self.from), now);
                self.total = self.target.saturating_sub(self.from);
                if seen.matched >= self.target {
                    self.stage = Stage::CaughtUp;
                }
                return self.stage == Stage::Following && now < self.moved_at + FOLLOW_MS;
            }
            Stage::Failed | Stage::BrokenOff | Stage::CaughtUp | Stage::Receiving | Stage::Installed => return false,
        }
        true
    }

    /// The member keeps what it has fetched, so giving up costs little.
    fn fetch(&mut self, seen: &Sighting, now: u64) -> bool {
        self.done = seen.sent_bytes;
        if seen.has_fetched || !seen.is_awaited {
            (self.stage, self.total) = (Stage::Installing, self.done);
        } else if seen.lacks_memory || seen.idle_ms > OFFER_MS {
            self.stage = if seen.lacks_memory {
                Stage::BrokenOff
            } else {
                Stage::Failed
            };
            return false;
        }
        self.moved_at = now;
        true
    }

    fn reach(&mut self, done: u64, now: u64) {
        if done > self.done {
            self.moved_at = now;
        }
        self.done = done;
    }

    fn may_install(&self, patience: u64, now: u64) -> bool {
        now < self.moved_at + self.size / INSTALL_BYTES_PER_MS + patience
    }

    /// Returns true if a snapshot is being sent, or the member may still be installing it.
    pub fn has_snapshot_under_way(&self, now: u64) -> bool {
        self.stage == Stage::Sending || (self.stage == Stage::Installing && self.may_install(REJECTION_MS, now))
    }
}
