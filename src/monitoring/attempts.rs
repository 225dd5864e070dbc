//! Sums up the statements that this process has answered in attempts (docs/internals/adr/0025), until a node takes the sums.
//!
//! The process's own node takes them whenever somebody asks for its totals, so they are never late and need no request.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::ledger::{Key, Masked};
use crate::fork::PerProcess;
use crate::wire::{StatementLine, Subject, Totals};

/// The number of attempts that can run at once. Each has its own sums, so that threads share no lock.
pub(crate) const SEATS: usize = 16;
/// As many as a node keeps. Further texts count among its dropped lines.
const MOST_LINES: usize = 1000;

/// Which node at an address may take the sums.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipient {
    OwnNode,
    /// Another process's, if its cluster has this short id.
    Cluster(u64),
}

pub(crate) struct Sums {
    pub(crate) node: String,
    pub(crate) recipient: Recipient,
    lines: BTreeMap<Key, (Masked, Totals)>,
    dropped: Totals,
}

#[derive(Default)]
#[repr(align(128))]
struct Seat(Mutex<Vec<Sums>>);

static ALL: PerProcess<[Seat; SEATS]> = PerProcess::new();

/// Returns true if these are the seat's first sums for the node since they were taken.
#[inline]
pub(crate) fn count(
    seat: usize,
    node: &str,
    recipient: Recipient,
    statement: Masked,
    rows: u64,
    took: Duration,
) -> bool {
    let mut all = ALL.get()[seat].0.lock();
    let found = all.iter().position(|it| it.recipient == recipient && it.node == node);
    let at = found.unwrap_or_else(|| {
        all.push(Sums {
            node: node.to_owned(),
            recipient,
            lines: BTreeMap::new(),
            dropped: Totals::default(),
        });
        all.len() - 1
    });
    let Sums { lines, dropped, .. } = &mut all[at];
    let totals = match lines.len() < MOST_LINES || lines.contains_key(&statement.key()) {
        true => &mut lines.entry(statement.key()).or_insert((statement, Totals::default())).1,
        false => dropped,
    };
    let time = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
    totals.add(&Totals {
        calls: 1,
        rows,
        time,
        longest: time,
        ..Totals::default()
    });
    found.is_none()
}

pub(crate) fn take(is_wanted: impl Fn(&Sums) -> bool) -> Vec<Sums> {
    let mut taken = Vec::new();
    for seat in ALL.get() {
        taken.extend(seat.0.lock().extract_if(.., |it| is_wanted(it)));
    }
    taken
}

pub(crate) fn has(is_wanted: impl Fn(&Sums) -> bool) -> bool {
    ALL.get().iter().any(|seat| seat.0.lock().iter().any(&is_wanted))
}

impl Sums {
    pub(crate) fn lines(&self) -> impl Iterator<Item = StatementLine> {
        let statements = (self.lines.values()).map(|(it, totals)| (Subject::Statement, it.text(), *totals));
        let dropped = (self.dropped.calls != 0).then_some((Subject::Dropped, "", self.dropped));
        statements.chain(dropped).map(|(subject, text, totals)| StatementLine {
            subject,
            text: text.to_owned(),
            totals,
        })
    }
}
