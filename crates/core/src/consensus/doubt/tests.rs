//! Tests when a member that may have lost entries may vote again. tests/simulation tests these rules together with raft.

use super::*;

const OWN: LogEnd = end(2, 10);

const fn end(term: u64, index: u64) -> LogEnd {
    LogEnd { term, index }
}

fn one_of_three() -> Doubt {
    let mut doubt = Doubt::new(2);
    doubt.set_members(1, (1..=3).map(|id| (id, Role::Voter)));
    doubt
}

fn ask(doubt: &mut Doubt, random: u64, answers: &[(u64, LogEnd)]) {
    let number = doubt.question(2, 0, OWN, random).number;
    assert!(is_question(number, 2));
    for &(from, end) in answers {
        doubt.take_report(from, number, end);
    }
}

#[test]
fn it_votes_for_the_best_log_after_all_have_answered_twice() {
    let mut doubt = one_of_three();
    for random in 0..3 {
        ask(&mut doubt, random, &[(3, OWN)]);
    }
    assert!(!doubt.may_vote_for(end(9, 99)) && doubt.waits_for(2) && !doubt.waits_for(3));
    ask(&mut doubt, 3, &[(2, end(2, 60))]);
    assert!(!doubt.may_vote_for(end(2, 60)));
    ask(&mut doubt, 4, &[(2, end(2, 60)), (3, OWN)]);
    assert!(doubt.may_vote_for(end(2, 60)) && !doubt.may_vote_for(end(2, 59)));
    assert!(doubt.is_over(end(2, 60)) && !doubt.is_over(OWN));
}

#[test]
fn answers_to_other_questions_do_not_count() {
    let mut doubt = one_of_three();
    let old = doubt.question(2, 0, OWN, 1).number;
    ask(&mut doubt, 1, &[(2, OWN), (3, OWN)]);
    doubt.question(2, 0, OWN, 2);
    doubt.take_report(2, old, OWN);
    doubt.take_vote(3, old, true);
    doubt.take_leader_report(2, old, OWN);
    assert!(doubt.lacks_answer(2) && doubt.lacks_answer(3) && !doubt.is_over(OWN));
}

#[test]
fn a_granted_pre_vote_stands_for_the_claimed_log() {
    let mut doubt = one_of_three();
    doubt.hear_candidate(2, 3, end(2, 60));
    for random in 0..2 {
        let question = doubt.question(2, 0, OWN, random);
        assert_eq!(question.bound, end(2, 60));
        doubt.take_vote(2, question.number, true);
        doubt.take_vote(3, question.number, true);
    }
    assert!(doubt.may_vote_for(end(2, 60)) && !doubt.may_vote_for(end(2, 59)));
}

#[test]
fn it_catches_up_with_a_leader_that_is_not_outdated() {
    let mut doubt = one_of_three();
    let number = doubt.question(2, 0, OWN, 0).number;
    doubt.take_leader_report(1, number, end(1, 5));
    assert!(!doubt.is_over(OWN) && doubt.needs_new_term(2) && doubt.is_over(end(3, 11)));
    doubt.take_leader_report(2, number, end(2, 60));
    assert!(!doubt.is_over(end(2, 59)) && doubt.is_over(end(2, 60)) && !doubt.needs_new_term(2));
}

#[test]
fn the_only_voter_asks_the_stand_bys_and_a_lone_node_nobody() {
    let over = |members: &[(u64, Role)]| {
        let mut doubt = Doubt::new(2);
        doubt.set_members(1, members.iter().copied());
        doubt.is_over(OWN)
    };
    assert!(over(&[(1, Role::Voter)]) && over(&[(1, Role::Voter), (2, Role::Spare)]));
    assert!(!over(&[(1, Role::Voter), (2, Role::StandBy)]) && !over(&[]));
}

#[test]
fn it_waits_for_a_spare_that_may_have_the_last_copy() {
    let waits = |voters: u64, known_end, best| {
        let mut doubt = Doubt::new(2);
        doubt.known_end = known_end;
        for random in 0..4 {
            doubt.set_members(1, (1..=voters).map(|id| (id, Role::Voter)).chain([(9, Role::Spare)]));
            ask(&mut doubt, random, &[(2, best), (3, best)]);
        }
        assert_ne!(doubt.waits_for(9), doubt.may_vote_for(best));
        doubt.waits_for(9)
    };
    assert!(waits(2, 0, OWN) && waits(3, 11, OWN) && waits(3, 11, end(1, 20)));
    assert!(!waits(3, 0, OWN) && !waits(3, 11, end(2, 11)) && !waits(3, 11, end(3, 9)));
}

#[test]
fn a_later_leader_that_grants_the_pre_vote_has_no_newer_log() {
    let mut doubt = one_of_three();
    let before = doubt.question(2, 3, OWN, 0);
    doubt.take_vote(3, before.number, true);
    assert!(before.leader == 0 && !doubt.is_over(OWN));
    let question = doubt.question(3, 3, OWN, 1);
    doubt.take_vote(3, question.number, true);
    assert!(question.leader == 3 && doubt.is_over(OWN));
}

#[test]
fn a_leap_is_no_question_and_passes_a_further_one_once() {
    let (near, far) = (leap(7, 0), leap(7, u64::MAX));
    assert!(near > 60_000 && far - 7 < DISTANCE);
    assert_eq!(term_beyond(near, near + 3), None);
    let beyond = term_beyond(near, far + 1).unwrap();
    assert!(beyond > far + 1);
    // Two members that have lost their terms do not drive each other on.
    assert_eq!(term_beyond(far, beyond + 1), None);
}
