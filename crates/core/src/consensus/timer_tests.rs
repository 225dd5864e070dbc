//! Tests the decisions that affect only how long something takes, which the simulator's checks do not notice.

use super::tests::{START, node};
use super::{Candidacy, CatchUp, Freshness, LogState, Rules, Sighting, Stage};

const LOG: LogState = LogState {
    last: 9,
    committed: 9,
    applied: 9,
    forbids_leases: false,
};
const THREE: &[u64] = &[1, 2, 3];

fn read(follower: &mut Rules, now: u64, until: u64) -> Freshness {
    follower.read_lease.note_use(0, now);
    let mut read = follower.read_lease.begin_read(&follower.cluster, &LOG, 9, 0, now);
    follower.read_lease.judge(&mut read, &follower.cluster, &LOG, until)
}

/// Lets node 2 read and ask, and returns the duration of the grant.
fn grant(leader: &mut Rules, follower: &mut Rules, now: u64, round_trip: u64) -> u64 {
    read(follower, now, now);
    let ask = follower.read_lease.next_request(&follower.cluster, &LOG, now).unwrap();
    leader.receive_ask(2, ask, 9, &LOG, now);
    let (_, grant) = leader.next_grant(&LOG, now).unwrap();
    follower.receive_message(1, grant, now + round_trip);
    grant.length()
}

#[test]
fn a_lease_grows_with_the_round_trip_and_is_renewed_for_ten_seconds() {
    for (round_trip, length) in [(1, 100), (20, 100), (50, 300), (200, 600)] {
        let (mut leader, mut follower) = (node(1, THREE), node(2, THREE));
        grant(&mut leader, &mut follower, START - 1000, round_trip);
        assert_eq!(grant(&mut leader, &mut follower, START, round_trip), length);
        let renews = |now| follower.read_lease.next_request_in(&follower.cluster, now).is_some();
        assert!(renews(START + 9999) && !renews(START + 10_000));
    }
}

#[test]
fn a_holder_that_never_acknowledges_stops_commits_for_a_tenth_of_the_time() {
    let (mut leader, mut follower) = (node(1, THREE), node(2, THREE));
    let mut stopped = 0;
    for now in START..START + 60_000 {
        if now % 50 == 0 {
            grant(&mut leader, &mut follower, now, 0);
        }
        if leader.grants.holders(now).count() > 0 {
            stopped += u64::from(leader.grants.limit_commit(2, 9, 10, 0, now) < 10);
        }
    }
    assert!((3000..7500).contains(&stopped), "{stopped}");
}

#[test]
fn only_the_first_read_waits_for_a_leader_that_grants_nothing() {
    let mut follower = node(2, THREE);
    assert_eq!(read(&mut follower, START, START + 299), Freshness::Awaited);
    assert_eq!(read(&mut follower, START, START + 300), Freshness::Unknown);
    assert_eq!(read(&mut follower, START + 400, START + 400), Freshness::Unknown);
    grant(&mut node(1, THREE), &mut follower, START + 500, 0);
    assert_eq!(read(&mut follower, START + 550, START + 550), Freshness::Fresh);
}

#[test]
fn voters_stand_in_turns_once_the_leaders_host_refuses_connections() {
    for (id, turn) in [(2, 0), (3, 30)] {
        let mut voter = node(id, THREE);
        assert_eq!(voter.election.lose_connection(&voter.cluster, START).pause, 1500 + turn);
        assert_eq!(voter.election.note_refusal(&voter.cluster, START + 4).pause, 6 + turn);
        voter.promise.extend(START + 100);
        assert!(!voter.attempt_election(Candidacy::default(), START + 50).stands);
        assert!(voter.attempt_election(Candidacy::default(), START + 130).stands);
    }
}

#[test]
fn a_member_may_catch_up_for_as_long_as_it_makes_progress() {
    let mut state = CatchUp {
        stage: Stage::Following,
        target: 100,
        ..CatchUp::default()
    };
    let seen = |matched| Sighting {
        matched,
        ..Sighting::default()
    };
    assert!((1..=50).all(|step| state.advance(&seen(step), step * 20_000)));
    assert!(state.advance(&seen(50), 1_029_000));
    assert!(!state.advance(&seen(50), 1_030_000));
    assert!(!state.advance(&seen(100), 1_030_000));
    assert_eq!(state.stage, Stage::CaughtUp);
}

#[test]
fn a_lease_grows_at_once_when_a_link_fills_but_not_when_a_process_is_busy() {
    for (usual, late, length) in [(20, 25, 100), (20, 40, 600), (1, 80, 100)] {
        let (mut leader, mut follower) = (node(1, THREE), node(2, THREE));
        grant(&mut leader, &mut follower, START, usual);
        grant(&mut leader, &mut follower, START + 1000, late);
        assert_eq!(grant(&mut leader, &mut follower, START + 2000, usual), length);
    }
}

#[test]
fn a_later_grant_lets_a_read_pass_an_entry_that_is_not_committed() {
    let (mut leader, mut follower) = (node(1, THREE), node(2, THREE));
    grant(&mut leader, &mut follower, START, 1);
    let log = LogState { last: 10, ..LOG };
    let mut waiting = follower
        .read_lease
        .begin_read(&follower.cluster, &log, 10, 0, START + 2);
    let mut judge = |it: &mut Rules, now| it.read_lease.judge(&mut waiting, &it.cluster, &log, now);
    assert_eq!(judge(&mut follower, START + 2), Freshness::Awaited);
    grant(&mut leader, &mut follower, START + 50, 1);
    assert_eq!(judge(&mut follower, START + 51), Freshness::Fresh);
}
