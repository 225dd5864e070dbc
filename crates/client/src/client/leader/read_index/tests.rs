//! Tests the INDEX requests that a member sends to the leader before it serves reads locally.

use std::sync::atomic::AtomicUsize;
use std::thread;

use super::*;
use crate::client::fake::{Fake, connector, soon};
use crate::testing::wait_until;

/// Creates the `ReadIndex` of member 2, which has applied the log up to `applied`. The leader, member 1, reports the commit index
/// `committed`, or rejects INDEX requests if that is None.
fn member(fake: &Fake, applied: u64, committed: Option<u64>) -> Arc<ReadIndex> {
    fake.world().committed = committed;
    let index = Arc::new(ReadIndex::new(2));
    index.set_connector(connector(&fake.addresses));
    index.replica().applied(applied, None);
    index
}

fn refused(index: &ReadIndex) -> String {
    let error = index
        .ask_and_apply(BootTime::now(), Instant::now() + Duration::from_secs(2))
        .unwrap_err();
    assert_eq!(error.kind(), Kind::Stale);
    error.message().to_owned()
}

#[test]
fn reads_at_the_same_time_share_a_question() {
    const READS: usize = 50;
    let fake = Fake::new("VV");
    let index = member(&fake, 5, Some(5));
    let begun = AtomicUsize::new(0);
    thread::scope(|scope| {
        // Nobody answers until all have begun.
        let world = fake.world();
        for _ in 0..READS {
            scope.spawn(|| {
                let since = BootTime::now();
                begun.fetch_add(1, Ordering::SeqCst);
                index.ask_and_apply(since, soon()).unwrap();
            });
        }
        wait_until("all reads have begun", || begun.load(Ordering::SeqCst) == READS);
        drop(world);
    });
    // One that was asked before most of them came, and one for these.
    assert!((1..10).contains(&fake.world().questions), "{}", fake.world().questions);
}

#[test]
fn a_copy_is_as_new_as_the_last_question_whose_answer_is_applied() {
    let fake = Fake::new("VV");
    let index = member(&fake, 5, Some(9));
    let before = BootTime::now();
    let error = refused(&index);
    assert!(error.contains("not applied yet"), "{error}");
    assert_eq!(index.age(), None);
    index.replica().applied(9, None);
    let asked = fake.world().questions;
    // The answer of before is enough for a read from before.
    index.catch_up(before, &WakeSlot::default(), soon()).unwrap();
    assert_eq!(fake.world().questions, asked);
    index.ask_and_apply(BootTime::now(), soon()).unwrap();
    assert_eq!(fake.world().questions, asked + 1);
    // The log is given up, and with it what was known.
    index.begin();
    assert_eq!(index.age(), None);
}

#[test]
fn a_new_leader_is_asked_after_the_old_one() {
    let fake = Fake::new("VVV");
    let index = member(&fake, 9, Some(9));
    index.ask_and_apply(BootTime::now(), soon()).unwrap();
    fake.world().leader = 3;
    index.ask_and_apply(BootTime::now(), soon()).unwrap();
    assert_eq!(fake.world().questions, 2);
}

#[test]
fn some_leaders_and_members_have_no_answer() {
    let fake = Fake::new("VV");
    let error = refused(&member(&fake, 5, None));
    assert!(error.contains("go-dqlite"), "{error}");
    let error = refused(&member(&fake, 5, Some(0)));
    assert!(error.contains("a spare"), "{error}");
}

/// The background thread polls the leader's commit index often enough that reads with a staleness limit do not have to ask the
/// leader.
#[test]
fn the_background_asks_in_time() {
    let fake = Fake::new("VV");
    let index = member(&fake, 9, Some(9));
    let age = Duration::from_millis(400);
    let read = || {
        index.keep_fresh(Some(age));
        index.catch_up(BootTime::now().before(age), &WakeSlot::default(), soon())
    };
    let began = Instant::now();
    let mut reads = 0;
    wait_until("many reads and several questions", || {
        // On a busy machine one may give up.
        reads += u32::from(read().is_ok());
        began.elapsed() >= 5 * age && reads > 100 && fake.world().questions >= 3
    });
    let (questions, taken) = (fake.world().questions, began.elapsed());
    assert!(
        age / 4 * questions < taken,
        "{reads} reads, {questions} questions in {taken:?}"
    );
    index.close();
}

#[test]
fn a_member_subscribes_to_commits_when_a_caller_waits_for_changes() {
    let fake = Fake::new("VV");
    let index = member(&fake, 9, Some(9));
    index.ask_and_apply(BootTime::now(), soon()).unwrap();
    assert_eq!(fake.world().listen_ms, 0);
    index.listen();
    wait_until("a subscription", || fake.world().listen_ms == LISTEN_MS);
    index.close();
}
