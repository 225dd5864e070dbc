//! Chooses who answers a call. `route` is the whole table; the session gathers the facts, and carries out the result.

/// One of a session's two connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Leader,
    Copy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The leader runs the statement. That costs a round trip, unless it runs in this process.
    Leader,
    /// The node of this host answers from its copy, after a proof of freshness. With `prepares_detour`, the session also connects
    /// to the leader for later reads.
    Copy { prepares_detour: bool },
    /// The leader answers, because the copy would have to wait for pending commits (docs/internals/adr/0022).
    Detour,
    /// The caller's thread runs the SELECT over cached pages, usually without a request (docs/internals/adr/0025). The connection
    /// at this place provides the pages. After a failed attempt, the session asks again without `suits_attempt`.
    Attempt(Place),
}

impl Route {
    pub const COPY: Self = Self::Copy { prepares_detour: false };

    /// Returns the route that only sends a call on the connection at `place`.
    pub fn at(place: Place) -> Self {
        match place {
            Place::Leader => Self::Leader,
            Place::Copy => Self::COPY,
        }
    }

    #[inline]
    pub fn place(self) -> Place {
        match self {
            Self::Leader | Self::Detour => Place::Leader,
            Self::Copy { .. } => Place::Copy,
            Self::Attempt(place) => place,
        }
    }
}

/// What a call asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The rows of a SELECT that any connection could run.
    Query,
    /// Another call for such a SELECT, or the BEGIN of a read-only transaction.
    Read,
    /// Anything else, such as a write.
    Other,
}

/// The transaction that the session has open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    Nothing,
    AtLeader,
    /// A read-only one. `needs_leader` is true if the call describes a statement, or compiles one that is no SELECT.
    AtCopy {
        needs_leader: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Leader,
    /// Linearizable reads, which either node may answer.
    EitherNode,
    /// Bounded reads, or those that only the copy may answer.
    CopyFirst,
}

/// The node of the caller's process or host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Node {
    Absent,
    Leads,
    Follows,
    /// A follower whose process is about to exit.
    Leaves,
}

/// Whether a detour would answer this statement sooner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gain {
    /// The copy is current, or fast enough, or in another time zone than the leader.
    None,
    /// The leader would be faster, but the session has no connection to it.
    Unconnected,
    Ready,
}

#[derive(Clone, Copy, Debug)]
pub struct Facts {
    pub work: Work,
    pub open: Open,
    pub mode: Mode,
    pub node: Node,
    /// The session has temporary objects, or a write of unknown outcome.
    pub depends_on_leader: bool,
    /// One of the connections has compiled a PRAGMA that may change a SELECT's result.
    pub has_read_setting: bool,
    /// Nothing else speaks against an attempt: the session's PRAGMAs, a large last result, or a pipelined transaction.
    pub suits_attempt: bool,
    pub detour: Gain,
}

#[inline]
pub fn route(facts: &Facts) -> Route {
    match facts.open {
        Open::AtCopy { needs_leader: false } => return Route::COPY,
        Open::AtCopy { needs_leader: true } | Open::AtLeader => return Route::Leader,
        Open::Nothing => {}
    }
    if facts.work == Work::Other || facts.mode == Mode::Leader || facts.depends_on_leader {
        return Route::Leader;
    }
    let is_same_everywhere = facts.work == Work::Query && !facts.has_read_setting;
    let may_attempt = is_same_everywhere && facts.suits_attempt;
    let may_detour = is_same_everywhere && facts.mode == Mode::EitherNode;
    match (facts.node, facts.detour) {
        (Node::Absent, _) => Route::Leader,
        (Node::Leads, _) if may_attempt => Route::Attempt(Place::Leader),
        (Node::Leads, _) => Route::Leader,
        _ if may_attempt => Route::Attempt(Place::Copy),
        (_, Gain::Ready) if may_detour => Route::Detour,
        (Node::Leaves, _) if facts.mode == Mode::EitherNode => Route::Leader,
        (_, Gain::Unconnected) if may_detour => Route::Copy { prepares_detour: true },
        _ => Route::COPY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_facts() -> Vec<Facts> {
        let mut all = Vec::new();
        let on_copy = [false, true].map(|needs_leader| Open::AtCopy { needs_leader });
        for work in [Work::Query, Work::Read, Work::Other] {
            for open in [Open::Nothing, Open::AtLeader, on_copy[0], on_copy[1]] {
                for mode in [Mode::Leader, Mode::EitherNode, Mode::CopyFirst] {
                    for node in [Node::Absent, Node::Leads, Node::Follows, Node::Leaves] {
                        for detour in [Gain::None, Gain::Unconnected, Gain::Ready] {
                            all.extend((0..8).map(|bits| Facts {
                                work,
                                open,
                                mode,
                                node,
                                depends_on_leader: bits & 1 != 0,
                                has_read_setting: bits & 2 != 0,
                                suits_attempt: bits & 4 != 0,
                                detour,
                            }));
                        }
                    }
                }
            }
        }
        all
    }

    #[test]
    fn no_call_leaves_the_connection_that_has_its_state() {
        for facts in all_facts() {
            let needs_leader = facts.work == Work::Other || facts.mode == Mode::Leader || facts.depends_on_leader;
            match (facts.open, route(&facts)) {
                (Open::AtCopy { needs_leader: false }, found) => assert_eq!(found, Route::COPY, "{facts:?}"),
                (_, Route::Leader) => {}
                (open, found) => {
                    assert!(open == Open::Nothing && !needs_leader, "{facts:?}");
                    let has_third_connection = matches!(found, Route::Detour | Route::Attempt(_));
                    assert!(!has_third_connection || (facts.work == Work::Query && !facts.has_read_setting));
                }
            }
        }
    }

    #[test]
    fn a_read_that_must_stay_on_a_follower_never_goes_to_the_leader() {
        for facts in all_facts() {
            let is_plain = facts.open == Open::Nothing && facts.work != Work::Other && !facts.depends_on_leader;
            if is_plain && facts.mode == Mode::CopyFirst && matches!(facts.node, Node::Follows | Node::Leaves) {
                assert_eq!(route(&facts).place(), Place::Copy, "{facts:?}");
            }
        }
    }
}
