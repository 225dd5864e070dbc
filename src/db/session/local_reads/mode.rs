//! Holds the read mode of a handle, and the time up to which its reads must see the leader's state.

use std::env;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::client::BootClock;
use crate::error::{Error, Result};
use crate::freshness::{self, BootTime, LatestBootTime};
use crate::metrics::Count;

const VARIABLE: &str = "DQLITEPY_READ_MODE";

/// Selects whether reads are answered by the leader or by this node's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    Leader,
    /// This node's replica answers, after it has received every write that was acknowledged before the read began.
    Linearizable,
    /// This node's replica answers if it lags behind the leader by at most this duration.
    Bounded(Duration),
}

/// The read mode, and the state needed for read-your-writes consistency. All connections of one handle share this value.
#[derive(Default)]
pub(crate) struct Reads {
    /// The packed read mode; 0 means `Leader`. The low 32 bits hold the mode and the `LOCAL_ONLY` flag. The high 32 bits hold the
    /// maximum staleness in milliseconds.
    setting: AtomicU64,
    /// The time of the leader's last response to this handle. Before a local read, the replica must catch up with the leader's
    /// state at that time. This way the handle sees its own writes, and never reads older data than before.
    pub(super) leader_at: LatestBootTime,
}

const LINEARIZABLE: u64 = 1;
const BOUNDED: u64 = 2;
const LOCAL_ONLY: u64 = 4;
const AGE_AT: u32 = 32;

impl Reads {
    /// Sets the read mode. With `local_only`, a read that this node's replica cannot answer fails instead of going to the leader.
    pub(crate) fn set(&self, mode: ReadMode, local_only: bool) {
        let mode = match mode {
            ReadMode::Leader => 0,
            ReadMode::Linearizable => LINEARIZABLE,
            ReadMode::Bounded(age) => BOUNDED | u64::try_from(age.as_millis()).unwrap_or(u64::MAX) << AGE_AT,
        };
        // `note_leader` records nothing in the mode `Leader`.
        if self.setting.load(Ordering::Acquire) == 0 {
            self.leader_at.advance(BootTime::now());
        }
        self.setting
            .store(mode | if local_only { LOCAL_ONLY } else { 0 }, Ordering::Release);
    }

    pub(super) fn get(&self) -> (ReadMode, bool) {
        let setting = self.setting.load(Ordering::Acquire);
        let mode = match setting & (LINEARIZABLE | BOUNDED) {
            0 => ReadMode::Leader,
            LINEARIZABLE => ReadMode::Linearizable,
            _ => ReadMode::Bounded(Duration::from_millis(setting >> AGE_AT)),
        };
        (mode, setting & LOCAL_ONLY != 0)
    }

    pub(in crate::db) fn mode(&self) -> ReadMode {
        self.get().0
    }

    /// Returns how old the data of a bounded read may be at this moment, or None in the other modes.
    #[inline]
    pub(in crate::db) fn allowed_age(&self) -> Option<Duration> {
        let ReadMode::Bounded(most) = self.mode() else {
            return None;
        };
        let now = BootTime::now();
        Some(freshness::oldest_allowed(now, Some(most), &self.leader_at).until(now))
    }

    /// Creates the state with the mode in DQLITEPY_READ_MODE: `leader` (the default), `linearizable` or `bounded:MS`.
    pub(crate) fn of_environment() -> Result<Self> {
        let reads = Self::default();
        if let Some(mode) = ReadMode::of_environment() {
            reads.set(mode?, false);
        }
        Ok(reads)
    }

    /// Returns the metric that counts local reads in this mode.
    pub(crate) fn count(&self) -> Count {
        match self.mode() {
            ReadMode::Bounded(_) => Count::BoundedReads,
            ReadMode::Leader | ReadMode::Linearizable => Count::LinearizableReads,
        }
    }

    /// Records that the leader has just answered a statement. Later reads from this node's replica must be current as of this
    /// time, so that they never see older data than that statement did.
    pub(in crate::db) fn note_leader(&self) {
        if self.setting.load(Ordering::Relaxed) != 0 {
            self.leader_at.advance(BootTime::now());
        }
    }
}

impl ReadMode {
    pub(crate) fn of_environment() -> Option<Result<Self>> {
        env::var(VARIABLE).ok().map(|setting| Self::parse(&setting, VARIABLE))
    }

    /// Parses a read mode. `name` identifies the setting in error messages.
    pub(crate) fn parse(setting: &str, name: &str) -> Result<Self> {
        let age = |text: &str| text.parse::<u32>().ok().map(|ms| Duration::from_millis(ms.into()));
        match setting.trim() {
        "" | "leader" => Ok(Self::Leader),
        "linearizable" => Ok(Self::Linearizable),
        other => other
            .strip_prefix("bounded:")
            .and_then(age)
            .map(Self::Bounded)
            .ok_or_else(|| {
                Error::invalid(format!(
                    "{name}={other}: it is leader, linearizable, or bounded:MS with the greatest age in milliseconds"
                ))
            }),
    }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Kind;

    #[test]
    fn what_is_set_is_what_holds() {
        let reads = Reads::default();
        assert_eq!(reads.get(), (ReadMode::Leader, false));
        for mode in [
            ReadMode::Linearizable,
            ReadMode::Bounded(Duration::ZERO),
            ReadMode::Bounded(Duration::from_millis(u32::MAX.into())),
            ReadMode::Leader,
        ] {
            for local_only in [false, true] {
                reads.set(mode, local_only);
                assert_eq!(reads.get(), (mode, local_only));
            }
        }
    }

    #[test]
    fn the_environment_names_a_mode() {
        let parse = |text| ReadMode::parse(text, VARIABLE);
        assert_eq!(parse("linearizable").unwrap(), ReadMode::Linearizable);
        assert_eq!(parse(" leader\n").unwrap(), ReadMode::Leader);
        let bounded = ReadMode::Bounded(Duration::from_millis(250));
        assert_eq!(parse("bounded:250").unwrap(), bounded);
        for wrong in ["bounded", "bounded:", "bounded:-1", "bounded:5000000000", "local"] {
            assert_eq!(parse(wrong).unwrap_err().kind(), Kind::Invalid, "{wrong}");
        }
    }
}
