//! Tests the edge cases of each consensus rule in isolation. tests/simulation tests the rules together with raft.

use super::timing::LEASE_MS;
use super::{Beat, Greeting, Rules, Standing};

pub(super) const START: u64 = 10_000;
const TERM: u64 = 5;

fn observe(rules: &mut Rules, id: u64, term: u64, committed_term: u64, voters: &[u64]) {
    let standing = Standing {
        id,
        term,
        leader: 1,
        committed_term,
        election_timeout: 3000,
    };
    rules.observe(standing, voters.iter().copied(), false, START);
}

/// Creates the consensus state of node `id` in a cluster whose leader is node 1.
pub(super) fn node(id: u64, voters: &[u64]) -> Rules {
    let mut rules = Rules::default();
    observe(&mut rules, id, TERM, TERM, voters);
    rules
}

fn begin_round(leader: &mut Rules) -> u64 {
    leader.lease.begin_round(START);
    leader.lease.request_for(2).unwrap()
}

fn lease(leader: &Rules) -> u64 {
    leader.lease.time_left(&leader.cluster, START)
}

fn beat(sent_at: u64, patience: u64) -> Beat {
    Beat {
        term: TERM,
        sent_at,
        patience,
    }
}

#[test]
fn a_lease_needs_promises_of_more_than_half() {
    for count in 2..=7 {
        let voters: Vec<u64> = (1..=count).collect();
        let mut leader = node(1, &voters);
        let request = begin_round(&mut leader);
        for id in 2..=count {
            leader.lease.take_answer(id, request, true);
            assert_eq!(lease(&leader), if 2 * id > count { LEASE_MS } else { 0 });
        }
    }
}

#[test]
fn answers_without_a_promise_confirm_only_earlier_reads() {
    let mut leader = node(1, &[1, 2, 3]);
    let earlier = leader.lease.next_round();
    let request = begin_round(&mut leader);
    let later = leader.lease.next_round();
    leader.lease.take_answer(2, request, false);
    assert!(leader.lease.confirms(&leader.cluster, earlier, START));
    assert!(!leader.lease.confirms(&leader.cluster, later, START));
}

#[test]
fn an_answer_to_a_request_of_an_earlier_term_counts_for_nothing() {
    let mut leader = node(1, &[1, 2, 3]);
    let request = begin_round(&mut leader);
    observe(&mut leader, 1, TERM + 1, TERM + 1, &[1, 2, 3]);
    begin_round(&mut leader);
    leader.lease.take_answer(2, request, true);
    assert!(!leader.lease.confirms(&leader.cluster, 1, START));
}

#[test]
fn a_leader_has_no_lease_before_its_first_commit_or_without_its_vote() {
    let mut leader = node(1, &[1, 2]);
    let request = begin_round(&mut leader);
    leader.lease.take_answer(2, request, true);
    observe(&mut leader, 1, TERM, TERM - 1, &[1, 2]);
    assert!(!leader.lease.confirms(&leader.cluster, 1, START));
    observe(&mut leader, 1, TERM, TERM, &[2]);
    assert_eq!(lease(&leader), 0);
}

#[test]
fn requests_to_a_voter_that_does_not_answer_are_limited() {
    let mut leader = node(1, &[1, 2, 3]);
    assert!((0..1000).filter_map(|_| leader.lease.request_for(2)).count() < 100);
    leader.lease.resume_requests(2);
    assert!(leader.lease.request_for(2).is_some());
}

#[test]
fn only_a_lease_request_makes_a_voter_wait() {
    let mut voter = node(2, &[1, 2, 3]);
    voter.receive_append(1, 7, true, START);
    voter.answer_beat(1, beat(1, 857), START);
    assert_eq!(voter.promise.time_left(START), 0);
    voter.receive_append(1, begin_round(&mut node(1, &[1, 2, 3])), false, START);
    assert_eq!(voter.wait_before_vote(START), 125);
}

#[test]
fn a_promise_outlasts_its_lease_if_the_election_timeouts_differ() {
    for timeouts in [[300, 300], [300, 3000], [3000, 300], [3000, 3000]] {
        let [mut leader, mut voter] = [1, 2].map(|id| node(id, &[1, 2, 3]));
        [
            leader.cluster.standing.election_timeout,
            voter.cluster.standing.election_timeout,
        ] = timeouts;
        // Only a distant voter is asked for a long promise.
        leader.lease.round_trips.note(100);
        begin_round(&mut leader);
        let request = leader.lease.second_request(&leader.cluster, true).unwrap();
        let answer = voter.receive_message(1, request, START).unwrap();
        leader.receive_message(2, answer, START);
        assert_eq!(lease(&leader), if timeouts == [3000; 2] { 600 } else { LEASE_MS });
        assert!(voter.wait_before_vote(START) > lease(&leader));
    }
}

#[test]
fn a_restarted_voter_waits_briefly_once_a_later_leader_has_greeted_it() {
    for (term, is_greeted, wait) in [(TERM, true, 750), (TERM + 1, false, 750), (TERM + 1, true, 125)] {
        let mut voter = node(2, &[1, 2, 3]);
        voter.promise.after_start(3000, START);
        voter.begin_start(&[], true, 0);
        let greeting = Greeting {
            yours: is_greeted.into(),
            ..Greeting::default()
        };
        voter.starts.take(1, greeting);
        voter.receive_append(1, begin_round(&mut node(1, &[1, 2, 3])), false, START);
        observe(&mut voter, 2, term, 0, &[1, 2, 3]);
        assert_eq!(voter.wait_before_vote(START), wait);
        voter.promise.distrust_stored_term();
        observe(&mut voter, 2, term, 0, &[1, 2, 3]);
        assert_eq!(voter.wait_before_vote(START), 750);
    }
}

#[test]
fn a_voter_that_is_about_to_vote_answers_no_beat() {
    let mut voter = node(2, &[1, 2, 3]);
    assert_eq!(voter.wait_before_vote(START), 0);
    assert_eq!(voter.answer_beat(1, beat(1, 857), START).term, 0);
}

#[test]
fn beats_replace_raft_messages_for_ten_election_timeouts() {
    let mut voter = node(2, &[1, 2, 3]);
    for (number, now) in [(1, START + 29_000), (2, START + 30_000)] {
        assert_eq!(voter.answer_beat(1, beat(number, 857), now).term, TERM);
        assert!(voter.silence.outlasts_timer(&voter.cluster, now));
    }
    assert_eq!(voter.answer_beat(1, beat(3, 857), START + 30_100).term, 0);
    assert!(!voter.silence.outlasts_timer(&voter.cluster, START + 31_000));
}

#[test]
fn only_a_leader_of_this_release_is_missed_before_its_first_beat() {
    let mut voter = node(2, &[1, 2, 3]);
    assert!(!voter.silence.has_lost_leader(&voter.cluster, START + 2000));
    voter.receive_append(1, begin_round(&mut node(1, &[1, 2, 3])), false, START);
    assert!(!voter.silence.has_lost_leader(&voter.cluster, START + 1000));
    assert!(voter.silence.has_lost_leader(&voter.cluster, START + 1035));
}
