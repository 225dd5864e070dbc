//! Decides when a member that may have lost acknowledged log entries may vote again (docs/internals/adr/0020).
//!
//! Raft is safe because a voter refuses any candidate that lacks an entry which the voter has acknowledged. A member that may
//! have lost entries (it is *in doubt*) cannot make that check. So it first asks the other members where their logs end. It then
//! votes only for a candidate whose log is at least as new as all of theirs.

use super::cluster::{record, record_mut};

/// The term and index of a log's last entry, ordered as raft compares logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct LogEnd {
    pub term: u64,
    pub index: u64,
}

/// A query that asks a peer where its log ends. It is sent as a Raft pre-vote request, which every implementation answers without
/// changing its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Question {
    /// A nonce, sent in the term field of the pre-vote request. Replies echo it, which matches them to this query.
    pub number: u64,
    /// The last log term and index that this member claims in its pre-vote request. By granting the request, a peer confirms that
    /// its own log is not newer. Peers that run go-dqlite grant it only while they have no leader.
    pub bound: LogEnd,
    /// The leader's id if the leader must also be asked where its log ends, or else 0. Set only if the leader was elected after
    /// this member's data loss.
    ///
    /// Normally this member knows that it has caught up once it stores an entry of such a leader's term. But older go-dqlite
    /// leaders write no entry when elected, so they must be asked.
    ///
    /// A leader rejects ordinary pre-vote requests, so this request carries Raft's leadership-transfer flag. The leader grants it
    /// if its own log is not newer than `bound`.
    pub leader: u64,
}

/// The minimum gap between the current term and the fake term of a `Question`. A `Question` is a pre-vote request that only asks
/// where a peer's log ends. The receiver recognises it by two signs: this gap, and `SUFFIX` in the low bits of the term.
const DISTANCE: u64 = 1 << 20;
const SUFFIX_BITS: u32 = 10;
const SUFFIX: u64 = 0x2d7;
/// The number of random bits in the fake term of a `Question`. A `Question` is a pre-vote request that only asks where a peer's
/// log ends. Few bits are used, because members refuse a term that is more than 2^32 above their own.
const RANDOM_BITS: u32 = 20;

/// Returns true if a pre-vote request for `term` is really a `Question`: a member that may have lost log entries uses such a
/// request, with a fake term, to ask where this node's log ends.
pub fn is_question(term: u64, current_term: u64) -> bool {
    term % (1 << SUFFIX_BITS) == SUFFIX && term > current_term.saturating_add(DISTANCE)
}

/// Returns the number of a `Question` that only asks for a sign of life. It is below the numbers of a later doubt, which therefore
/// cannot count a late answer.
pub fn probe_number(current_term: u64) -> u64 {
    current_term.saturating_add(DISTANCE * 3 / 2) >> SUFFIX_BITS << SUFFIX_BITS | SUFFIX
}

/// The minimum number of terms that a member skips after losing its stored term and vote (see `leap`). The member must skip every
/// term in which it may have voted. The value therefore exceeds any realistic number of consecutive elections without a new log
/// entry.
///
/// The value must not be much larger, for two reasons:
/// * A new member refuses terms above 2^32.
/// * Peers treat a pre-vote request as a query for their log end (`Question`) only if its term is more than `DISTANCE` ahead.
///   After a skip of that size, they could mistake this member's real pre-vote requests for such queries.
const SHORTEST_LEAP: u64 = 1 << 16;
const LEAP_SPREAD: u64 = 1 << 19;
/// The most terms by which ordinary elections can put a peer ahead of a member that has just skipped terms. A member skips terms
/// after losing its stored term (see `leap`). If a peer is further ahead than this, the member must raise its term again (see
/// `term_beyond`).
const AFTER_LEAP: u64 = 256;
/// The safety margin that `term_beyond` adds to a peer's term. It is needed because the peer may be a deposed leader or a
/// candidate that has missed the latest elections, so that its term is lower than the cluster's.
const STEP: u64 = 64;

/// Returns the term at which a member restarts after losing its stored term and vote. The term is far above `known`, the highest
/// one in the member's files, so that the member cannot vote twice in one term. The distance is random, so that restoring the
/// same backup twice gives different terms.
pub fn leap(known: u64, random: u64) -> u64 {
    known.saturating_add(SHORTEST_LEAP + random % LEAP_SPREAD)
}

/// Checks whether this member has skipped enough terms after losing its stored term and vote. Returns a higher term to move to if
/// it has not, or None if it has. `leapt_to` is the term that the member skipped to (see `leap`), and `heard` is a peer's term.
///
/// If `heard` is far above `leapt_to`, this member may already have voted or acknowledged entries in term `heard` before the
/// loss. The returned term is therefore above `heard`.
fn term_beyond(leapt_to: u64, heard: u64) -> Option<u64> {
    (heard.saturating_sub(leapt_to) > AFTER_LEAP).then(|| heard.saturating_add(STEP))
}

/// Returns the term in which a doubt begins. `term` is the stored term, and `last_term` that of the last entry.
pub fn first_term(term: u64, last_term: u64, has_lost_term: bool, is_start: bool, random: u64) -> u64 {
    // At a start, a term beyond the log is that of a leap. Another one at each start would use the terms up.
    match has_lost_term && !(is_start && term > last_term) {
        true => leap(term.max(last_term), random),
        false => term.max(last_term),
    }
}

/// Returns true if a log lacks an entry that its member has `acknowledged`. The leader may have concluded that from an old message.
pub fn has_lost(own: LogEnd, acknowledged: LogEnd) -> bool {
    own.index < acknowledged.index || own.term < acknowledged.term
}

/// The pause between two questions doubles from the first to the second.
const FIRST_PAUSE_MS: u64 = 50;
const LONGEST_PAUSE_MS: u64 = 800;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Voter,
    StandBy,
    Spare,
}

#[derive(Default)]
struct Peer {
    /// The term and index of the peer's last log entry, as most recently reported by the peer.
    end: LogEnd,
    /// An upper bound for the position of the peer's last log entry. It comes from the peer's reply to this member's latest
    /// `Question`. None until the peer replies.
    answer: Option<LogEnd>,
}

#[derive(Default)]
pub struct Doubt {
    /// The latest term in which this member may have acknowledged an entry that it has lost.
    last_term: u64,
    highest_term: u64,
    /// The member has lost its term and vote, and has leapt to `last_term`.
    pub has_leapt: bool,
    /// The index that this member's log is known to have reached before the loss, or 0.
    pub known_end: u64,
    /// True once the voters' answers have shown that they may lack an entry which this member had. That entry may have given
    /// another member its vote, so the known roles prove nothing.
    distrusts_roles: bool,
    /// Whether a known member is missing from `peers` because of its role.
    omits_members: bool,
    pause: u64,
    /// The members that must report their log end before this member may vote again, by id.
    peers: Vec<(u64, Peer)>,
    /// Whether this member knows which peers must report their last log entry before it may vote again.
    knows_peers: bool,
    question: Question,
    was_refused: bool,
    /// True once every peer has replied that it is not the leader.
    ///
    /// This member asks the peers twice where their logs end, and uses only the second replies. The first replies show that no
    /// old leader is left. Such a leader could still commit an entry by counting an acknowledgement that this member sent before
    /// its data loss.
    leaders_have_ended: bool,
    /// The newest log end (last term and index) that any peer has reported, or None while a report is missing. A log that is at
    /// least this new contains every committed entry that this member has lost.
    end_by_peers: Option<LogEnd>,
    /// The log end that a leader has reported, if any. Once this member's log reaches it, the member has recovered its lost
    /// entries.
    end_by_leader: Option<LogEnd>,
}

impl Doubt {
    /// Creates the state of a member that may have lost log entries. `term` must be at least the last term in which the member
    /// voted or acknowledged an entry.
    pub fn new(term: u64) -> Self {
        Self {
            last_term: term,
            highest_term: term,
            ..Self::default()
        }
    }

    /// Chooses the peers that must report where their logs end. This member may have lost log entries, so it needs their reports
    /// before it votes again. The peers are the other voters. If there is no other voter, they are the non-voting replicas
    /// (stand-bys).
    ///
    /// All members are peers if one of them may have become a voter in a lost entry, and may have the last copy of a write. With
    /// only one other voter, this member's loss alone makes that possible. With more voters, two of them would have to lose the
    /// write, so all members are asked only with evidence (`distrusts_roles`). Otherwise an absent spare would stop a cluster after
    /// a power loss. cluster.yaml lacks such a voter only if that file was lost or set back too, or if a release before 0.9 wrote
    /// it.
    ///
    /// `members` must combine the member lists from the log and from cluster.yaml, because the log may have lost membership
    /// changes.
    pub fn set_members(&mut self, own_id: u64, members: impl Iterator<Item = (u64, Role)> + Clone) {
        let others = |role| (members.clone()).filter_map(move |(id, of)| (of == role && id != own_id).then_some(id));
        let has_voters = others(Role::Voter).next().is_some();
        let is_pair = has_voters && others(Role::Voter).min() == others(Role::Voter).max();
        let asks_all = is_pair || self.distrusts_roles;
        let asked_role = if has_voters { Role::Voter } else { Role::StandBy };
        let all = members.clone().filter(|(id, _)| *id != own_id);
        let wanted = (all.clone()).filter_map(|(id, role)| (asks_all || role == asked_role).then_some(id));
        self.omits_members = all.clone().any(|(id, _)| wanted.clone().all(|other| other != id));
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

    /// Returns the query that asks the peers where their logs end. Creates a new query if the last one is outdated or fully
    /// answered. `own` is the end of this member's log.
    ///
    /// The caller sends the query to each peer for which `lacks_answer` is true, and to `Question::leader` unless that is 0.
    pub fn question(&mut self, term: u64, leader: u64, own: LogEnd, random: u64) -> Question {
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

    /// Returns the ms until the question is repeated.
    pub fn next_pause(&mut self) -> u64 {
        self.pause = (2 * self.pause).clamp(FIRST_PAUSE_MS, LONGEST_PAUSE_MS);
        self.pause
    }

    pub fn shorten_pause(&mut self) {
        self.pause = 0;
    }

    /// Returns the term to which this member must move before raft accepts the term `heard`. Its files may not have known an
    /// earlier leap of the cluster.
    pub fn term_past_leap(&self, term: u64, heard: u64) -> Option<u64> {
        term_beyond(self.last_term, heard).filter(|_| self.has_leapt && heard >= term)
    }

    /// Returns true if this answer of the leader of `term` makes an election necessary. A leader of this library would have sent a
    /// report. A refusal with an ordinary term is no answer to a `Question`: members send such a refusal to make raft open a
    /// connection.
    pub fn deposes_leader(&self, term: u64, answered_term: u64, granted: bool) -> bool {
        !granted && is_question(answered_term, 0) && self.needs_new_term(term)
    }

    /// Returns true if `set_members` has chosen this member as a peer.
    pub fn asks(&self, id: u64) -> bool {
        record(&self.peers, id).is_some()
    }

    pub fn lacks_answer(&self, id: u64) -> bool {
        record(&self.peers, id).is_some_and(|peer| peer.answer.is_none())
    }

    /// Records the term and last log entry from a peer's vote request. They serve as a hint when this member next asks the peers
    /// where their logs end. The vote request does not count as the peer's answer, because it may be stale.
    pub fn hear_candidate(&mut self, from: u64, term: u64, end: LogEnd) {
        self.highest_term = self.highest_term.max(term);
        if let Some(peer) = record_mut(&mut self.peers, from) {
            peer.end = end;
        }
    }

    /// Processes a peer's reply to a pre-vote request, which this member uses to ask where the peer's log ends. Returns true if
    /// the next such request should be sent immediately.
    pub fn take_vote(&mut self, from: u64, term: u64, granted: bool) -> bool {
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

    /// Processes a reply in which a non-leader reports where its log ends. `number` identifies the query that it answers. Only
    /// this library send such a report. Returns true if the next query should be sent immediately.
    pub fn take_report(&mut self, from: u64, number: u64, end: LogEnd) -> bool {
        if number != self.question.number {
            return false;
        }
        self.hear_candidate(from, 0, end);
        self.take_answer(from, end)
    }

    /// Records a reply in which a leader reports where its log ends. `number` identifies the query that it answers.
    ///
    /// This member has recovered its lost entries once its own log reaches `end`. That is because the leader's log holds every
    /// committed entry, and every entry that this leader can still commit.
    pub fn take_leader_report(&mut self, term: u64, number: u64, end: LogEnd) {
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
            let best = self.peers.iter().filter_map(|(_, peer)| peer.answer).max();
            if self.omits_members && !self.distrusts_roles && best.is_some_and(|end| self.had_more_than(end)) {
                self.distrusts_roles = true;
                return true;
            }
            self.end_by_peers = best;
        }
        !std::mem::replace(&mut self.leaders_have_ended, true)
    }

    /// Returns true if a log that ends at `end` may lack the last entry that this member is known to have stored.
    fn had_more_than(&self, end: LogEnd) -> bool {
        self.known_end > 0 && (end.term, end.index) < (self.last_term, self.known_end)
    }

    fn all_have_answered(&self) -> bool {
        self.knows_peers && self.peers.iter().all(|(_, peer)| peer.answer.is_some())
    }

    /// Returns true if this member, which may have lost log entries, must force an election in order to recover. That is the case
    /// if the leader of `term` may have been elected before the loss and has not said where its own log ends. Such a leader may
    /// still count the lost entries as stored on this member, whereas a new leader would not.
    fn needs_new_term(&self, term: u64) -> bool {
        term <= self.last_term && self.end_by_leader.is_none()
    }

    /// Returns true if this member may vote for a candidate with this log. Raft's own conditions apply too.
    pub fn may_vote_for(&self, candidate: LogEnd) -> bool {
        self.end_by_peers.is_some_and(|end| candidate >= end)
    }

    /// Returns true if this member has recovered all log entries that it may have lost. `stored` is the end of its log on disk.
    ///
    /// The member has recovered once `stored` reaches the log end that the peers or a leader have reported. It has also recovered
    /// once its log has an entry with a term above `last_term` (the last term in which entries may have been lost), because all
    /// earlier committed entries precede such an entry.
    pub fn is_over(&self, stored: LogEnd) -> bool {
        stored.term > self.last_term || self.may_vote_for(stored) || self.end_by_leader.is_some_and(|end| stored >= end)
    }

    /// Returns the index at which the best remaining log ended, once the doubt is over. A new leader's entries do not count, because
    /// they take the indexes of lost ones.
    pub fn surviving_index(&self, stored: LogEnd) -> u64 {
        let before_election = self.end_by_peers.filter(|_| stored.term > self.last_term);
        before_election.unwrap_or(stored).index
    }

    pub fn has_heard_all(&self) -> bool {
        self.end_by_peers.is_some()
    }

    /// Returns true if this member needs peer `id` in order to recover lost log entries while there is no leader. The member
    /// first waits for every peer to report where its log ends. It then waits for entries from the peers with the newest log.
    pub fn waits_for(&self, id: u64) -> bool {
        match self.end_by_peers {
            None => self.lacks_answer(id),
            Some(end) => record(&self.peers, id).is_some_and(|peer| peer.end >= end),
        }
    }
}

#[cfg(test)]
mod tests;
