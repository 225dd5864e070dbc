//! Decodes the report of a connection's state, which a leader appends to an answer. [protocol 5.19]

use super::{Fingerprint, HEADER_LEN, response};

/// What SQL has left on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionReport {
    /// Whether a PRAGMA is in effect that no session repeats. The leader then makes no optional handover.
    pub has_settings: bool,
    pub rowid: i64,
    pub changes: i64,
    pub total_changes: i64,
    /// The value of `PRAGMA data_version` and the content that it stands for. None if the connection has never asked for that
    /// value, or has not read the newest content.
    pub version: Option<(i64, Fingerprint)>,
}

impl ConnectionReport {
    /// The size in bytes.
    pub const LEN: usize = 72;

    /// Returns true if the body behind this header ends with a report.
    #[inline]
    pub fn follows(header: &[u8; HEADER_LEN]) -> bool {
        matches!(*header, [.., kind, _, flags, _] if flags & 2 != 0 && response::WITH_REPORT.contains(&kind))
    }

    #[inline]
    pub fn parse(bytes: &[u8; Self::LEN]) -> Self {
        let words = bytes.as_chunks().0;
        let [flags, rowid, changes, total, version, checksum, index, changed, lock] =
            std::array::from_fn(|at| u64::from_le_bytes(words[at]));
        let content = Fingerprint {
            checksum,
            index,
            changed,
            has_lock: lock != 0,
            is_early: lock & 2 != 0,
        };
        Self {
            has_settings: flags & 1 != 0,
            rowid: rowid.cast_signed(),
            changes: changes.cast_signed(),
            total_changes: total.cast_signed(),
            version: (index != 0).then_some((version.cast_signed(), content)),
        }
    }
}
