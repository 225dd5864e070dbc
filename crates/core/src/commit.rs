//! Decides whether a commit may enter raft's log, and in which form (docs/internals/commit.md).

pub mod early;

use crate::pages::PAGE_SIZE;

/// The most pages of one entry. The kernel cuts a write at 2 GiB, and 16 MiB of that remain for what is written with the pages.
const MOST_PAGES: u32 = ((1 << 31) - (1 << 24)) / (PAGE_SIZE as u32 + 8);

/// A commit that does not enter the log at once is judged again, because other entries and elections come in between.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// SQLite has just committed the transaction.
    New,
    /// The transactions of a shared entry have stopped waiting.
    Gathered,
    /// The next part of a large transaction is encoded.
    Part,
}

/// The state of the log, as a new transaction finds it.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Log {
    Idle,
    /// The disk is busy, and an entry is under way whose end will release a shared one.
    Writing,
    /// A shared entry of the same database is waiting.
    GathersSame,
    /// A shared entry of another database is waiting. A node has only one at a time.
    GathersOther,
}

#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    pub stage: Stage,
    /// A fence or the lease of one of the transactions does not hold, or cannot be read.
    pub is_fenced_off: bool,
    /// Raft still calls itself the leader, but is failing its requests.
    pub is_stepping_down: bool,
    /// The connection is being closed, as all are when the leadership is lost. If the node leads again by now, the pages may
    /// overwrite what another leader has acknowledged meanwhile.
    pub is_closing: bool,
    /// The statement looked read-only, so it has not waited for the connection whose turn it is to write.
    pub is_out_of_turn: bool,
    /// The limit on memory or disk space refuses the transaction. This and the remaining fields count only for a new one.
    pub lacks_room: bool,
    /// The transaction is large, and all members accept parts.
    pub may_split: bool,
    /// The connection is not the first in its database's order of writers.
    pub is_behind: bool,
    pub log: Log,
    pub pages: u32,
}

/// All but the first three are refusals, after which the transaction has certainly not happened.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The caller must append the entry before anything else runs.
    Append,
    /// The transaction waits in a shared entry.
    Gather,
    /// The transaction is sent in parts.
    Split,
    NoRoom,
    FencedOff,
    TooLarge,
    OutOfTurn,
    /// The client may run the transaction again, on whichever node leads.
    #[default]
    Retry,
}

/// The first rule that applies decides.
#[inline]
pub fn admit(facts: &Facts) -> Verdict {
    let shares = facts.is_behind && matches!(facts.log, Log::Writing | Log::GathersSame);
    match facts.stage {
        // These build on each other, so they fail together. Run again, only the one with the broken fence gets that error.
        Stage::Gathered if facts.is_stepping_down || facts.is_fenced_off => Verdict::Retry,
        // They cannot outlast the leadership, because they fail with the entry before them.
        Stage::Gathered => Verdict::Append,
        Stage::New if facts.lacks_room => Verdict::NoRoom,
        _ if facts.is_fenced_off => Verdict::FencedOff,
        Stage::New if facts.may_split && facts.is_out_of_turn => Verdict::OutOfTurn,
        // The shared entry would come between the parts, and no node could apply that log. Callers already avoid this case.
        Stage::New if facts.may_split && facts.log == Log::GathersSame => Verdict::OutOfTurn,
        Stage::New if facts.may_split => Verdict::Split,
        Stage::New if facts.pages > MOST_PAGES => Verdict::TooLarge,
        Stage::New if shares => Verdict::Gather,
        _ if facts.is_stepping_down || facts.is_closing => Verdict::Retry,
        _ if facts.is_out_of_turn => Verdict::OutOfTurn,
        _ => Verdict::Append,
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::{Gathered, New, Part};
    use super::Verdict::{Append, FencedOff, Gather, NoRoom, OutOfTurn, Retry, Split, TooLarge};
    use super::*;

    const ANY: &[Log] = &[Log::Idle, Log::Writing, Log::GathersSame, Log::GathersOther];
    const OPEN: &[Log] = &[Log::Writing, Log::GathersSame];
    const SHUT: &[Log] = &[Log::Idle, Log::GathersOther];

    /// The columns are: lacks room, fenced off, may split, too many pages, behind, stepping down, closing, out of turn.
    /// A dot stands for both values. The rows do not overlap, so their order means nothing.
    const TABLE: &[(&[u8; 8], Stage, &[Log], Verdict)] = &[
        (b"y.......", New, ANY, NoRoom),
        (b"ny......", New, ANY, FencedOff),
        (b"nny....y", New, ANY, OutOfTurn),
        (b"nny....n", New, &[Log::GathersSame], OutOfTurn),
        (b"nny....n", New, &[Log::Idle, Log::Writing, Log::GathersOther], Split),
        (b"nnny....", New, ANY, TooLarge),
        (b"nnnny...", New, OPEN, Gather),
        (b"nnnnyy..", New, SHUT, Retry),
        (b"nnnnyny.", New, SHUT, Retry),
        (b"nnnnynny", New, SHUT, OutOfTurn),
        (b"nnnnynnn", New, SHUT, Append),
        (b"nnnnny..", New, ANY, Retry),
        (b"nnnnnny.", New, ANY, Retry),
        (b"nnnnnnny", New, ANY, OutOfTurn),
        (b"nnnnnnnn", New, ANY, Append),
        (b".y......", Gathered, ANY, Retry),
        (b".n...y..", Gathered, ANY, Retry),
        (b".n...n..", Gathered, ANY, Append),
        (b".y......", Part, ANY, FencedOff),
        (b".n...y..", Part, ANY, Retry),
        (b".n...ny.", Part, ANY, Retry),
        (b".n...nny", Part, ANY, OutOfTurn),
        (b".n...nnn", Part, ANY, Append),
    ];

    fn case(stage: Stage, log: Log, bits: u8) -> ([bool; 8], Facts) {
        let columns: [bool; 8] = std::array::from_fn(|at| bits >> at & 1 == 1);
        let facts = Facts {
            stage,
            log,
            lacks_room: columns[0],
            is_fenced_off: columns[1],
            may_split: columns[2],
            pages: 519_177 + u32::from(columns[3]),
            is_behind: columns[4],
            is_stepping_down: columns[5],
            is_closing: columns[6],
            is_out_of_turn: columns[7],
        };
        (columns, facts)
    }

    fn all_cases() -> impl Iterator<Item = ([bool; 8], Facts)> {
        let of_stage = |stage| {
            ANY.iter()
                .flat_map(move |log| (0..=u8::MAX).map(move |bits| case(stage, *log, bits)))
        };
        [New, Gathered, Part].into_iter().flat_map(of_stage)
    }

    #[test]
    fn each_combination_has_one_row_and_gets_its_verdict() {
        for (columns, facts) in all_cases() {
            let fits = |(sign, value): (&u8, bool)| *sign == b'.' || (*sign == b'y') == value;
            let rows = TABLE.iter().filter(|(signs, stage, logs, _)| {
                *stage == facts.stage && logs.contains(&facts.log) && signs.iter().zip(columns).all(fits)
            });
            assert_eq!(rows.map(|row| row.3).collect::<Vec<_>>(), [admit(&facts)], "{facts:?}");
        }
    }

    #[test]
    fn no_form_passes_a_broken_fence_or_a_leader_that_steps_down() {
        for (_, facts) in all_cases().filter(|(_, facts)| facts.is_fenced_off || facts.is_stepping_down) {
            assert_ne!(admit(&facts), Append, "{facts:?}");
        }
    }
}
