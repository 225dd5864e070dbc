//! Defines the constants and types that the page store and the protocol share (docs/internals/protocol.md, 5.8 and 5.12).

/// The command type of a log entry that holds a whole transaction. A large transaction is split into several entries, which have
/// the types `PART` and `LAST_PART`.
pub const FRAMES: u8 = 2;
pub const PART: u8 = 5;
pub const LAST_PART: u8 = 6;

/// The maximum number of pages in one FETCH response.
pub const MOST_FETCHED: u32 = 64;

/// The value sent as the number of changed pages if the node does not know which pages have changed.
pub const UNKNOWN: u64 = u64::MAX;

/// The format number of a snapshot that holds only the id of an *offer*, and no pages. An offer is a version of the databases
/// that the sender keeps so that the receiver can fetch its pages.
pub const OFFER_FORMAT: u64 = 3;

/// Returns the id stored in a snapshot of `OFFER_FORMAT`, or None for any other snapshot. Such a snapshot holds no pages. Its id
/// names a version of the databases (an *offer*) that the receiver can fetch from the sender.
pub fn offer_in(snapshot: &[u8]) -> Option<u64> {
    let id = snapshot.strip_prefix(&OFFER_FORMAT.to_le_bytes())?.try_into().ok()?;
    Some(u64::from_le_bytes(id)).filter(|id| *id != 0)
}

/// Identifies a version of a database, as the base of an incremental backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The random id of the database's history, or 0 for none. Two versions are comparable only if they have the same id, because
    /// the same log index can denote different data in another cluster or after a recovery.
    pub lineage: u64,
    /// The index of the last applied Raft log entry.
    pub index: u64,
}

/// Whether a node can store writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    #[default]
    Ok,
    Full,
    /// An operation on the data directory has failed for another reason than a full disk.
    Failing,
    /// The page file, or a file of the log, was deleted or replaced while the node runs.
    Missing,
}

impl DiskState {
    /// All states, in the order of their numbers in the protocol.
    pub const ALL: [Self; 4] = [Self::Ok, Self::Full, Self::Failing, Self::Missing];

    pub fn name(self) -> &'static str {
        ["ok", "full", "failing", "missing"][self as usize]
    }

    /// Describes the fault, or returns None if there is none.
    pub fn problem(self) -> Option<&'static str> {
        match self {
            Self::Ok => None,
            Self::Full => Some("the disk of the data directory is full"),
            Self::Failing => Some("the data directory cannot be written"),
            Self::Missing => Some("the file `pages` or a file of the log was deleted or replaced"),
        }
    }
}

/// The status flags and damage counters of a node's database storage. The STORE response and the metrics report them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreFigures {
    pub folder_backups: FolderBackups,
    pub is_in_files: bool,
    pub has_packed_log: bool,
    /// Whether damage has taken log entries from the node, since its start, that no voter could supply.
    pub has_lost_entries: bool,
    /// Whether the node refuses reads, because its databases are being replaced by another member's.
    pub is_unsound: bool,
    /// Whether the last comparison found a member whose databases have a different checksum.
    pub differs: bool,
    pub disk: DiskState,
    /// The number of damaged pages found since the node started.
    pub damaged: u64,
    pub repaired: u64,
    /// The number of pages that are known to be damaged now.
    pub unrepaired: u64,
    /// The number of checksum mismatches with other members since the node started. A lasting mismatch counts once.
    pub mismatches: u64,
}

impl StoreFigures {
    pub const WORDS: usize = 5;

    pub fn words(&self) -> [u64; Self::WORDS] {
        let flags = u64::from(self.is_in_files) | u64::from(self.is_unsound) << 1 | u64::from(self.differs) << 2;
        let flags = flags | (self.disk as u64) << 3 | (self.folder_backups as u64) << 5;
        let flags = flags | u64::from(self.has_packed_log) << 7 | u64::from(self.has_lost_entries) << 8;
        [flags, self.damaged, self.repaired, self.unrepaired, self.mismatches]
    }

    pub fn from_words([flags, damaged, repaired, unrepaired, mismatches]: [u64; Self::WORDS]) -> Self {
        Self {
            is_in_files: flags & 1 != 0,
            is_unsound: flags & 2 != 0,
            differs: flags & 4 != 0,
            disk: DiskState::ALL[(flags >> 3 & 3) as usize],
            folder_backups: FolderBackups::ALL[(flags >> 5 & 3) as usize],
            has_packed_log: flags >> 7 & 1 != 0,
            has_lost_entries: flags >> 8 & 1 != 0,
            damaged,
            repaired,
            unrepaired,
            mismatches,
        }
    }
}

/// How backups have lately read the folder of `dqlitepy run` from a node. That decides how long deleted files are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FolderBackups {
    /// The node does not say.
    #[default]
    Unknown,
    None,
    /// A running backup reads all databases from holds.
    Together,
    /// A backup has read databases at moments of their own.
    Separate,
}

impl FolderBackups {
    const ALL: [Self; 4] = [Self::Unknown, Self::None, Self::Together, Self::Separate];

    pub fn name(self) -> &'static str {
        ["unknown", "none", "together", "separate"][self as usize]
    }
}

/// The remaining capacity of a node for new data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The number of bytes by which the node's databases may grow.
    pub growth: u64,
    /// The node's free memory in bytes, which limits a transaction that is replicated as one log entry. Such a transaction needs
    /// three times the size of the pages that it writes, plus the bytes by which it grows the database.
    pub transaction: u64,
    /// Whether a transaction may have any size. That is the case if every member stores its databases on disk (file mode).
    pub takes_large: bool,
}

impl Room {
    /// The capacity of a node that keeps its databases in memory and has no memory limit.
    pub const UNLIMITED: Self = Self {
        growth: u64::MAX,
        transaction: u64::MAX,
        takes_large: false,
    };
}
