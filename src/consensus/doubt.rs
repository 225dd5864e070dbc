//! Decides when a member that may have lost acknowledged entries may vote again (docs/internals/adr/0020).
//!
//! Raft is safe because a voter refuses candidates that lack an entry which it has acknowledged. A member that may have lost
//! entries (it is *in doubt*) cannot judge that from its own log, so it asks the others how far its log may have reached.

use super::cluster::{record, record_mut};

/// The term and index of a log's last entry, ordered as raft compares logs. C's `struct glue_log_end` has the same layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub(crate) struct LogEnd {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// A query about a peer's log. It is sent as a pre-vote, which every raft implementation answers without changing its state.
/// `struct glue_doubt_question` has the same layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct Question {
    /// The term field of the pre-vote, used as a nonce. Replies echo it, which proves that they were sent after this query.
    pub(crate) number: u64,
    /// The last log entry that the pre-vote claims to have. go-dqlite and version 0.2 of this library grant the pre-vote if they
    /// have no leader and their log is not newer.
    pub(crate) bound: LogEnd,
    /// The id of the current leader if its term is later than any in which this member may have lost entries, otherwise 0. The
    /// pre-vote sent to it carries the leadership-transfer flag, so that it compares logs even though it leads. This is needed
    /// for older go-dqlite leaders, which write no entry when elected. An entry of the new term would otherwise show that this
    /// member has caught up.
    pub(crate) leader: u64,
}

/// The minimum amount by which `Question::number` exceeds the current term. Together with `SUFFIX` in the low bits, this
/// distinguishes a `Question` from a real pre-vote.
const DISTANCE: u64 = 1 << 20;
const SUFFIX_BITS: u32 = 10;
const SUFFIX: u64 = 0x2d7;
/// The number of random bits in `Question::number`. It is small enough that the number stays well within 2^32 of the current
/// term, beyond which members refuse a message.
const RANDOM_BITS: u32 = 20;

/// Returns true if a pre-vote for `term` is not a real one, but a `Question` from a member that may have lost entries.
pub(crate) fn is_question(term: u64, current_term: u64) -> bool {
    term % (1 << SUFFIX_BITS) == SUFFIX && term > current_term.saturating_add(DISTANCE)
}

/// The minimum number of terms that `leap` skips. It exceeds the number of elections that a cluster holds without storing an
/// entry. Leaps must stay small, because a new member refuses terms beyond 2^32, and a real pre-vote must not look like a
/// `Question`.
const SHORTEST_LEAP: u64 = 1 << 16;
const LEAP_SPREAD: u64 = 1 << 19;
/// The number of terms after a `leap` that are attributed to ordinary elections. A term beyond that shows an earlier, longer
/// leap.
const AFTER_LEAP: u64 = 256;
/// The number of terms that `term_beyond` adds to the term it heard. It exceeds the number of elections that other members can
/// hold before a deposed leader or a candidate notices.
const STEP: u64 = 64;

/// Returns a new, much higher term for a member that has lost its stored term and vote, so that it does not vote twice in one
/// term. `known` is the highest term in its files. The distance is random, so that restoring the same copy twice gives different
/// terms.
pub(crate) fn leap(known: u64, random: u64) -> u64 {
    known.saturating_add(SHORTEST_LEAP + random % LEAP_SPREAD)
}

/// Returns a term above `heard` if that term, seen in a peer's message, is far above `leapt_to`, the result of this member's
/// `leap`. The cluster has then made a longer leap before, and the member may already have voted or acknowledged entries in term
/// `heard`.
pub(crate) fn term_beyond(leapt_to: u64, heard: u64) -> Option<u64> {
    (heard.saturating_sub(leapt_to) > AFTER_LEAP).then(|| heard.saturating_add(STEP))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Voter,
    StandBy,
    Spare,
}

#[derive(Default)]
struct Peer {
    /// The end of the peer's log, as it last reported it.
    end: LogEnd,
    /// The peer's answer to the current `Question`: its log ended here or earlier. None until it answers.
    answer: Option<LogEnd>,
}

#[derive(Default)]
pub(crate) struct Doubt {
    /// The latest term in which this member may have acknowledged an entry that it has lost.
    last_term: u64,
    highest_term: u64,
    /// The members whose answers are needed.
    peers: Vec<(u64, Peer)>,
    /// Whether this member knows which peers to ask.
    knows_peers: bool,
    question: Question,
    was_refused: bool,
    /// True once every peer has answered a query as a non-leader. From then on, no leader can commit an entry by counting an
    /// acknowledgement that this member has forgotten. Only answers to later queries cover all committed entries.
    leaders_have_ended: bool,
    /// The highest log end in the peers' answers, once they are conclusive. A log that reaches it contains every committed entry
    /// that this member acknowledged and then lost.
    end_by_peers: Option<LogEnd>,
    /// Like `end_by_peers`, but taken from a leader's answer.
    end_by_leader: Option<LogEnd>,
}

impl Doubt {
    /// Creates the state. `term` must not be below any term in which this member has acknowledged or voted.
    pub(crate) fn new(term: u64) -> Self {
        Self {
            last_term: term,
            highest_term: term,
            ..Self::default()
        }
    }

    /// Chooses the peers to query: the other voters, or the stand-bys if this member is the only voter, since they then hold the
    /// only other copies. `members` combines the member list in the log with the last one stored separately, because the log may
    /// have lost membership changes.
    pub(crate) fn set_members(&mut self, own_id: u64, members: impl Iterator<Item = (u64, Role)> + Clone) {
        let others = |role| (members.clone()).filter_map(move |(id, of)| (of == role && id != own_id).then_some(id));
        let has_voters = others(Role::Voter).next().is_some();
        let wanted = others(if has_voters { Role::Voter } else { Role::StandBy });
        self.knows_peers = has_voters || members.clone().any(|member| member == (own_id, Role::Voter));
        self.peers.retain(|(id, _)| wanted.clone().any(|other| other == *id));
        for id in wanted {
            if record(&self.peers, id).is_some() {
                continue;
            }
            self.leaders_have_ended = false;
            match self.peers.try_reserve(1) {
                Ok(()) => self.peers.push((id, Peer::default())),
                Err(_) => self.knows_peers = false,
            }
        }
        if self.knows_peers && self.peers.is_empty() {
            self.end_by_peers = Some(LogEnd::default());
        }
    }

    /// Returns the current query, or starts a new one if it is outdated or fully answered. Send it to each peer for which
    /// `lacks_answer` is true, and to `leader` unless that is 0. `own` is the end of this member's log.
    pub(crate) fn question(&mut self, term: u64, leader: u64, own: LogEnd, random: u64) -> Question {
        self.highest_term = self.highest_term.max(term);
        let bound = self.peers.iter().map(|(_, peer)| peer.end).fold(own, LogEnd::max);
        let is_too_low = self.was_refused && bound > self.question.bound;
        let leader = if term > self.last_term { leader } else { 0 };
        let is_outdated = is_too_low || (leader != 0 && leader != self.question.leader);
        if is_outdated || !is_question(self.question.number, self.highest_term) || self.all_have_answered() {
            let base = (self.highest_term.saturating_add(2 * DISTANCE) >> SUFFIX_BITS) + random % (1 << RANDOM_BITS);
            let number = base << SUFFIX_BITS | SUFFIX;
            self.question = Question { number, bound, leader };
            self.was_refused = false;
            self.peers.iter_mut().for_each(|(_, peer)| peer.answer = None);
        }
        self.question
    }

    pub(crate) fn lacks_answer(&self, id: u64) -> bool {
        record(&self.peers, id).is_some_and(|peer| peer.answer.is_none())
    }

    /// Records the term and log end from a peer's vote request. The request may be stale, so it does not count as an answer and
    /// only affects the next query.
    pub(crate) fn hear_candidate(&mut self, from: u64, term: u64, end: LogEnd) {
        self.highest_term = self.highest_term.max(term);
        if let Some(peer) = record_mut(&mut self.peers, from) {
            peer.end = end;
        }
    }

    /// Processes a peer's reply to a pre-vote. Returns true if the next query should be sent immediately.
    pub(crate) fn take_vote(&mut self, from: u64, term: u64, granted: bool) -> bool {
        if !is_question(term, 0) {
            self.highest_term = self.highest_term.max(term);
        }
        self.was_refused |= !granted && term == self.question.number;
        if !granted || term != self.question.number {
            return false;
        }
        if from == self.question.leader {
            self.take_leader_report(self.last_term, term, self.question.bound);
        }
        self.take_answer(from, self.question.bound)
    }

    /// Processes the log end that a non-leader reports in reply to the query `number`. Only version 0.3 and later send this
    /// report. Returns true if the next query should be sent immediately.
    pub(crate) fn take_report(&mut self, from: u64, number: u64, end: LogEnd) -> bool {
        if number != self.question.number {
            return false;
        }
        self.hear_candidate(from, 0, end);
        self.take_answer(from, end)
    }

    /// Processes the log end that a leader reports in reply to the query `number`. The leader's log has every entry that is
    /// committed or can still be committed in its term.
    pub(crate) fn take_leader_report(&mut self, term: u64, number: u64, end: LogEnd) {
        if number == self.question.number && term >= self.last_term {
            // The first report counts, because a busy leader's log grows as fast as this member's.
            self.end_by_leader = Some(self.end_by_leader.map_or(end, |earlier| earlier.min(end)));
        }
    }

    fn take_answer(&mut self, from: u64, end: LogEnd) -> bool {
        match record_mut(&mut self.peers, from) {
            Some(peer) if peer.answer.is_none() => peer.answer = Some(end),
            _ => return false,
        }
        if !self.all_have_answered() {
            return false;
        }
        if self.leaders_have_ended {
            self.end_by_peers = self.peers.iter().filter_map(|(_, peer)| peer.answer).max();
        }
        !std::mem::replace(&mut self.leaders_have_ended, true)
    }

    fn all_have_answered(&self) -> bool {
        self.knows_peers && self.peers.iter().all(|(_, peer)| peer.answer.is_some())
    }

    /// Returns true if this member must force an election, because the leader of `term` has not reported its log end. That leader
    /// may still count this member's lost entries as replicated, and does not say when the member has caught up. A leader of a
    /// later term starts counting afresh.
    pub(crate) fn needs_new_term(&self, term: u64) -> bool {
        term <= self.last_term && self.end_by_leader.is_none()
    }

    /// Returns true if this member may vote for a candidate with this log. Raft's own conditions apply too.
    pub(crate) fn may_vote_for(&self, candidate: LogEnd) -> bool {
        self.end_by_peers.is_some_and(|end| candidate >= end)
    }

    /// Returns true if this member's log on disk, which ends at `stored`, again has every entry that it may have lost. An entry
    /// of a term after `last_term` proves that, because the leader that wrote it had all earlier committed entries.
    pub(crate) fn is_over(&self, stored: LogEnd) -> bool {
        stored.term > self.last_term || self.may_vote_for(stored) || self.end_by_leader.is_some_and(|end| stored >= end)
    }

    pub(crate) fn has_heard_all(&self) -> bool {
        self.end_by_peers.is_some()
    }

    /// Returns true if this member, while it has no leader, is waiting for peer `id`. It first waits for each peer's answer, and
    /// then for entries from the peers with the newest log.
    pub(crate) fn waits_for(&self, id: u64) -> bool {
        match self.end_by_peers {
            None => self.lacks_answer(id),
            Some(end) => record(&self.peers, id).is_some_and(|peer| peer.end >= end),
        }
    }
}

#[cfg(test)]
mod tests;
