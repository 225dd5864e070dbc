//! Lists the sessions and statements of all members, and stops a session.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::client::connection::queries::{Member, members, unexpected};
use crate::client::connection::{Broken, Conn};
use crate::client::leader::dialer::Dialer;
use crate::client::leader::introduction::{Introduction, introduce};
use crate::client::membership::client::Client;
use crate::error::{Error, Kind, Result};
use crate::sys;
use crate::wire::{Follower, Request, Response, SessionInfo, StatementLine};

/// How long a follower may take to list its sessions, so that one that hangs does not delay the whole list for long.
const FOLLOWER_ANSWER: Duration = Duration::from_secs(3);

/// The error codes in FAILURE responses to the requests that list and stop sessions. [protocol 5.11]
const NO_SESSION: u64 = 12;
const NO_STATEMENT: u64 = 21;
const NOT_AUTHORISED: u64 = 23;

/// The SESSIONS request flag that omits each session's peer, process and statement. This saves the node some system calls.
const BRIEF: u64 = 1;
/// The SESSIONS request flag that asks for the totals of the statements instead.
const TOTALS: u64 = 2;
/// The format JSON of a METRICS request.
const JSON: u64 = 1;

/// Asks a connected member for a list.
type Question<T> = fn(&mut Conn, &Introduction, Instant) -> Result<Vec<T>>;

/// The target of a STOP request: the running statement or the whole session. The values are the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Statement = 1,
    Session = 2,
}

/// A member with its sessions or statements, or with the reason why they are unknown.
pub struct MemberList<T> {
    pub member: Member,
    pub leads: bool,
    pub list: Result<Vec<T>>,
}

impl Client {
    /// Returns the sessions of every member, starting with the leader. Fails if there is no leader, or if the client's TLS
    /// certificate does not belong to a member.
    pub fn sessions(&self) -> Result<Vec<MemberList<SessionInfo>>> {
        self.ask_all(sessions_if_supported, self.deadline())
    }

    /// Returns the totals of every member's statements, in the same way.
    pub fn statements(&self) -> Result<Vec<MemberList<StatementLine>>> {
        self.ask_all(statements_if_supported, self.deadline())
    }

    /// Returns the metrics of the member at `address`, as JSON.
    pub fn member_metrics(&self, address: &str) -> Result<Vec<u8>> {
        let deadline = self.deadline();
        if self.connector.dial_member(address, deadline)?.1.profile.is_none() {
            return Err(Error::misuse("it runs go-dqlite, which has no metrics"));
        }
        // METRICS must be the only request of its connection.
        let mut conn = self.connector.dial(address, deadline)?;
        match (conn.call(&Request::Metrics { format: JSON }, deadline)).map_err(Broken::into_error)? {
            Response::Metrics(text) => Ok(text.to_vec()),
            other => Err(refusal("reading a member's metrics", "METRICS", &other)),
        }
    }

    /// Cancels the running statement of the session `id`, or ends the session, on whichever member has it.
    pub fn stop_session(&self, id: u64, what: Stop) -> Result<()> {
        let deadline = self.deadline();
        let address = self.find_session(id, deadline)?;
        let request = Request::Stop { id, what: what as u64 };
        match self
            .connector
            .dial_member(&address, deadline)?
            .0
            .call(&request, deadline)
        {
            Ok(Response::Empty) => Ok(()),
            Ok(Response::Failure { code: NO_SESSION, .. }) => {
                Err(Error::new(Kind::NotFound, format!("session {id} has just ended")))
            }
            Ok(Response::Failure { code: NO_STATEMENT, .. }) => Err(Error::misuse(format!(
                "session {id} runs no statement; end the session to roll back its transaction"
            ))),
            Ok(other) => Err(unexpected(request.name(), &other)),
            Err(broken) if broken.sent => Err(Error::new(Kind::Unknown, broken.reason)
                .with("it is not known whether the session was stopped; list the sessions again")),
            Err(broken) => Err(broken.into_error()),
        }
    }

    /// Returns the address of the member that has the session.
    fn find_session(&self, id: u64, deadline: Instant) -> Result<String> {
        let (mut owners, mut unknown) = (Vec::new(), String::new());
        for MemberList { member, list, .. } in self.ask_all(sessions_if_supported, deadline)? {
            match list {
                Ok(sessions) if sessions.iter().any(|session| session.id == id) => owners.push(member.address),
                Ok(_) => {}
                Err(error) => unknown += &format!("; the sessions of {} are unknown: {error}", member.address),
            }
        }
        match owners.as_slice() {
            [owner] => Ok(owner.clone()),
            [] => Err(Error::new(
                Kind::NotFound,
                format!("no member lists a session {id}{unknown}"),
            )),
            _ => Err(Error::misuse(format!(
                "{} each have a session {id}, so none was stopped",
                owners.join(" and ")
            ))),
        }
    }

    fn ask_all<T: Send + 'static>(&self, ask: Question<T>, deadline: Instant) -> Result<Vec<MemberList<T>>> {
        let (mut conn, leader) = self.connector.leader(deadline)?;
        let (leaders, others): (Vec<_>, Vec<_>) =
            (members(&mut conn, deadline)?.into_iter()).partition(|member| member.address == leader);
        let node = introduce(&mut conn, deadline)?;
        let limit = deadline.min(Instant::now() + FOLLOWER_ANSWER);
        let asked: Vec<_> = (others.iter())
            .map(|member| ask_in_background(ask, self.connector.dialer(), member.address.clone(), limit))
            .collect();
        let mut all = Vec::new();
        for member in leaders {
            let (leads, list) = (true, ask(&mut conn, &node, deadline));
            if let Some(refusal) = list.as_ref().err().filter(|error| error.kind() == Kind::Invalid) {
                return Err(refusal.clone());
            }
            all.push(MemberList { member, leads, list });
        }
        for (member, answer) in others.into_iter().zip(asked) {
            let list = answer
                .recv()
                .unwrap_or_else(|_| Err(Error::internal("no thread to ask the member")));
            let leads = false;
            all.push(MemberList { member, leads, list });
        }
        // An interrupt would otherwise look like members that do not answer.
        self.connector.dialer().call().check()?;
        Ok(all)
    }
}

fn ask_in_background<T: Send + 'static>(
    question: Question<T>,
    dialer: Dialer,
    address: String,
    deadline: Instant,
) -> mpsc::Receiver<Result<Vec<T>>> {
    let (sender, answer) = mpsc::channel();
    let ask = move || {
        let (mut conn, node) = dialer.dial_member(&address, deadline)?;
        question(&mut conn, &node, deadline)
    };
    drop(sys::spawn("dqlite-probe", move || drop(sender.send(ask()))));
    answer
}

/// Returns the connected node's sessions. A node without a profile is not asked, because an old dqlite would never answer.
fn sessions_if_supported(conn: &mut Conn, node: &Introduction, deadline: Instant) -> Result<Vec<SessionInfo>> {
    match node.profile {
        Some(_) => ask_sessions(conn, 0, deadline),
        None => Err(Error::misuse("it runs go-dqlite, which cannot list or end sessions")),
    }
}

fn statements_if_supported(conn: &mut Conn, node: &Introduction, deadline: Instant) -> Result<Vec<StatementLine>> {
    if node.profile.is_none() {
        return Err(Error::misuse("it runs go-dqlite, which does not sum up statements"));
    }
    match (conn.call(&Request::Sessions { flags: TOTALS }, deadline)).map_err(Broken::into_error)? {
        Response::Statements(lines) => Ok(lines),
        other => Err(refusal("listing statements", "SESSIONS", &other)),
    }
}

/// Returns the connected node's sessions other than this connection, without their peer, process and statement details.
pub fn own_sessions(conn: &mut Conn, deadline: Instant) -> Result<Vec<SessionInfo>> {
    ask_sessions(conn, BRIEF, deadline)
}

fn ask_sessions(conn: &mut Conn, flags: u64, deadline: Instant) -> Result<Vec<SessionInfo>> {
    match conn
        .call(&Request::Sessions { flags }, deadline)
        .map_err(Broken::into_error)?
    {
        Response::Sessions(sessions) => Ok(sessions),
        other => Err(refusal("listing and ending sessions", "SESSIONS", &other)),
    }
}

fn refusal(doing: &str, request: &'static str, answer: &Response<'_>) -> Error {
    match answer {
        Response::Failure {
            code: NOT_AUTHORISED,
            message,
        } => Error::invalid(format!(
            "{doing} needs a member's certificate: {}",
            String::from_utf8_lossy(message)
        )),
        other => unexpected(request, other),
    }
}

/// Returns the followers to which the connected node replicates its log. The list is empty unless the node is the leader.
pub fn own_followers(conn: &mut Conn, deadline: Instant) -> Result<Vec<Follower>> {
    match conn.call(&Request::Progress, deadline).map_err(Broken::into_error)? {
        Response::Progress(followers) => Ok(followers),
        other => Err(unexpected("PROGRESS", &other)),
    }
}
