//! Checks the step for each failure in each situation.

use super::*;
use crate::wire::SESSION_ENDED;

/// The columns are situations, which `situation` explains. A dot is `Step::Fail`, and `?` puts `Step::AskTransaction` first.
const TABLE: &str = "
                 alone     old       late    rows    rows+r  variant   inside inside+r again+r commit  commit+r old-commit+r own    hosted hosted+r
    not-run      reconnect reconnect .       .       replay  reconnect .      replay   replay  .       replay   replay       repeat repeat replay
    broken       reconnect reconnect .       .       replay  reconnect .      replay   replay  .       replay   replay       leader repeat replay
    operator     reconnect reconnect .       .       .       reconnect .      .        .       .       .        .            repeat repeat .
    undecided    receipt   .         receipt receipt receipt receipt   .      replay   replay  receipt receipt  .            .      .      replay
    disk         receipt   .         receipt receipt receipt receipt   .      .        .       receipt receipt  .            .      .      .
    unknown      .         .         .       .       .       .         .      .        .       .       .        .            .      repeat .
    timeout      .         .         .       .       .       .         .      .        .       .       .        .            .      leader .
    woken        .         .         .       .       .       .         .      .        .       .       .        .            .      .      .
    woken-write  .         .         .       .       .       .         .      .        .       .       .        .            .      .      .
    misreported  .         .         .       .       .       .         .      .        .       .       .        .            leader leader .
    syntax       .         .         .       .       .       rewrite   .      .        .       .       .        .            leader leader .
    constraint   .         .         .       .       .       rewrite   ?.     ?.       ?.      ?.      ?.       ?.           leader leader .
    cancelled    .         .         .       .       .       rewrite   ?.     ?.       ?.      ?.      ?.       ?.           .      .      .
    lease        .         .         .       .       .       rewrite   ?.     ?.       ?.      ?.      ?.       ?.           leader leader .
    busy         wait      wait      .       .       .       rewrite   ?.     ?.       ?.      ?.      ?.       ?.           repeat repeat .
    snapshot     .         .         .       .       .       rewrite   ?.     ?resolve ?.      ?.      ?.       ?.           repeat repeat .
";

fn failure(name: &str) -> Failed {
    let (error, refused) = (
        |kind| Error::new(kind, ""),
        |code| Failed::Refused(Error::sql(code, "")),
    );
    match name {
        "not-run" => Failed::NotRun(error(Kind::Retry)),
        "broken" => Failed::Ended(error(Kind::Retry)),
        "operator" => Failed::NotRun(Error::sql(12, SESSION_ENDED)),
        "undecided" | "disk" => Failed::Undecided {
            error: error(Kind::Unknown),
            is_disk_failure: name == "disk",
        },
        "unknown" => Failed::Ended(error(Kind::Unknown)),
        "timeout" => Failed::Ended(error(Kind::Timeout)),
        "woken" | "woken-write" => Failed::Woken {
            unknown: name != "woken",
        },
        "misreported" => Failed::Misreported,
        "syntax" => refused(1),
        "constraint" => refused(2067),
        "cancelled" => refused(9),
        "lease" => Failed::Refused(error(Kind::LeaseLost)),
        "busy" => refused(5),
        "snapshot" => refused(517),
        _ => panic!("{name}"),
    }
}

/// `+r` adds a record. An old leader keeps no receipts.
fn situation(name: &str) -> Situation {
    let base = name.trim_end_matches("+r");
    Situation {
        scope: match base {
            "inside" | "again" => Scope::Transaction,
            "commit" | "old-commit" => Scope::Commit,
            "own" => Scope::OwnCopy,
            "hosted" => Scope::HostedCopy,
            _ => Scope::Alone,
        },
        has_rows: base == "rows" || name == "hosted+r",
        is_recorded: base != name,
        had_conflict: base == "again",
        has_variant: base == "variant",
        receipt_voters: (!base.starts_with("old")).then_some(3),
        time_left: Duration::from_secs((base != "late").into()),
        busy_left: Duration::from_secs(1),
        jitter: u32::MAX,
    }
}

fn decide(tries: &mut Tries, failed: &Failed, at: &Situation) -> String {
    let word = match tries.next(failed, at) {
        Step::AskTransaction => return format!("?{}", decide(tries, failed, at)),
        Step::Fail => ".",
        Step::Wait(_) => "wait",
        Step::Reconnect => "reconnect",
        Step::AskReceipt => "receipt",
        Step::RepeatLocally => "repeat",
        Step::UseLeader => "leader",
        Step::Rewrite => "rewrite",
        Step::Replay => "replay",
        Step::StopReplaying => "stop",
        Step::ResolveConflict => "resolve",
    };
    word.to_owned()
}

#[test]
fn each_failure_in_each_situation() {
    let mut lines = TABLE.trim().lines().map(str::split_whitespace);
    let columns = lines.next().unwrap();
    for mut line in lines {
        let name = line.next().unwrap();
        for column in columns.clone() {
            let step = decide(&mut Tries::default(), &failure(name), &situation(column));
            assert_eq!(Some(&*step), line.next(), "{name}, {column}");
        }
    }
}

#[test]
fn repetitions_are_bounded() {
    for (name, column, count, last) in [
        ("broken", "alone", 5, "."),
        ("not-run", "inside+r", 5, "stop"),
        ("broken", "rows+r", 5, "."),
        ("busy", "own", 4, "leader"),
        ("broken", "hosted", 4, "leader"),
    ] {
        let mut tries = Tries::default();
        let found = (0..20).position(|_| decide(&mut tries, &failure(name), &situation(column)) == last);
        assert_eq!(found, Some(count), "{name}, {column}");
    }
}

#[test]
fn nobody_is_asked_after_the_only_voters_disk_has_failed() {
    let mut at = situation("alone");
    at.receipt_voters = Some(1);
    assert_eq!(Tries::default().next(&failure("disk"), &at), Step::Fail);
    assert_eq!(Tries::default().next(&failure("undecided"), &at), Step::AskReceipt);
}

#[test]
fn pauses_grow_and_end_with_the_busy_timeout() {
    let (mut tries, mut at) = (Tries::default(), situation("alone"));
    for ms in [1, 2, 4, 8, 16, 32, 64].into_iter().chain([100; 40]) {
        assert_eq!(tries.next(&failure("busy"), &at), Step::Wait(Duration::from_millis(ms)));
    }
    at.busy_left = Duration::from_millis(60);
    assert_eq!(tries.next(&failure("busy"), &at), Step::Fail);
    at.jitter = 0;
    assert_eq!(tries.next(&failure("busy"), &at), Step::Wait(Duration::from_millis(50)));
}
