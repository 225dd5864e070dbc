//! Decides when a member that may have lost acknowledged entries may vote again (docs/internals/adr/0020).
//!
//! Raft is safe because a voter refuses candidates that lack an entry which it has acknowledged. A member in doubt cannot judge
//! that from its own log, so it asks the others how far its log may have reached.

use super::cluster::{record, record_mut};

/// The last entry of a log, ordered as raft compares logs. `struct glue_log_end` has the same layout.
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
    /// The term of the pre-vote. Answers repeat it, which proves that they are newer than the question.
    pub(crate) number: u64,
    /// The log that the pre-vote claims. go-dqlite and 0.2 grant it if they have no leader and no newer log.
    pub(crate) bound: LogEnd,
    /// A leader of a later term than the lost acknowledgements; 0: none. Its pre-vote has the flag of a transfer, so that it compares
    /// the logs although it leads. Older versions of go-dqlite write no entry when they are elected, which would end the doubt too.
    pub(crate) leader: u64,
}

/// The minimum distance between the current term and a question's number. The number also ends with `SUFFIX`.
const DISTANCE: u64 = 1 << 20;
const SUFFIX_BITS: u32 = 10;
const SUFFIX: u64 = 0x2d7;
/// The number of random bits in a question's number. It keeps the number well below the leap of 2^32 terms that members
/// refuse.
const RANDOM_BITS: u32 = 20;

/// Returns true if a pre-vote for `term` is the question of a member in doubt.
pub(crate) fn is_question(term: u64, current_term: u64) -> bool {
    term % (1 << SUFFIX_BITS) == SUFFIX && term > current_term.saturating_add(DISTANCE)
}

/// A leap passes at least so many terms, which is more than the elections that a cluster holds without storing an entry. Leaps
/// are small, because a new member refuses terms beyond 2^32, and a real pre-vote must not look like a question.
const SHORTEST_LEAP: u64 = 1 << 16;
const LEAP_SPREAD: u64 = 1 << 19;
/// So many terms behind a leap count as its consequences.
const AFTER_LEAP: u64 = 256;
/// More than the elections that others hold before a replaced leader or a candidate notices.
const STEP: u64 = 64;

/// Returns the term in which a member continues that has lost its term and vote. `known` is the highest term in its files. The
/// leap is random, so that it differs from one that these files do not know, as when the same copy is restored twice.
pub(crate) fn leap(known: u64, random: u64) -> u64 {
    known.saturating_add(SHORTEST_LEAP + random % LEAP_SPREAD)
}

/// Returns the next term for a member that has leapt to `leapt_to`, if `heard` shows that the cluster had leapt further. The member
/// may have voted or acknowledged in that term.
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
    /// An upper bound on the end of the peer's log when the peer answered the current question.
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
    /// Whether every peer has answered once as a non-leader. From then on, no leader can commit with a lost acknowledgement. Only
    /// answers to later questions cover all committed entries.
    leaders_have_ended: bool,
    /// A log that reaches this far has every entry that was committed with a lost acknowledgement.
    end_by_peers: Option<LogEnd>,
    /// Like `end_by_peers`, as a leader has reported it.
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

    /// Chooses the peers. `members` joins the list in the log with the last stored list, because the log may have lost changes of
    /// members. The only voter asks the stand-bys, which then have the only other copy.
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

    /// Returns the question to send to each peer that `lacks_answer`, and to `leader`, which is 0 if there is none.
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

    /// Notes the term and the log of a request for votes. It may be old, so it only shapes the next question.
    pub(crate) fn hear_candidate(&mut self, from: u64, term: u64, end: LogEnd) {
        self.highest_term = self.highest_term.max(term);
        if let Some(peer) = record_mut(&mut self.peers, from) {
            peer.end = end;
        }
    }

    /// Takes the result of a pre-vote. Returns true if the next question should follow at once.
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

    /// Takes the answer of a member of 0.3 or later that does not lead. The result is as for `take_vote`.
    pub(crate) fn take_report(&mut self, from: u64, number: u64, end: LogEnd) -> bool {
        if number != self.question.number {
            return false;
        }
        self.hear_candidate(from, 0, end);
        self.take_answer(from, end)
    }

    /// Takes the answer of a leader. Its log has every entry that is committed or can still be committed in its term.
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

    /// Returns true if a leader that does not report must be replaced. It may count entries that this member has lost, and it does
    /// not say when the member has caught up. A leader of a later term begins without such counts.
    pub(crate) fn needs_new_term(&self, term: u64) -> bool {
        term <= self.last_term && self.end_by_leader.is_none()
    }

    /// Returns true if this member may vote for a candidate with this log. Raft's own conditions apply too.
    pub(crate) fn may_vote_for(&self, candidate: LogEnd) -> bool {
        self.end_by_peers.is_some_and(|end| candidate >= end)
    }

    /// Returns true if the log on this member's disk has everything that it may have lost. An entry of a later term comes from a
    /// leader that had all committed entries before it.
    pub(crate) fn is_over(&self, stored: LogEnd) -> bool {
        stored.term > self.last_term || self.may_vote_for(stored) || self.end_by_leader.is_some_and(|end| stored >= end)
    }

    pub(crate) fn has_heard_all(&self) -> bool {
        self.end_by_peers.is_some()
    }

    /// Returns true if this member, while it has no leader, waits for that peer: for its answer, or later for its entries.
    pub(crate) fn waits_for(&self, id: u64) -> bool {
        match self.end_by_peers {
            None => self.lacks_answer(id),
            Some(end) => record(&self.peers, id).is_some_and(|peer| peer.end >= end),
        }
    }
}

#[cfg(test)]
mod tests;
