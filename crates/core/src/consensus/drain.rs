//! Decides how long a planned change of the leader waits for open transactions, and which new ones wait meanwhile.
//!
//! Transactions without a write lock end first, because they may still need one. Then the writers end. A drain only delays
//! requests, so no rule of safety depends on it.

/// The longest wait for each of the two kinds of transactions.
const PHASE_MS: u64 = 1000;
pub const LONGEST_DRAIN_MS: u64 = 2 * PHASE_MS;
/// After this time the waiting writers run once, because the holder of one database's lock may need that of another.
const ADMISSION_MS: u64 = 500;

/// `struct glue_open_transactions` in vendor/glue/raft/rules.h has the same layout.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct OpenTransactions {
    pub has_readers: bool,
    pub has_writers: bool,
}

/// `enum glue_drain_step` in vendor/glue/rust_results.h has the same values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub enum DrainStep {
    /// No statement waits, and the leader stays.
    #[default]
    Cancel,
    /// A deferred BEGIN waits.
    AwaitReaders,
    /// Statements that would take a write lock wait too.
    AwaitWriters,
    /// The same, but the writers that already wait may run.
    AdmitWriters,
    Transfer,
}

#[derive(Default)]
pub struct Drain {
    /// The transfer only gains speed, so it must not fail a transaction.
    is_optional: bool,
    awaits_writers: bool,
    has_admitted: bool,
    phase_began: u64,
}

impl Drain {
    pub fn begin(is_optional: bool, now: u64) -> Self {
        Self {
            is_optional,
            phase_began: now,
            ..Self::default()
        }
    }

    /// `successor_lags` is true while the successor lacks entries. A transfer to a dead one would block writes for seconds.
    pub fn step(&mut self, open: OpenTransactions, successor_lags: bool, now: u64) -> DrainStep {
        if !self.awaits_writers {
            if open.has_readers && now < self.phase_began + PHASE_MS {
                return DrainStep::AwaitReaders;
            }
            if open.has_readers && self.is_optional {
                return DrainStep::Cancel;
            }
            (self.awaits_writers, self.phase_began) = (true, now);
        }
        let waits = open.has_writers || (self.is_optional && (open.has_readers || successor_lags));
        match now.saturating_sub(self.phase_began) {
            _ if !waits => DrainStep::Transfer,
            PHASE_MS.. if self.is_optional => DrainStep::Cancel,
            PHASE_MS.. => DrainStep::Transfer,
            ADMISSION_MS.. if !self.has_admitted => {
                self.has_admitted = true;
                DrainStep::AdmitWriters
            }
            _ => DrainStep::AwaitWriters,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DrainStep::{AdmitWriters, AwaitReaders, AwaitWriters, Cancel, Transfer};
    use super::*;

    /// Returns each change of the step with its time, if the readers, the writers and the lag end at these times.
    fn steps(is_optional: bool, [readers, writers, lag]: [u64; 3]) -> Vec<(u64, DrainStep)> {
        let (mut drain, mut steps) = (Drain::begin(is_optional, 0), Vec::new());
        for now in 0..=LONGEST_DRAIN_MS {
            let open = OpenTransactions {
                has_readers: now < readers,
                has_writers: now < writers,
            };
            let step = drain.step(open, now < lag, now);
            steps.push((now, step));
            if matches!(step, Cancel | Transfer) {
                break;
            }
        }
        steps.dedup_by_key(|(_, step)| *step);
        steps
    }

    #[test]
    fn a_transfer_waits_for_readers_and_then_for_writers_but_not_for_ever() {
        assert_eq!(steps(false, [0, 0, 9999]), [(0, Transfer)]);
        assert_eq!(
            steps(false, [5, 9, 0]),
            [(0, AwaitReaders), (5, AwaitWriters), (9, Transfer)]
        );
        let late = [
            (1000, AwaitWriters),
            (1500, AdmitWriters),
            (1501, AwaitWriters),
            (2000, Transfer),
        ];
        assert_eq!(steps(false, [9999; 3])[1..], late);
    }

    #[test]
    fn an_optional_transfer_ends_no_transaction_and_needs_a_current_successor() {
        for ends in [[9999, 0, 0], [0, 9999, 0], [0, 0, 9999]] {
            assert_eq!(steps(true, ends).pop(), Some((1000, Cancel)));
        }
        assert_eq!(steps(true, [5, 9, 12]).pop(), Some((12, Transfer)));
    }
}
