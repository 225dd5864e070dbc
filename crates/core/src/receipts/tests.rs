//! Tests the encoding of receipts (stored write results), and the decision whether a write was committed. tests/simulation checks
//! those decisions against whole clusters.

use super::*;

const TERM: u64 = 5;

fn receipt(writer: u64, request: u64, payload: Option<&[u8]>) -> Receipt<'_> {
    Receipt {
        writer,
        request,
        last_rowid: -7,
        changes: 3,
        code: 0,
        payload,
    }
}

/// Builds the payload of a log entry (a FRAMES command) with one 64-byte page, followed by `receipts`.
fn command(page: &[u8; 64], receipts: &[Receipt<'_>]) -> Vec<u8> {
    let words = [
        0x0201,
        u64::from_le_bytes(*b"app.db\0\0"),
        0,
        1 << 32,
        1 | 64 << 32,
        9_u64,
    ];
    let mut bytes = [words.map(u64::to_le_bytes).as_flattened(), page].concat();
    if !receipts.is_empty() {
        let start = bytes.len();
        bytes.resize(start + trailer_size(receipts.iter().copied()), 0xff);
        write_trailer(receipts.iter().copied(), &mut bytes[start..]);
    }
    bytes
}

fn question(writer: u64, request: u64, since: u64) -> Question {
    Question {
        term: TERM,
        writer,
        request,
        since,
        fence: 0,
    }
}

const LATER: Standing = Standing {
    applied_index: 1_000_000,
    applied_term: TERM + 1,
    last_index: 1_000_000,
    leads_in: 0,
    is_connected: false,
};

#[test]
fn only_the_very_request_counts_as_applied() {
    let receipts = [
        receipt(1, 4, Some(b"rows")),
        receipt(2, 9, None),
        receipt(3, 1, Some(b"")),
    ];
    let mut table = Table::default();
    table.note(10, &command(&[0; 64], &receipts));
    let ask = |writer, request| table.outcome(&question(writer, request, 0), &LATER, |_| None);
    for receipt in receipts {
        assert_eq!(ask(receipt.writer, receipt.request), Outcome::Applied(receipt));
    }
    assert_eq!(
        [ask(1, 5), ask(4, 4), ask(1, 3)],
        [Outcome::NotApplied, Outcome::NotApplied, Outcome::Forgotten]
    );
}

#[test]
fn a_page_cannot_forge_a_receipt() {
    let mut page = [0; 64];
    write_trailer([receipt(1, 4, None)].into_iter(), &mut page[16..]);
    let mut table = Table::default();
    table.note(10, &command(&page, &[]));
    assert_eq!(table.outcome(&question(1, 4, 0), &LATER, |_| None), Outcome::NotApplied);
}

#[test]
fn no_is_said_only_when_the_request_can_never_be_committed() {
    let table = Table::default();
    let ask = |fence, node| {
        table.outcome(
            &Question {
                fence,
                ..question(1, 4, 0)
            },
            &node,
            |_| None,
        )
    };
    let follower = Standing {
        applied_index: 20,
        applied_term: TERM,
        last_index: 20,
        ..LATER
    };
    let new_leader = Standing {
        leads_in: TERM + 1,
        ..follower
    };
    let leader = Standing {
        leads_in: TERM,
        last_index: 30,
        ..follower
    };
    for node in [
        follower,
        new_leader,
        Standing {
            is_connected: true,
            ..leader
        },
    ] {
        assert_eq!(ask(20, node), Outcome::NotYet { fence: 0 });
    }
    assert_eq!(ask(0, leader), Outcome::NotYet { fence: 30 });
    assert_eq!(ask(25, leader), Outcome::NotYet { fence: 25 });
    assert_eq!(ask(20, leader), Outcome::NotApplied);
}

#[test]
fn a_gap_is_searched_in_the_log_or_admitted() {
    let (plain, wanted) = (command(&[0; 64], &[]), command(&[0; 64], &[receipt(1, 4, None)]));
    let mut table = Table::default();
    table.note(50, &wanted[..wanted.len() - 8]);
    let log = |index| (index >= 40).then_some(if index == 45 { &wanted[..] } else { &plain[..] });
    let ask = |writer, request, since| table.outcome(&question(writer, request, since), &LATER, log);
    assert_eq!(ask(1, 4, 0), Outcome::Applied(receipt(1, 4, None)));
    assert_eq!(
        [ask(1, 5, 0), ask(2, 1, 39), ask(2, 1, 38)],
        [Outcome::NotApplied, Outcome::NotApplied, Outcome::Forgotten]
    );
}

#[test]
fn a_full_table_forgets_and_never_says_no_for_it() {
    let rows = [7; 60_000];
    let mut table = Table::default();
    for writer in 1..=1000 {
        table.note(writer, &command(&[0; 64], &[receipt(writer, 1, Some(&rows))]));
    }
    let answers = (1..=1000).map(|writer| table.outcome(&question(writer, 1, writer - 1), &LATER, |_| None));
    let kept: Vec<_> = answers.skip_while(|answer| *answer == Outcome::Forgotten).collect();
    assert!((60..=140).contains(&kept.len()), "{}", kept.len());
    assert!(kept.iter().all(|answer| matches!(answer, Outcome::Applied(_))));
}
