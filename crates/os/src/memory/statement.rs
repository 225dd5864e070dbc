//! Decides whether a running statement may allocate more memory, without I/O.
//!
//! All statements of the process share one memory allowance. When it is used up, only statements that have allocated a lot are
//! refused, so that one large query does not make concurrent small ones fail.

const MIB: u64 = 1 << 20;

/// The bytes that a statement may allocate even when the memory limit that all statements share is reached. That is enough for a
/// few page caches and a sort.
const ALWAYS: u64 = 8 * MIB;
/// The bytes that a statement may still allocate when memory is very short, which is enough for one SQLite page cache. This value
/// replaces `ALWAYS` once all statements together exceed their shared memory limit by more than `EXCESS` bytes.
const AT_LEAST: u64 = 3 * MIB;
const EXCESS: u64 = 16 * MIB;

/// The number of bytes that a statement allocates between two checks of the memory limit that all statements share. The limit is
/// not checked on every allocation, because the process's total memory use is slow to compute.
const STEP: u64 = 64 << 10;

/// The memory accounting of one running statement, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct StatementMemory {
    allowance: u64,
    /// The bytes that the statement has allocated and not freed.
    taken: u64,
    /// The size of the connection's page cache when the statement began. It is charged to this statement. It is nonzero only if
    /// the statement can grow that cache, and the memory limit for all statements was already reached when the statement began.
    held: u64,
    /// The memory limit is checked again when the statement has allocated more than this many bytes (see `taken`).
    next_check: u64,
    was_refused: bool,
}

impl StatementMemory {
    /// Starts or resumes accounting for a statement. `allowance` is the limit for all statements together. `taken` is the memory
    /// that the statement still holds from producing earlier batches of rows. For `held`, see the field of that name.
    #[inline]
    pub fn new(allowance: u64, taken: u64, held: u64) -> Self {
        Self {
            allowance,
            taken,
            held,
            next_check: if held > 0 { 0 } else { taken.min(AT_LEAST) + STEP },
            was_refused: false,
        }
    }

    #[inline]
    pub fn taken(&self) -> u64 {
        self.taken
    }

    #[inline]
    pub fn was_refused(&self) -> bool {
        self.was_refused
    }

    /// Counts an allocation of `bytes`, or returns false to refuse it. The callback `total` returns how many bytes are in use by
    /// all statements and connections of the process.
    pub fn take(&mut self, bytes: u64, total: impl FnOnce() -> u64) -> bool {
        let taken = self.taken + bytes;
        if taken > self.next_check {
            if !self.fits(taken, total() + bytes) {
                self.was_refused = true;
                return false;
            }
            self.next_check = taken + STEP;
        }
        self.taken = taken;
        true
    }

    #[inline]
    pub fn give_back(&mut self, bytes: u64) {
        self.taken = self.taken.saturating_sub(bytes);
        self.next_check = self.next_check.min(self.taken + STEP);
    }

    #[inline]
    fn fits(&self, taken: u64, total: u64) -> bool {
        match total.saturating_sub(self.allowance) {
            0 => true,
            1..=EXCESS => self.held + taken <= ALWAYS,
            _ => self.held + taken <= AT_LEAST,
        }
    }
}
