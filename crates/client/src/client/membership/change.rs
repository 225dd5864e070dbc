//! Changes the membership through the leader, and retries until the change is made, is refused or times out.
//!
//! Each change has an end state that is visible in the member list, such as "node 2 is a voter". If a response is lost, the
//! client reads that list to find out whether the change was made.

use std::time::{Duration, Instant};

use crate::client::connection::queries::unexpected;
use crate::client::connection::queries::{Member, members};
use crate::client::connection::{Broken, Conn};
use crate::client::leader::connector::Connector;
use crate::client::membership::probe::probe;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::wire::{Request, Response, Role};

/// The error codes that mean "not the leader": first the current code, then the code of dqlite servers older than 2020.
/// `LEADERSHIP_LOST` also lists its current code first and its old code second. [protocol 8]
const NOT_LEADER: [u64; 2] = [10250, 8202];
const LEADERSHIP_LOST: [u64; 2] = [10506, 8458];
const BUSY: u64 = 5;
/// The error code that a leader returns when it is stopping or its disk is full. The membership change may still take effect.
const IO_ERROR: u64 = 10;

/// The pause before a membership change is retried. It gives another change, or an election, time to end.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// The result of one attempt to change the membership.
pub(crate) enum Outcome {
    Done,
    /// The request changed nothing and may be retried.
    Later(Error),
    /// The request changed nothing, and a retry would fail too.
    Refused(Error),
    /// The change may have been made, or may still be made.
    Unknown(Error),
}

pub(crate) fn add(connector: &Connector, id: u64, address: &str, deadline: Instant) -> Result<()> {
    let request = Request::Add {
        id,
        address: address.as_bytes(),
    };
    let added = |member: &Member| member.id == id && member.address == address;
    let doing = format!("adding node {id} at {address}");
    let is_added = |list: &[Member]| list.iter().any(added);
    change(connector, &request, &doing, &is_added, ALWAYS, deadline)
}

/// A precondition of a membership change. It is called with the current members before each retry, and an error aborts the
/// change.
pub(super) type Still<'a> = &'a dyn Fn(&[Member]) -> Result<()>;

const ALWAYS: Still<'static> = &|_| Ok(());

pub fn assign(connector: &Connector, id: u64, role: Role, deadline: Instant) -> Result<()> {
    assign_while(connector, id, role, ALWAYS, deadline)
}

pub(super) fn assign_while(
    connector: &Connector,
    id: u64,
    role: Role,
    still: Still<'_>,
    deadline: Instant,
) -> Result<()> {
    let has_it = |member: &Member| member.id == id && member.role == role;
    let doing = format!("making node {id} a {}", name(role));
    change(
        connector,
        &assignment(id, role),
        &doing,
        &|list| list.iter().any(has_it),
        still,
        deadline,
    )
}

pub(crate) fn remove(connector: &Connector, id: u64, still: Still<'_>, deadline: Instant) -> Result<()> {
    let gone = |list: &[Member]| list.iter().all(|member| member.id != id);
    change(
        connector,
        &Request::Remove { id },
        &format!("removing node {id}"),
        &gone,
        still,
        deadline,
    )
}

/// Transfers the leadership from the node at address `leader` to the first node id in `heirs` that can take it. Also succeeds if
/// any other node becomes the leader.
pub(super) fn move_lead(connector: &Connector, leader: &str, heirs: &[u64], deadline: Instant) -> Result<()> {
    let mut failures = Vec::new();
    for id in heirs {
        let doing = format!("giving the lead to node {id}");
        match try_lead(connector, leader, *id, &doing, deadline) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == Kind::Unknown || Instant::now() >= deadline => return Err(error),
            Err(error) => failures.push(error.message().to_owned()),
        }
    }
    if failures.is_empty() {
        let nobody = format!("nobody can lead instead of {leader}: no other voter answers; nothing was changed");
        return Err(Error::new(Kind::Retry, nobody));
    }
    Err(Error::internal(failures.join("; ")))
}

/// Like `move_lead`, but repeats a refused transfer while an heir votes and answers, because a member takes no part in elections
/// just after its start. The time limit for these repetitions counts from `began`.
pub(super) fn offer_lead(
    connector: &Connector,
    leader: &str,
    heirs: &[u64],
    began: Instant,
    deadline: Instant,
) -> Result<()> {
    // Each attempt delays writes, and the caller needs time after a failure too.
    let last = began + limits::CHANGE.min(deadline.saturating_duration_since(began) / 2);
    let has_heir = || {
        let present = connector
            .dial(leader, last)
            .and_then(|mut conn| members(&mut conn, last));
        let mut present = present.unwrap_or_default();
        present.retain(|it| it.role == Role::Voter && heirs.contains(&it.id));
        probe(connector, &present, last).iter().any(|it| it.online)
    };
    loop {
        match move_lead(connector, leader, heirs, deadline) {
            Err(error) if error.kind() == Kind::Internal && Instant::now() < last && has_heir() => {
                connector.pause(PAUSE)?;
            }
            moved => return moved,
        }
    }
}

fn try_lead(connector: &Connector, leader: &str, id: u64, doing: &str, deadline: Instant) -> Result<()> {
    let (mut failure, mut stepped_down) = (None, false);
    loop {
        let (mut conn, address) = connector
            .leader(deadline)
            .map_err(|error| failure.take().unwrap_or(error))?;
        // Who leads again was given the lead by another handover, and would go on to give it back for ever.
        if address != leader || stepped_down {
            return Ok(());
        }
        match send(&mut conn, &address, &Request::Transfer { id }, doing, deadline) {
            Outcome::Refused(error) => return Err(error),
            // Done means that the old leader stepped down; the next look finds the new one.
            Outcome::Done => stepped_down = true,
            Outcome::Later(error) | Outcome::Unknown(error) => failure = Some(error),
        }
        if Instant::now() + PAUSE >= deadline {
            let late = || Error::new(Kind::Timeout, format!("{doing}: {leader} still leads"));
            return Err(failure.take().unwrap_or_else(late));
        }
        let unknown = |failure: &Error| failure.kind() == Kind::Unknown;
        connector
            .pause(PAUSE)
            .map_err(|ended| failure.take().filter(unknown).unwrap_or(ended))?;
    }
}

pub(super) fn assignment(id: u64, role: Role) -> Request<'static> {
    Request::Assign { id, role: role.into() }
}

pub(crate) fn name(role: Role) -> &'static str {
    match role {
        Role::Voter => "voter",
        Role::StandBy => "stand-by",
        Role::Spare => "spare",
    }
}

/// Sends a membership change to the leader, and retries until it succeeds, is refused or times out. The text `doing` describes
/// the change in error messages.
///
/// Before each retry, two callbacks get the current members. The callback `done` returns true if the change has already been
/// made. The callback `still` fails if the change is no longer allowed.
fn change(
    connector: &Connector,
    request: &Request<'_>,
    doing: &str,
    done: &dyn Fn(&[Member]) -> bool,
    still: Still<'_>,
    deadline: Instant,
) -> Result<()> {
    let mut unknown: Option<Error> = None;
    let mut tried = false;
    loop {
        let found = connector.leader(deadline);
        let (mut conn, address) = found.map_err(|error| unknown.take().unwrap_or(error.at(doing)))?;
        let looked = match std::mem::replace(&mut tried, true) {
            true => members(&mut conn, deadline).map(Some),
            false => Ok(None),
        };
        if let Ok(Some(present)) = &looked {
            if done(present) {
                return Ok(());
            }
            still(present).map_err(|error| unknown.clone().unwrap_or(error.at(doing)))?;
        }
        let outcome = match looked {
            Ok(_) => send(&mut conn, &address, request, doing, deadline),
            Err(error) => Outcome::Later(error.at(doing)),
        };
        let error = match outcome {
            Outcome::Done => return Ok(()),
            // What is there already is refused too.
            Outcome::Refused(_) if is_done(&mut conn, done, deadline) => return Ok(()),
            // Of an attempt before it that is not told.
            Outcome::Refused(error) => return Err(unknown.map_or(error.clone(), |before| before.with(error))),
            Outcome::Later(error) => error,
            Outcome::Unknown(error) => unknown.insert(error).clone(),
        };
        if Instant::now() + PAUSE >= deadline {
            return Err(unknown.unwrap_or(error));
        }
        connector
            .pause(PAUSE)
            .map_err(|ended| unknown.clone().unwrap_or(ended))?;
    }
}

fn is_done(conn: &mut Conn, done: &dyn Fn(&[Member]) -> bool, deadline: Instant) -> bool {
    members(conn, deadline).is_ok_and(|list| done(&list))
}

/// Sends a membership change request once, to the node at the other end of `conn`. Returns whether the change was made and
/// whether it may be retried. `address` and `doing` (a description of the change) are used in error messages.
pub(crate) fn send(conn: &mut Conn, address: &str, request: &Request<'_>, doing: &str, deadline: Instant) -> Outcome {
    let catches_up = matches!(request, Request::Assign { role, .. } if *role == u64::from(Role::Voter));
    let limit = if catches_up {
        deadline
    } else {
        deadline.min(Instant::now() + limits::CHANGE)
    };
    let (code, message) = match conn.call(request, limit) {
        Ok(Response::Empty) => return Outcome::Done,
        Ok(Response::Failure { code, message }) => (code, String::from_utf8_lossy(message).into_owned()),
        Ok(other) => return Outcome::Refused(unexpected(request.name(), &other)),
        Err(broken) => return not_answered(broken, address, doing),
    };
    let said = format!("the leader {address} says: {message} (code {code})");
    match code {
        code if NOT_LEADER.contains(&code) => Outcome::Later(Error::new(Kind::NoLeader, said).at(doing)),
        BUSY => Outcome::Later(Error::new(Kind::Timeout, said).at(doing)),
        IO_ERROR => Outcome::Unknown(unknown(doing, &said)),
        code if LEADERSHIP_LOST.contains(&code) => Outcome::Unknown(unknown(doing, &said)),
        _ => Outcome::Refused(Error::internal(said).at(doing)),
    }
}

fn not_answered(broken: Broken, address: &str, doing: &str) -> Outcome {
    if broken.sent {
        return Outcome::Unknown(unknown(doing, &format!("{address}: {}", broken.reason)));
    }
    Outcome::Later(broken.into_error().at(doing))
}

fn unknown(doing: &str, why: &str) -> Error {
    Error::new(
        Kind::Unknown,
        format!("{doing}: {why}; it is not known whether the change was made"),
    )
}
