//! Exposes the `consensus` module to the C glue code.
//!
//! vendor/glue/rust_functions.h declares the functions as hidden, so the library does not export them. The C code passes only
//! pointers that are valid during the call. It is therefore sound to declare these parameters as references.

use std::alloc::{Layout, alloc};
use std::ffi::{c_char, c_int};
use std::panic::resume_unwind;
use std::ptr::NonNull;
use std::slice;
use std::sync::{Mutex, MutexGuard};

use crate::consensus::{Beat, Doubt, Greeting, LogEnd, Question, Role, Rules, STORED_SIZE, Standing, Starts};
use crate::consensus::{is_lease_request, is_question, leap, term_beyond};
use crate::engine::boundary::{or_default, or_fail_node};

/// The consensus rules, shared by the event loop and the heartbeat thread.
type Shared = Mutex<Rules>;

/// Locks the consensus state. Panics if the mutex is poisoned, because the state may be inconsistent. So after a panic on the
/// heartbeat thread, the event loop's next call panics too, which stops the node.
fn lock(shared: &Shared) -> MutexGuard<'_, Rules> {
    shared.lock().unwrap_or_else(|_| resume_unwind(Box::new(())))
}

/// A cluster member, with the layout of C's `struct raft_server`. heartbeat.c asserts the layout and the role numbers.
#[repr(C)]
struct Member {
    id: u64,
    address: *const c_char,
    role: c_int,
}

const STAND_BY: c_int = 0;
const VOTER: c_int = 1;

/// Asserts that `STORED_SIZE` matches `GLUE_STARTS_SIZE` in rules.h. Both give the size of the file that records the members'
/// startups.
const _: () = assert!(STORED_SIZE == 784);

/// Raft's current state and member list, with the layout of C's `struct glue_view`.
#[repr(C)]
struct View {
    standing: Standing,
    members: *const Member,
    count: usize,
}

/// Borrows a C array as a slice. NULL gives an empty slice.
///
/// # Safety
/// `first` points to `count` values, which do not change while the result lives.
unsafe fn list<'a, T>(first: *const T, count: usize) -> &'a [T] {
    // SAFETY: the caller's promise.
    NonNull::new(first.cast_mut()).map_or(&[], |first| unsafe { slice::from_raw_parts(first.as_ptr(), count) })
}

fn id_and_role(member: &Member) -> (u64, Role) {
    let role = match member.role {
        VOTER => Role::Voter,
        STAND_BY => Role::StandBy,
        _ => Role::Spare,
    };
    (member.id, role)
}

fn observe(rules: &mut Rules, view: &View, heard_leader: bool, now: u64) {
    // SAFETY: this is raft's list of members with its length, and the caller holds the loop lock, so it does not change.
    let members = unsafe { list(view.members, view.count) };
    let voters = members.iter().filter(|member| member.role == VOTER);
    rules.observe(view.standing, voters.map(|member| member.id), heard_leader, now);
}

/// NULL: memory is short.
// SAFETY: no other symbol begins with glue_rules_.
#[unsafe(no_mangle)]
extern "C" fn glue_rules_new() -> Option<Box<Shared>> {
    or_default(|| {
        // SAFETY: the layout is not empty, and it is the one that Box frees. Box::new would abort if memory is short.
        unsafe {
            let place = NonNull::new(alloc(Layout::new::<Shared>()).cast::<Shared>())?;
            place.write(Shared::default());
            Some(Box::from_raw(place.as_ptr()))
        }
    })
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_rules_free(shared: Option<Box<Shared>>) {
    or_default(|| {
        drop(shared);
    });
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_rules_is_lease_request(previous_index: u64) -> bool {
    or_fail_node(|| is_lease_request(previous_index))
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_rules_is_question(term: u64, current_term: u64) -> bool {
    or_fail_node(|| is_question(term, current_term))
}

/// The term in which a member continues that has lost its term and vote. `known`: the highest term in its files.
// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_rules_leap(known: u64, random: u64) -> u64 {
    or_fail_node(|| leap(known, random))
}

/// 0: `heard` is a consequence of the member's own leap.
// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_rules_term_beyond(leapt_to: u64, heard: u64) -> u64 {
    or_fail_node(|| term_beyond(leapt_to, heard).unwrap_or(0))
}

/// Defines functions for C to call. The first argument of each function is the mutex that guards the consensus state (`Shared`).
/// Each body runs with the mutex locked. A panic in a body marks the node as failed.
macro_rules! with_rules {
    ($(fn $name:ident($rules:ident $(, $argument:ident: $type:ty)*) $(-> $result:ty)? $body:block)*) => {$(
        // SAFETY: as above.
        #[unsafe(no_mangle)]
        extern "C" fn $name(shared: &Shared $(, $argument: $type)*) $(-> $result)? {
            or_fail_node(|| {
                let $rules = &mut *lock(shared);
                $body
            })
        }
    )*};
}

with_rules! {
    fn glue_rules_observe(rules, view: &View, heard_leader: bool, now: u64) {
        observe(rules, view, heard_leader, now);
    }

    // Sets `renew` if the caller should begin a round.
    fn glue_rules_has_lease(rules, view: &View, now: u64, renew: &mut bool) -> bool {
        observe(rules, view, false, now);
        let left = rules.lease.time_left(&rules.cluster, now);
        *renew = rules.lease.needs_renewal(&rules.cluster, left, now);
        left > 0
    }
    // For how many ms no other leader can be elected; 0 on a node that does not lead.
    fn glue_rules_lease_left(rules, view: &View, now: u64) -> u64 {
        observe(rules, view, false, now);
        rules.lease.time_left(&rules.cluster, now)
    }
    fn glue_rules_next_round(rules) -> u64 {
        rules.lease.next_round()
    }
    fn glue_rules_confirms(rules, view: &View, round: u64, now: u64) -> bool {
        observe(rules, view, false, now);
        rules.lease.confirms(&rules.cluster, round, now)
    }
    fn glue_rules_needs_round(rules, round: u64) -> bool {
        rules.lease.needs_round(&rules.cluster, round)
    }
    fn glue_rules_begin_round(rules, now: u64) {
        rules.lease.begin_round(now);
    }
    // The previous index for a lease request; 0: the member gets none.
    fn glue_rules_request_for(rules, view: &View, to: u64, now: u64) -> u64 {
        observe(rules, view, false, now);
        rules.lease.request_for(to).unwrap_or(0)
    }
    fn glue_rules_resume_requests(rules, to: u64) {
        rules.lease.resume_requests(to);
    }
    fn glue_rules_take_lease_answer(rules, from: u64, rejected_index: u64, promised: bool) {
        rules.lease.take_answer(from, rejected_index, promised);
    }

    fn glue_rules_start(rules, election_timeout: u64, now: u64) {
        rules.promise.after_start(election_timeout, now);
    }
    fn glue_rules_receive_append(rules, from: u64, term: u64, previous_index: u64, has_entries: bool, now: u64) {
        rules.receive_append(from, term, previous_index, has_entries, now);
    }
    fn glue_rules_wait_before_vote(rules, now: u64) -> u64 {
        rules.wait_before_vote(now)
    }

    fn glue_rules_answer_beat(rules, from: u64, beat: &Beat, now: u64) -> Beat {
        rules.answer_beat(from, *beat, now)
    }
    fn glue_rules_take_over(rules, now: u64) {
        rules.silence.take_over(&rules.cluster, now);
    }
    // 0: none.
    fn glue_rules_loop_deadline(rules) -> u64 {
        rules.silence.loop_deadline(&rules.cluster).unwrap_or(0)
    }
    fn glue_rules_thread_deadline(rules) -> u64 {
        rules.silence.thread_deadline(&rules.cluster).unwrap_or(0)
    }
    // Returns the same as the next function.
    fn glue_rules_notice_silence(rules, now: u64) -> bool {
        rules.silence.notice(now);
        rules.silence.has_lost_leader(&rules.cluster, now)
    }
    fn glue_rules_has_lost_leader(rules, now: u64) -> bool {
        rules.silence.has_lost_leader(&rules.cluster, now)
    }
    fn glue_rules_doubts_leader(rules, now: u64) -> bool {
        rules.silence.doubts_leader(&rules.cluster, now)
    }
    fn glue_rules_outlasts_timer(rules, now: u64) -> bool {
        rules.silence.outlasts_timer(&rules.cluster, now)
    }
    fn glue_rules_hears_beats(rules) -> bool {
        rules.silence.hears_beats(&rules.cluster)
    }

    fn glue_rules_beat_interval(rules) -> u64 {
        rules.heartbeat.interval(&rules.cluster)
    }
    fn glue_rules_rest(rules, at_rest: bool) {
        rules.heartbeat.at_rest = at_rest;
    }
    fn glue_rules_loop_ran(rules, now: u64) {
        rules.heartbeat.loop_ran_at = now;
    }
    fn glue_rules_next_beat(rules, to: u64, now: u64, beat: &mut Beat) -> bool {
        let next = rules.heartbeat.next_beat(&rules.cluster, to, now);
        *beat = next.unwrap_or_default();
        next.is_some()
    }
    fn glue_rules_take_beat_answer(rules, from: u64, answer: &Beat, now: u64) {
        rules.heartbeat.take_answer(&rules.cluster, from, *answer, now);
    }
    fn glue_rules_beats_reach_all(rules, now: u64) -> bool {
        rules.heartbeat.reaches_all(&rules.cluster, now)
    }
    fn glue_rules_beat_is_late(rules, of: u64, now: u64) -> bool {
        rules.heartbeat.is_late(&rules.cluster, of, now)
    }
    fn glue_rules_begin_dial(rules, to: u64, heard: bool, now: u64) -> bool {
        rules.heartbeat.begin_dial(&rules.cluster, to, heard, now)
    }
    fn glue_rules_end_connection(rules, to: u64, was_answered: bool) {
        rules.heartbeat.end_connection(to, was_answered);
    }

    fn glue_rules_doubt_begin(rules, term: u64) {
        rules.doubt = Doubt::new(term);
    }
    fn glue_rules_doubt_members(rules, view: &View, stored: *const Member, count: usize) {
        // SAFETY: both are lists of members with their lengths, and the caller holds the loop lock, so they do not change.
        let (in_log, stored) = unsafe { (list(view.members, view.count), list(stored, count)) };
        rules.doubt.set_members(view.standing.id, in_log.iter().chain(stored).map(id_and_role));
    }
    fn glue_rules_doubt_question(rules, term: u64, leader: u64, own: &LogEnd, random: u64, question: &mut Question) {
        *question = rules.doubt.question(term, leader, *own, random);
    }
    fn glue_rules_doubt_lacks_answer(rules, of: u64) -> bool {
        rules.doubt.lacks_answer(of)
    }
    fn glue_rules_doubt_hear_candidate(rules, from: u64, term: u64, end: &LogEnd) {
        rules.doubt.hear_candidate(from, term, *end);
    }
    // Returns true if the next question should follow at once.
    fn glue_rules_doubt_take_vote(rules, from: u64, term: u64, granted: bool) -> bool {
        rules.doubt.take_vote(from, term, granted)
    }
    // Returns true if the next question should follow at once.
    fn glue_rules_doubt_take_report(rules, from: u64, number: u64, end: &LogEnd) -> bool {
        rules.doubt.take_report(from, number, *end)
    }
    fn glue_rules_doubt_take_leader_report(rules, term: u64, number: u64, end: &LogEnd) {
        rules.doubt.take_leader_report(term, number, *end);
    }
    fn glue_rules_doubt_needs_new_term(rules, term: u64) -> bool {
        rules.doubt.needs_new_term(term)
    }
    fn glue_rules_doubt_may_vote_for(rules, candidate: &LogEnd) -> bool {
        rules.doubt.may_vote_for(*candidate)
    }
    fn glue_rules_doubt_is_over(rules, stored: &LogEnd) -> bool {
        rules.doubt.is_over(*stored)
    }
    fn glue_rules_doubt_has_heard_all(rules) -> bool {
        rules.doubt.has_heard_all()
    }
    fn glue_rules_doubt_waits_for(rules, id: u64) -> bool {
        rules.doubt.waits_for(id)
    }

    fn glue_rules_begin_start(rules, stored: *const u8, size: usize, has_log: bool, random: u64) {
        // SAFETY: the glue passes a buffer of its stack and the number of bytes in it.
        rules.starts = Starts::begin(unsafe { list(stored, size) }, has_log, random);
    }
    fn glue_rules_greeting_for(rules, to: u64) -> Greeting {
        rules.starts.greeting_for(to)
    }
    fn glue_rules_is_set_back(rules, from: u64, greeting: &Greeting) -> bool {
        rules.starts.is_set_back(from, *greeting)
    }
    // True: the sender needs an answer.
    fn glue_rules_take_greeting(rules, from: u64, greeting: &Greeting) -> bool {
        rules.starts.take(from, *greeting)
    }
    // False: the file is up to date.
    fn glue_rules_starts_to_store(rules, bytes: &mut [u8; STORED_SIZE]) -> bool {
        rules.starts.to_store().map(|content| *bytes = content).is_some()
    }
    fn glue_rules_starts_stored(rules) {
        rules.starts.note_stored();
    }
}
