//! Decides how long a stopping host keeps its node, so that the other hosts have a majority for their last writes.
//!
//! A host records its stage before it reads those of the others. So of two hosts that stop together, at least one knows of both.

#[cfg(test)]
mod simulation;

use std::time::Duration;

/// How long a host stays at most. systemd allows 90 s for the whole stop.
pub const LONGEST_STAY: Duration = Duration::from_secs(60);
/// How long it waits for the others' signals, which never come at quite the same time.
const SIGNALS: Duration = Duration::from_secs(2);

/// How far a host has come with its stop. The number is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Running = 0,
    /// Its program has got the signal.
    Ending = 1,
    /// Its program's writes are stored, and its backup is next.
    Ended = 2,
    Done = 3,
}

/// What a stopping host finds in the cluster.
#[derive(Clone, Debug)]
pub struct Outlook {
    pub voters: usize,
    /// The other members that answer. One that does not vote can take a voter's place.
    pub others: Vec<Stage>,
    /// One of them has the right to run the only instance.
    pub is_lease_held: bool,
    /// There is such a right, and no successor has been named.
    pub is_lease_open: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The others have a majority without this host.
    Leave,
    Stay,
    /// Name this host as the successor. The program is about to lose its majority, and so ends while it can still write.
    Reserve,
    /// Continue with the next stage.
    Proceed,
}

impl Outlook {
    /// Decides for a host that has recorded the stage `Ended` or `Done`. `waited` counts from the former.
    pub fn decide(&self, own: Stage, waited: Duration) -> Step {
        let has = |stage| self.others.contains(&stage);
        let staying = self.others.iter().filter(|it| **it <= Stage::Ending).count();
        match own {
            _ if 2 * staying > self.voters => Step::Leave,
            _ if waited >= LONGEST_STAY => Step::Proceed,
            _ if has(Stage::Ending) => Step::Stay,
            Stage::Done if has(Stage::Ended) => Step::Stay,
            _ if own == Stage::Done || !has(Stage::Running) => Step::Proceed,
            _ if waited < SIGNALS => Step::Stay,
            _ if self.is_lease_open => Step::Reserve,
            _ if self.is_lease_held => Step::Stay,
            _ => Step::Proceed,
        }
    }
}
