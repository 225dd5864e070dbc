//! Implements `dqlitepy sessions` and `dqlitepy end`, which find and end the clients that block a cluster.

use std::cmp::Reverse;
use std::time::Duration;

use clap::Args;
use dqlitepy::{Client, Session, SessionState, Sessions};
use dqlitepy_base::failure::Result;
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::report;
use dqlitepy_base::terminal::{Running, confirm};
use dqlitepy_connect::{self as connect, Cluster, Confirm, Connection, LeaderWatch, Paths};
use serde_json::json;

/// The most characters of a statement that the table shows.
const STATEMENT_WIDTH: usize = 60;
/// A writer that pauses for less is probably between two statements.
const IDLE: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct ListSessions {
    #[command(flatten)]
    cluster: Cluster,
    /// Also list the connections that have no database open, such as those that only ask for the leader
    #[arg(long)]
    all: bool,
}

#[derive(Args, Debug)]
pub struct EndSession {
    #[command(flatten)]
    cluster: Cluster,
    /// The session's id, as "dqlitepy sessions" shows it
    session: u64,
    /// Cancel only the statement that the session runs now
    #[arg(long)]
    statement: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) fn connection_to(cluster: &Cluster) -> Result<Connection> {
    connect::connection(&cluster.addresses, &cluster.connect, Connection::LEADER_SECONDS)
}

pub(super) fn ask(client: &Client) -> Result<Sessions> {
    let _running = Running::client(client);
    Ok(client.sessions()?)
}

/// Returns no paths if the cluster is too busy to tell them soon, because that is when the list is needed.
fn paths(connection: Connection) -> Paths {
    let hasty = Connection {
        leader_timeout_ms: 2000,
        ..connection
    };
    hasty
        .database_names()
        .and_then(|names| Paths::ask(&hasty, &names))
        .unwrap_or_default()
}

pub fn list(options: &ListSessions) -> Result<i32> {
    let connection = connection_to(&options.cluster)?;
    let watch = LeaderWatch::start(&connection.addresses);
    let mut found = ask(&connection.client()?)?;
    drop(watch);
    let paths = paths(connection);
    (found.sessions).retain(|session| options.all || session.database.is_some());
    // Whoever blocks others comes first.
    (found.sessions).sort_by_key(|session| Reverse((session.write_lock, session.transaction)));
    if options.cluster.json {
        let mut json = found.to_json();
        for (at, session) in found.sessions.iter().enumerate() {
            if let Some(path) = session.database.as_deref().and_then(|name| paths.path(name)) {
                json["sessions"][at]["path"] = path.into();
            }
        }
        report::json(&json)?;
        return Ok(0);
    }
    // `run` keeps idle sessions on its catalog.
    let is_internal = |it: &Session| {
        matches!(
            it.database.as_deref(),
            Some(dqlitepy_folder::CATALOG | dqlitepy_folder::fence::LEASES | dqlitepy_files::DATABASE)
        ) && it.transaction.is_none()
    };
    (found.sessions).retain(|session| options.all || !is_internal(session));
    let names = [
        "session",
        "member",
        "peer",
        "process",
        "database",
        "state",
        "for",
        "transaction",
        "write lock",
        "statement",
    ];
    report::table(
        &names,
        &found
            .sessions
            .iter()
            .map(|session| row(session, &paths))
            .collect::<Vec<_>>(),
    )?;
    if found.sessions.is_empty() {
        eprintln!("No session has a database open.");
    }
    for member in &found.members {
        if let Some(error) = &member.error {
            let line = format!("Warning: the sessions of {} are missing: {error}", member.address);
            eprintln!("{}", for_terminal(&line));
        }
    }
    Ok(0)
}

/// Returns a warning for each idle holder of a write lock that others wait for.
pub(super) fn idle_holders(sessions: &[Session]) -> impl Iterator<Item = String> {
    let is_idle = |it: &&Session| it.state == SessionState::IdleInTransaction && it.in_state >= IDLE;
    let is_awaited = |it: &&Session| sessions.iter().any(|other| other.waits_for == Some(it.id));
    sessions.iter().filter(is_idle).filter(is_awaited).map(|holder| {
        format!(
            "writers of {:?} wait for session {id}, which has the write lock and has been idle for {}. What to do: find its \
             program with `dqlitepy sessions CLUSTER`, or roll it back with `dqlitepy end CLUSTER {id}`",
            holder.database.as_deref().unwrap_or_default(),
            seconds(holder.in_state),
            id = holder.id,
        )
    })
}

fn row(session: &Session, paths: &Paths) -> Vec<String> {
    let lock = match (session.write_lock, session.waits_for) {
        (Some(held), _) => Some(format!("held for {}", seconds(held))),
        (None, holder) => holder.map(|holder| format!("waits for {holder}")),
    };
    let cells = [
        Some(session.id.to_string()),
        Some(session.member.clone()),
        Some(session.peer.clone()),
        process(session),
        session.database.as_deref().map(|name| one_line(&paths.label(name))),
        Some(session.state.name().to_owned()),
        Some(seconds(session.in_state)),
        session.transaction.map(seconds),
        lock,
        session.statement.as_deref().map(shortened),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
}

pub(super) fn process(session: &Session) -> Option<String> {
    let words = [
        session.pid.map(|pid| pid.to_string()),
        session.program.as_deref().map(one_line),
        session.is_extension.then(|| "(extension)".to_owned()),
    ];
    Some(words.into_iter().flatten().collect::<Vec<_>>().join(" ")).filter(|text| !text.is_empty())
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// A client chooses these texts, and must not be able to add lines to the table.
pub(super) fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

fn shortened(statement: &str) -> String {
    let line = one_line(statement);
    match line.char_indices().nth(STATEMENT_WIDTH) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

pub fn end(options: &EndSession) -> Result<i32> {
    let (client, id) = (connection_to(&options.cluster)?.client()?, options.session);
    // The library explains an id that no member lists.
    if !options.confirm.yes
        && let Some(session) = ask(&client)?.sessions.iter().find(|session| session.id == id)
    {
        confirm(&explanation(session, options.statement), false)?;
    }
    let _running = Running::client(&client);
    let (stopped, done) = match options.statement {
        true => (client.cancel_statement(id), "statement"),
        false => (client.end_session(id), "session"),
    };
    stopped?;
    match (options.cluster.json, options.statement) {
        (true, _) => report::json(&json!({ "id": id, "ended": done }))?,
        (false, true) => report::line(&format!("The statement of session {id} was cancelled."))?,
        (false, false) => report::line(&format!("Session {id} was ended."))?,
    }
    Ok(0)
}

fn explanation(session: &Session, only_statement: bool) -> String {
    let process = process(session).map(|it| format!("process {it}, ")).unwrap_or_default();
    let who = format!(
        "Session {} ({process}{}) at {}",
        session.id, session.peer, session.member
    );
    let doing = match (&session.statement, session.state) {
        (Some(statement), _) => format!("runs: {}", shortened(statement)),
        (None, SessionState::IdleInTransaction) => "has a transaction open".to_owned(),
        (None, SessionState::Ended) => return format!("{who} was already ended"),
        (None, _) => "is idle".to_owned(),
    };
    let lock = match (session.write_lock, session.waits_for) {
        (Some(held), _) => format!("It has held the write lock for {}.", seconds(held)),
        (None, Some(holder)) => format!("It only waits for the write lock, which session {holder} holds."),
        (None, None) => "It holds no write lock.".to_owned(),
    };
    let effect = match (only_statement, &session.statement, session.transaction) {
        (true, ..) => "Its statement fails. If that is a write, its transaction is rolled back.",
        (false, Some(_), _) => "Its statement fails and its transaction is rolled back. Its program may connect again.",
        (false, None, Some(_)) => "Its transaction is rolled back. Its program may connect again.",
        (false, None, None) => "Its connection is closed. Its program may connect again.",
    };
    format!("{who} {doing}\n{lock} {effect}")
}
