//! Exposes the `consensus` module to the C glue code. Any thread may call these functions. Times are those of `glue_beat_now`.
//!
//! vendor/glue/rust_functions.h declares the functions as hidden, so the library does not export them. The C code passes only
//! pointers that are valid during the call. It is therefore sound to declare these parameters as references.

use std::alloc::{Layout, alloc};
use std::ffi::{CStr, c_char, c_int};
use std::panic::resume_unwind;
use std::ptr::NonNull;
use std::slice;
use std::sync::{Mutex, MutexGuard};

use crate::boundary::{or_default, or_fail_node};
use dqlitepy_core::consensus::{Beat, Doubt, Greeting, LogEnd, Question, Role, Rules, STORED_SIZE, Standing};
use dqlitepy_core::consensus::{Candidacy, CatchUp, Freshness, LogState, Message, Read, Sighting, Step, VoteRequest};
use dqlitepy_core::consensus::{
    DrainStep, OpenWork, first_term, has_lost, is_lease_request, is_question, kept_log_bytes, probe_number,
};
use dqlitepy_core::wire::host_mark;

/// The consensus rules, shared by the event loop and the heartbeat thread.
type Shared = Mutex<Rules>;

/// Locks the consensus state. Panics if the mutex is poisoned, because the state may be inconsistent. So after a panic on the
/// heartbeat thread, the event loop's next call panics too, which stops the node.
fn lock(shared: &Shared) -> MutexGuard<'_, Rules> {
    shared.lock().unwrap_or_else(|_| resume_unwind(Box::new(())))
}

/// A cluster member, with the layout of C's `struct raft_server`.
#[repr(C)]
struct Member {
    id: u64,
    address: *const c_char,
    role: c_int,
}

const STAND_BY: c_int = 0;
const VOTER: c_int = 1;

/// Raft's current state and member list. A view is valid only while its thread holds the loop lock.
#[repr(C)]
struct View {
    standing: Standing,
    members: *const Member,
    count: usize,
    log: LogState,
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
// SAFETY: no other code defines the names that this file exports.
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

#[unsafe(no_mangle)]
extern "C" fn glue_rules_free(shared: Option<Box<Shared>>) {
    or_default(|| {
        drop(shared);
    });
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_is_lease_request(previous_index: u64) -> bool {
    or_fail_node(|| is_lease_request(previous_index))
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_is_question(term: u64, current_term: u64) -> bool {
    or_fail_node(|| is_question(term, current_term))
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_probe_number(current_term: u64) -> u64 {
    or_fail_node(|| probe_number(current_term))
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_first_term(
    term: u64,
    last_term: u64,
    has_lost_term: bool,
    is_start: bool,
    random: u64,
) -> u64 {
    or_fail_node(|| first_term(term, last_term, has_lost_term, is_start, random))
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_has_lost(own: &LogEnd, acknowledged: &LogEnd) -> bool {
    or_fail_node(|| has_lost(*own, *acknowledged))
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_advance_catch_up(state: &mut CatchUp, seen: &Sighting, now: u64) -> bool {
    or_fail_node(|| state.advance(seen, now))
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_has_snapshot_under_way(state: &CatchUp, now: u64) -> bool {
    or_fail_node(|| state.has_snapshot_under_way(now))
}

#[unsafe(no_mangle)]
extern "C" fn glue_rules_kept_log_bytes(catches_up: bool, data: u64, spare_memory: u64) -> u64 {
    or_fail_node(|| kept_log_bytes(catches_up, data, spare_memory))
}

/// Returns true if the last field of a client's OPEN names the node at `address` as that of its host.
#[unsafe(no_mangle)]
extern "C" fn glue_rules_names_host(announcement: *const c_char, address: *const c_char) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes two strings.
        let [announcement, address] = [announcement, address].map(|text| unsafe { CStr::from_ptr(text) }.to_bytes());
        announcement.ends_with(&host_mark(address))
    })
}

/// Defines functions for C to call. The first argument of each function is the mutex that guards the consensus state (`Shared`).
/// Each body runs with the mutex locked. A panic in a body marks the node as failed.
macro_rules! with_rules {
    ($(fn $name:ident($rules:ident $(, $argument:ident: $type:ty)*) $(-> $result:ty)? $body:block)*) => {$(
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

    // Sets `renew` if the caller should begin a round. `is_read` keeps the lease renewed.
    fn glue_rules_has_lease(rules, view: &View, is_read: bool, now: u64, renew: &mut bool) -> bool {
        observe(rules, view, false, now);
        let left = rules.lease.time_left(&rules.cluster, now);
        if is_read {
            rules.lease.used_at = Some(now);
        }
        *renew = rules.lease.needs_renewal(&rules.cluster, left, now);
        left > 0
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
    // Returns the request for the heartbeat connections.
    fn glue_rules_begin_round(rules, has_backlog: bool, now: u64) -> Message {
        rules.lease.begin_round(now);
        rules.lease.second_request(&rules.cluster, has_backlog).unwrap_or_default()
    }
    // The previous index for a lease request; 0: the member gets none.
    fn glue_rules_request_for(rules, view: &View, to: u64, now: u64) -> u64 {
        observe(rules, view, false, now);
        rules.lease.request_for(to).unwrap_or(0)
    }
    fn glue_rules_resume_requests(rules, to: u64) {
        rules.lease.resume_requests(to);
    }
    fn glue_rules_take_lease_answer(rules, from: u64, rejected_index: u64, promised: bool, takes_messages: bool, now: u64) {
        rules.lease.take_answer(from, rejected_index, promised);
        rules.lease.measure(&rules.cluster, now);
        rules.outbox.note_support(from, takes_messages);
    }
    // UINT64_MAX: never.
    fn glue_rules_renewal_in(rules, now: u64) -> u64 {
        rules.lease.renewal_in(&rules.cluster, now).unwrap_or(u64::MAX)
    }
    fn glue_rules_hand_over(rules, now: u64) {
        rules.hand_over(now);
    }
    fn glue_rules_current_for(rules, view: &View, now: u64, current_at: &mut u64) -> u64 {
        observe(rules, view, false, now);
        let ms = rules.current_for(&view.log, now);
        *current_at = rules.read_lease.shared_time(now);
        ms
    }
    fn glue_rules_lease_for(rules, view: &View, now: u64, granted: &mut u64) -> u64 {
        // The glue has just called `glue_rules_current_for`, which has observed this view.
        let ms;
        (ms, *granted) = rules.lease_for(&view.log, now);
        ms
    }

    fn glue_rules_begin_drain(rules, is_optional: bool, now: u64) {
        rules.begin_drain(is_optional, now);
    }
    fn glue_rules_drain_serves(rules, waited_ms: u64, now: u64) -> bool {
        rules.drain.serves(waited_ms, now)
    }
    fn glue_rules_note_open(rules, connection: u64, database: u64, work: OpenWork, now: u64) {
        rules.drain.note_open(connection, database, work, now);
    }
    fn glue_rules_drain(rules, successor_lags: bool, now: u64) -> DrainStep {
        rules.drain.step(successor_lags, now)
    }
    fn glue_rules_drain_admits(rules, database: u64, has_turn: bool, now: u64) -> bool {
        rules.drain.admits(database, has_turn, now)
    }
    // Returns the voter that should lead, or 0.
    fn glue_rules_count_commit(rules, member: u64, now: u64) -> u64 {
        rules.count_commit(member, now).unwrap_or(0)
    }
    fn glue_rules_due_return(rules, now: u64) -> u64 {
        rules.due_return(now).unwrap_or(0)
    }
    fn glue_rules_expect_reach(rules, member: u64) {
        rules.successor.expect(member);
    }
    fn glue_rules_confirm_reach(rules, from: u64, asked_at: u64, member: u64, now: u64) -> bool {
        rules.successor.confirm(&rules.cluster, from, asked_at, member, now)
    }
    fn glue_rules_lender(rules, is_remote: &mut bool) -> u64 {
        let lender;
        (lender, *is_remote) = rules.lender();
        lender
    }
    fn glue_rules_borrow(rules, lender: u64, is_remote: bool, now: u64) {
        rules.writing_host.borrow(&rules.cluster, lender, is_remote, now);
    }
    fn glue_rules_note_handover(rules, from: u64, now: u64) {
        rules.writing_host.note_handover(&rules.cluster, from, now);
    }

    fn glue_rules_notice_delay(rules, now: u64) -> u64 {
        rules.notices.note_commit(now)
    }
    fn glue_rules_entry_follows_commit(rules, now: u64) {
        rules.notices.note_entry(now);
    }
    fn glue_rules_notice_timed_out(rules) {
        rules.notices.note_timeout();
    }

    fn glue_rules_put_message(rules, to: u64, message: &Message) -> bool {
        rules.outbox.put(to, *message)
    }
    fn glue_rules_take_message(rules, to: u64) -> Message {
        rules.outbox.take(to).unwrap_or_default()
    }
    fn glue_rules_receive_message(rules, from: u64, message: &Message, now: u64) -> Message {
        rules.receive_message(from, *message, now).unwrap_or_default()
    }

    fn glue_rules_receive_ask(rules, view: &View, from: u64, ask: &Message, matched: u64, now: u64) {
        observe(rules, view, false, now);
        rules.receive_ask(from, *ask, matched, &view.log, now);
    }
    // Returns the receiver, or 0.
    fn glue_rules_next_grant(rules, view: &View, now: u64, grant: &mut Message) -> u64 {
        observe(rules, view, false, now);
        let (to, message) = rules.next_grant(&view.log, now).unwrap_or_default();
        *grant = message;
        to
    }
    fn glue_rules_has_pending_grants(rules) -> bool {
        rules.grants.has_pending()
    }
    // 0: there are no more.
    fn glue_rules_holder(rules, place: usize, now: u64) -> u64 {
        rules.grants.holders(now).nth(place).unwrap_or(0)
    }
    fn glue_rules_limit_commit(rules, holder: u64, matched: u64, index: u64, change: u64, now: u64) -> u64 {
        rules.grants.limit_commit(holder, matched, index, change, now)
    }

    fn glue_rules_next_question(rules, view: &View, now: u64) -> Message {
        observe(rules, view, false, now);
        rules.deliveries.next_question(&rules.cluster, &view.log).unwrap_or_default()
    }
    fn glue_rules_next_report(rules, view: &View, now: u64) -> Message {
        observe(rules, view, false, now);
        rules.next_report(&view.log).unwrap_or_default()
    }
    fn glue_rules_delivered(rules, view: &View, stored: *const u64, now: u64) -> u64 {
        observe(rules, view, false, now);
        // SAFETY: the caller holds the loop lock, and passes the last durable index of each member of the view.
        let (members, stored) = unsafe { (list(view.members, view.count), list(stored, view.count)) };
        let stored_by = |id| members.iter().zip(stored).find(|(it, _)| it.id == id).map_or(0, |(_, index)| *index);
        rules.deliveries.delivered(&rules.cluster, &rules.grants, &view.log, stored_by, now)
    }
    // Returns the highest index that was shown.
    fn glue_rules_show(rules, index: u64) -> u64 {
        rules.deliveries.show(index);
        rules.deliveries.shown()
    }
    fn glue_rules_shown(rules) -> u64 {
        rules.deliveries.shown()
    }

    fn glue_rules_begin_read(rules, view: &View, last_change: u64, age: u64, bound: u64, now: u64) -> Read {
        observe(rules, view, false, now);
        rules.read_lease.note_use(bound, now);
        rules.read_lease.begin_read(&rules.cluster, &view.log, last_change, age, now)
    }
    fn glue_rules_judge_read(rules, view: &View, read: &mut Read, now: u64) -> Freshness {
        observe(rules, view, false, now);
        rules.read_lease.judge(read, &rules.cluster, &view.log, now)
    }
    // Sets `ask` if a request is due. Returns the ms until the next one, or UINT64_MAX.
    fn glue_rules_next_ask(rules, view: &View, now: u64, ask: &mut Message) -> u64 {
        observe(rules, view, false, now);
        *ask = rules.read_lease.next_request(&rules.cluster, &view.log, now).unwrap_or_default();
        rules.read_lease.next_request_in(&rules.cluster, now).unwrap_or(u64::MAX)
    }
    fn glue_rules_granted_index(rules) -> u64 {
        rules.read_lease.granted_index()
    }

    fn glue_rules_attempt_election(rules, state: &Candidacy, now: u64) -> Step {
        rules.attempt_election(*state, now)
    }
    fn glue_rules_lose_connection(rules, now: u64) -> Step {
        rules.election.lose_connection(&rules.cluster, now)
    }
    fn glue_rules_note_connection(rules, peer: u64) {
        rules.election.note_connection(peer);
    }
    fn glue_rules_lost_leader(rules) -> u64 {
        rules.election.lost_leader()
    }
    fn glue_rules_note_refusal(rules, now: u64) -> Step {
        rules.election.note_refusal(&rules.cluster, now)
    }
    fn glue_rules_lose_silent_leader(rules, now: u64) -> Step {
        rules.election.lose_silent_leader(&rules.cluster, now)
    }
    fn glue_rules_stand_soon(rules, now: u64) -> Step {
        rules.election.stand_soon(&rules.cluster, now)
    }
    fn glue_rules_stand_first(rules, lost_leader: u64, now: u64) -> Step {
        rules.election.stand_first(&rules.cluster, lost_leader, now)
    }
    fn glue_rules_hear_candidate(rules, request: &VoteRequest, misses_beats: bool, silent_for: u64, now: u64) -> Step {
        rules.election.hear_candidate(&rules.cluster, *request, misses_beats, silent_for, now)
    }
    fn glue_rules_announces_resignation(rules, election_timeout: u64, now: u64) -> bool {
        rules.election.announces_resignation(election_timeout, now)
    }
    fn glue_rules_stays_unreachable(rules, unheard: usize, now: u64) -> bool {
        rules.election.stays_unreachable(&rules.cluster, unheard, now)
    }
    fn glue_rules_is_unreachable(rules) -> bool {
        rules.election.is_unreachable()
    }

    fn glue_rules_start(rules, election_timeout: u64, now: u64) {
        rules.promise.after_start(election_timeout, now);
    }
    fn glue_rules_receive_append(rules, from: u64, previous_index: u64, has_entries: bool, now: u64) {
        rules.receive_append(from, previous_index, has_entries, now);
    }
    fn glue_rules_wait_before_vote(rules, now: u64) -> u64 {
        rules.wait_before_vote(now)
    }

    fn glue_rules_answer_beat(rules, from: u64, beat: &Beat, now: u64) -> Beat {
        rules.answer_beat(from, *beat, now)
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
    fn glue_rules_hear_bytes(rules, now: u64) -> bool {
        rules.silence.hear_bytes(&rules.cluster, now)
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

    fn glue_rules_doubt_begin(rules, term: u64, has_leapt: bool, known_end: u64) {
        rules.promise.distrust_stored_term();
        rules.doubt = Doubt::new(term);
        rules.doubt.has_leapt = has_leapt;
        rules.doubt.known_end = known_end;
    }
    fn glue_rules_doubt_next_pause(rules) -> u64 {
        rules.doubt.next_pause()
    }
    fn glue_rules_doubt_shorten_pause(rules) {
        rules.doubt.shorten_pause();
    }
    // 0: the member stays in its term.
    fn glue_rules_doubt_term_past_leap(rules, term: u64, heard: u64) -> u64 {
        rules.doubt.term_past_leap(term, heard).unwrap_or(0)
    }
    fn glue_rules_doubt_members(rules, view: &View, stored: *const Member, count: usize) {
        // SAFETY: both are lists of members with their lengths, and the caller holds the loop lock, so they do not change.
        let (in_log, stored) = unsafe { (list(view.members, view.count), list(stored, count)) };
        rules.doubt.set_members(view.standing.id, in_log.iter().chain(stored).map(id_and_role));
    }
    fn glue_rules_doubt_question(rules, term: u64, leader: u64, own: &LogEnd, random: u64, question: &mut Question) {
        *question = rules.doubt.question(term, leader, *own, random);
    }
    fn glue_rules_doubt_asks(rules, member: u64) -> bool {
        rules.doubt.asks(member)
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
    fn glue_rules_doubt_deposes_leader(rules, term: u64, answered_term: u64, granted: bool) -> bool {
        rules.doubt.deposes_leader(term, answered_term, granted)
    }
    fn glue_rules_doubt_may_vote_for(rules, candidate: &LogEnd) -> bool {
        rules.doubt.may_vote_for(*candidate)
    }
    fn glue_rules_doubt_is_over(rules, stored: &LogEnd) -> bool {
        rules.doubt.is_over(*stored)
    }
    fn glue_rules_doubt_surviving_index(rules, stored: &LogEnd) -> u64 {
        rules.doubt.surviving_index(*stored)
    }
    fn glue_rules_doubt_has_heard_all(rules) -> bool {
        rules.doubt.has_heard_all()
    }
    fn glue_rules_doubt_waits_for(rules, id: u64) -> bool {
        rules.doubt.waits_for(id)
    }

    fn glue_rules_begin_start(rules, stored: *const u8, size: usize, has_log: bool, random: u64) {
        // SAFETY: the glue passes a buffer of its stack and the number of bytes in it.
        rules.begin_start(unsafe { list(stored, size) }, has_log, random);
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
    fn glue_rules_renew_token(rules, last_index: u64, now: u64) -> bool {
        rules.starts.renew(last_index, now)
    }
    fn glue_rules_has_stored_token(rules) -> bool {
        rules.starts.has_stored_token()
    }
    // False: the file is up to date, or being written. `bytes` is unchanged then.
    fn glue_rules_begin_starts_write(rules, bytes: *mut u8) -> bool {
        // SAFETY: the glue passes a buffer of STORED_SIZE bytes, which another thread reads only during a write.
        let copy = |content| unsafe { bytes.cast::<[u8; STORED_SIZE]>().write(content) };
        rules.starts.begin_write().map(copy).is_some()
    }
    // True: the peers need a greeting.
    fn glue_rules_end_starts_write(rules, has_succeeded: bool) -> bool {
        rules.starts.end_write(has_succeeded)
    }
}
