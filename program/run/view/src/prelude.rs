//! Lets a read-only connection set any journal mode when it opens the database, as drivers do.
//!
//! Such a connection can neither leave WAL mode nor write the header to enter it. So it reads the schema without a WAL, and a
//! `PRAGMA journal_mode` that follows finds nothing to leave. From the next transaction on, the header says WAL already. A connection whose
//! file has lost its name cannot open a WAL either, and begins each transaction in this way.
//!
//! Without a WAL, `locking_mode=EXCLUSIVE` would keep the first snapshot for ever, and make no call that tells so. So the first
//! header names an impossible page size. SQLite unlocks and reads it again. If it keeps its lock, it calls `fstat` instead, and
//! the view takes the cluster's lock before it shows the real header. A SQLite that does neither finds the same header, and fails.

/// The page size at which the first header would be no surprise.
pub const PROBED_PAGE_SIZE: u64 = 512;

/// Which of its first locks on the database's file a connection has, or takes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prelude {
    /// The connection has a WAL from its first lock on.
    Skipped,
    Probing,
    /// SQLite finds the real page size, and unlocks again.
    Correcting,
    Reading,
    Over,
}

impl Prelude {
    pub(crate) fn hides_wal(self) -> bool {
        !matches!(self, Self::Skipped | Self::Over)
    }

    pub(crate) fn after_unlock(self) -> Self {
        match self {
            Self::Skipped => self,
            Self::Probing => Self::Correcting,
            Self::Correcting => Self::Reading,
            Self::Reading | Self::Over => Self::Over,
        }
    }

    /// Changes the page size, the two versions of the format, and the reserved bytes in page 1.
    pub(crate) fn show(self, page: &mut [u8]) {
        match self {
            Self::Probing => {
                page[16..21].copy_from_slice(&[2, 0, 1, 1, 255]);
                // Another change counter makes SQLite drop its cache.
                page[24] ^= 0x80;
            }
            Self::Over => page[18..20].fill(2),
            _ => {}
        }
    }
}
