//! Tests the choice of states and periods.

use super::catalog::Catalog;
use super::history::History;
use crate::clock::Time;
use crate::format::names::{ClusterId, Format, HistoryId, Kind, Mark, Step};
use crate::format::notes::Notes;

/// A history of version 1. Steps as (number, time, when the previous one was last confirmed), and a mark, in seconds.
fn history(steps: &[(u64, u64, u64)], mark: (u64, u64)) -> History {
    let at = |seconds: u64| Time(seconds * 1000);
    let name = |&(number, time, previous): &(u64, u64, u64)| {
        let step = Step {
            format: Format::V1,
            number,
            attempt: 0,
            index: 0,
            kind: if number == 0 { Kind::Full } else { Kind::Changes },
            time: at(time),
            confirmed: at(time),
            previous_confirmed: at(previous),
            pages: 2,
            checksum: 0,
            is_encrypted: false,
            file_bytes: 0,
            file_hash: 0,
        };
        step.name()
    };
    let mark = Mark {
        number: mark.0,
        index: 0,
        confirmed: at(mark.1),
    };
    let files: Vec<_> = steps
        .iter()
        .map(name)
        .chain([mark.name()])
        .map(|name| (name, 0))
        .collect();
    History::from_files(
        HistoryId {
            began: at(steps[0].1),
            ..HistoryId::default()
        },
        "",
        &files,
    )
}

fn catalog(histories: Vec<History>) -> Catalog {
    Catalog {
        database: String::new(),
        cluster: ClusterId::UNKNOWN,
        notes: Notes::default(),
        histories,
    }
}

/// The time of the state that is found, and whether it is intact.
fn found(catalog: &Catalog, seconds: u64) -> Option<(u64, bool)> {
    let found = catalog.find(Time(seconds * 1000))?;
    Some((found.state().time.0 / 1000, found.is_intact()))
}

#[test]
fn idle_times_are_no_gaps_but_outages_are() {
    let catalog = catalog(vec![history(&[(0, 10, 10), (1, 50, 49), (2, 70, 55)], (2, 90))]);
    let periods: Vec<_> = catalog
        .periods()
        .iter()
        .map(|period| (period.from.0, period.to.0))
        .collect();
    assert_eq!(periods, [(10_000, 55_000), (70_000, 90_000)]);
    assert_eq!(
        [9, 49, 50].map(|time| found(&catalog, time)),
        [None, Some((10, true)), Some((50, true))]
    );
}

#[test]
fn the_list_shows_the_gap_of_which_a_restore_warns_after_a_slow_read() {
    let mut slow = history(&[(0, 10, 10), (1, 12, 10)], (1, 12));
    slow.states[0].confirmed = Time(8500);
    let periods = catalog(vec![slow]).periods();
    let periods: Vec<_> = periods.iter().map(|period| (period.from.0, period.to.0)).collect();
    assert_eq!(periods, [(10_000, 10_000), (12_000, 12_000)]);
}

#[test]
fn the_later_of_two_uploads_of_a_step_counts() {
    let catalog = catalog(vec![history(&[(0, 10, 10), (1, 12, 10), (1, 11, 10)], (1, 12))]);
    assert_eq!(
        [11, 12].map(|time| found(&catalog, time)),
        [Some((10, true)), Some((12, true))]
    );
}

#[test]
fn a_missing_file_is_only_replaced_by_a_history_that_covers_the_time() {
    let old = history(&[(0, 1, 1)], (0, 5));
    let without_its_end = history(&[(0, 10, 10)], (1, 40));
    let parallel = history(&[(0, 20, 20)], (0, 30));
    let catalog = catalog(vec![old, without_its_end, parallel]);
    let expected = [(10, true), (10, false), (20, true), (10, false)].map(Some);
    assert_eq!([10, 15, 25, 99].map(|time| found(&catalog, time)), expected);
}
