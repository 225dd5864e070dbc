//! Selects the histories that a question needs, so that its requests do not grow with the number of old ones.

use std::time::Duration;

use super::history::Position;
use crate::clock::Time;
use crate::format::names::{Format, HistoryId};
use crate::format::notes::Notes;

/// A restore to a time has every write acknowledged this long before it. Anything longer is a gap.
pub const PRECISION: Duration = Duration::from_secs(2);

/// The states that a catalog must contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    All,
    Newest,
    /// Those around this time, and the newest one.
    At(Time),
}

/// The highest position that a history can have reached.
pub(super) fn bound(id: HistoryId, notes: &Notes) -> Position {
    (id.epoch, notes.ends.get(&id).map_or(u64::MAX, |end| end.index))
}

/// Returns the histories that should hold the wanted states. `ids` and the result are in the order in which they began.
pub fn select(ids: &[HistoryId], notes: &Notes, scope: Scope) -> Vec<HistoryId> {
    let end_of = |id: &HistoryId| notes.ends.get(id).map(|end| end.confirmed);
    let mut ended: Vec<&HistoryId> = ids.iter().filter(|id| end_of(id).is_some()).collect();
    ended.sort_by_key(|id| (bound(**id, notes), end_of(id)));
    let is_orderly = |earlier: &Time, later: &Time| earlier.since(*later) <= PRECISION;
    // After a wrong clock, a restore needs all histories to warn of that.
    let was_clock_right = ids.iter().map(|id| id.began).is_sorted_by(is_orderly)
        && ended.iter().copied().filter_map(end_of).is_sorted_by(is_orderly);
    if scope == Scope::All || !was_clock_right {
        return ids.to_vec();
    }
    // The second of each kind tells what preceded a deletion.
    let mut wanted: Vec<&HistoryId> = ended
        .iter()
        .copied()
        .rev()
        .take(2)
        .chain(ids.iter().rev().take(2))
        .collect();
    let epoch = ids.iter().map(|id| id.epoch).max();
    if let Scope::At(time) = scope {
        let ends_before = |id: &&HistoryId| end_of(id).is_some_and(|end| time.since(end) > PRECISION);
        wanted.extend(ended.iter().copied().rev().filter(ends_before).take(2));
        wanted.extend(ids.iter().filter(|id| !ends_before(id) && id.began <= time));
        wanted.extend(ids.iter().find(|id| id.began > time));
    }
    let may_matter = |id: &HistoryId| scope != Scope::Newest || id.format() == Format::V1 || Some(id.epoch) == epoch;
    (ids.iter().copied())
        .filter(|id| (end_of(id).is_none() && may_matter(id)) || wanted.contains(&id))
        .collect()
}
