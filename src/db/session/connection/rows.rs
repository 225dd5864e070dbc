//! Receives the rows of a result, one message at a time.

use std::time::Instant;

use dqlitepy_session_rules::replay::Digest;

use super::Connection;
use crate::client::Conn;
use crate::db::session::failure::{Failed, behind_rows, ended, may_change, overdue, refused, unexpected, unread};
use crate::db::session::part::Part;
use crate::db::session::{Attempt, Sink};
use crate::db::sql::Statement;
use crate::error::{Error, Result};
use crate::wire::{End, Malformed, Request, Response, Rows, Value};
use crate::{limits, memory};

pub(in crate::db) const LATE: &str = "the rest of the rows did not come before the deadline";

enum Destination<'a> {
    Part(&'a mut Part),
    Sink(Sink<'a>),
}

/// Which messages a replay may have to compare.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::db) enum Hashed {
    None,
    AllButLast,
    All,
}

/// Takes a message of rows for the caller.
pub(in crate::db) struct Receiver<'a> {
    destination: Destination<'a>,
    /// The size limit of the message, in bytes.
    max_size: u64,
    /// For `Conn::shorten_first_part`.
    pub(in crate::db) first_part: u8,
    pub(in crate::db) hashed: Hashed,
    pub(in crate::db) seen: Digest,
    /// Whether a sink has been called, which cannot be undone.
    pub(in crate::db) has_delivered: bool,
}

impl<'a> Receiver<'a> {
    pub(in crate::db) fn part(part: &'a mut Part, max_size: u64) -> Self {
        Self::new(Destination::Part(part), max_size)
    }

    pub(in crate::db) fn sink(sink: Sink<'a>) -> Self {
        Self::new(Destination::Sink(sink), u64::MAX)
    }

    fn new(destination: Destination<'a>, max_size: u64) -> Self {
        Self {
            destination,
            max_size,
            first_part: 0,
            hashed: Hashed::None,
            seen: Digest::default(),
            has_delivered: false,
        }
    }

    /// Returns the rowid that came with the rows of `Keep::AndCount`.
    pub(super) fn rowid(&self) -> Option<i64> {
        match &self.destination {
            Destination::Part(part) => part.counters().map(|(rowid, _)| rowid),
            Destination::Sink(_) => None,
        }
    }

    /// Returns the size of the message that the caller's part has received.
    pub(in crate::db::session) fn size(&self) -> usize {
        match &self.destination {
            Destination::Part(part) => part.size(),
            Destination::Sink(_) => 0,
        }
    }

    pub(in crate::db::session) fn has_room_for(&self, size: usize) -> bool {
        size as u64 <= self.max_size
    }

    /// Takes rows without an end marker, as a write's receipt stores them and a worker's own read returns them.
    pub(in crate::db) fn take_stored(&mut self, mut body: Vec<u8>) -> Result<()> {
        memory::reserve(&mut body, 8, "rows")?;
        body.extend_from_slice(&[0xff; 8]);
        self.take_message(body)
    }

    fn take_message(&mut self, body: Vec<u8>) -> Result<()> {
        self.take(&mut Rows::parse(&body).map_err(garbled)?)?;
        if let Destination::Part(part) = &mut self.destination {
            *part.body_mut() = body.into();
        }
        Ok(())
    }

    /// Returns true if more messages follow.
    fn take(&mut self, rows: &mut Rows<'_>) -> Result<bool> {
        let has_more = match &mut self.destination {
            Destination::Part(part) => part.describe(rows).map(|()| !part.is_last())?,
            Destination::Sink(sink) => {
                self.has_delivered = true;
                sink(rows).map(|()| rows.end() != Some(End::Complete))?
            }
        };
        if self.hashed == Hashed::All || (self.hashed == Hashed::AllButLast && has_more) {
            self.seen = self.seen.rows(rows.body());
        }
        Ok(has_more)
    }

    fn read(&mut self, conn: &mut Conn, statement: &Statement<'_>, deadline: Instant) -> Attempt<bool> {
        let has_more = match conn.next_part(deadline).map_err(|broken| ended(statement, broken))? {
            Response::Rows(mut rows) => self
                .take(&mut rows)
                .map_err(|error| Failed::Ended(unread(statement, error)))?,
            Response::Failure { code, message } => return Err(refused(statement, code, message)),
            other => return Err(unexpected(statement, "a query", &other)),
        };
        if let Destination::Part(part) = &mut self.destination {
            conn.take_body(part.body_mut())
                .map_err(|broken| ended(statement, broken))?;
        }
        Ok(has_more)
    }
}

impl Connection {
    /// Sends `request`, if any, and receives one message. A write has succeeded only after its last message. [protocol 5.1]
    pub(super) fn receive(
        &mut self,
        request: Option<&Request<'_>>,
        statement: &Statement<'_>,
        receiver: &mut Receiver<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        let conn = self.conn()?;
        let mut is_short = false;
        if let Some(request) = request {
            is_short = conn.shorten_first_part(receiver.first_part);
            conn.send(request, deadline)
                .map_err(|broken| ended(statement, broken))?;
        }
        conn.take_at_most(receiver.max_size);
        let has_more = receiver.read(conn, statement, deadline);
        conn.take_at_most(u64::MAX);
        self.live.has_more_rows = matches!(has_more, Ok(true));
        self.live.is_paused = is_short && self.live.has_more_rows;
        has_more.map(drop)
    }

    pub(in crate::db::session) fn next_rows(
        &mut self,
        statement: &Statement<'_>,
        receiver: &mut Receiver<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        if !self.has_more_rows() {
            // Another thread has closed the session.
            let unknown = may_change(statement);
            return Err(Failed::Woken { unknown });
        }
        if let Some(body) = self.live.second_part.take() {
            return receiver.take_message(body).map_err(Failed::Ended);
        }
        let asked = match self.live.is_paused {
            true => self.conn()?.ask_for_more(deadline),
            false => Ok(()),
        };
        asked
            .map_err(|broken| ended(statement, broken))
            .and_then(|()| self.receive(None, statement, receiver, deadline))
            .map_err(|failed| behind_rows(statement, failed))
    }

    /// Ends a read before its last row, and discards the messages that still come. go-dqlite sends all of them. With `may_close`,
    /// the connection is closed instead if a new one is cheaper.
    pub(in crate::db::session) fn stop_rows(
        &mut self,
        statement: &Statement<'_>,
        may_close: bool,
        max_size: u64,
        deadline: Instant,
    ) -> Attempt<()> {
        if !self.has_more_rows() {
            return Err(Failed::Woken { unknown: false });
        }
        self.live.second_part = None;
        let is_paused = std::mem::take(&mut self.live.is_paused);
        let had_more_rows = std::mem::take(&mut self.live.has_more_rows);
        self.end_read_if_idle();
        if !had_more_rows {
            return Ok(());
        }
        let conn = self.conn()?;
        let may_close = may_close && (!conn.is_ours || conn.is_distant());
        conn.take_at_most(max_size);
        let has_ended = discard_rows(conn, statement, is_paused, may_close, deadline);
        conn.take_at_most(u64::MAX);
        if !has_ended.map_err(|failed| behind_rows(statement, failed))? {
            self.close();
        }
        Ok(())
    }

    /// Treats the usual first message `body` as a short one of `size` bytes and a second one, and returns the digest of the short one.
    /// So a replay repeats a short first part with any leader, and over any socket.
    pub(in crate::db::session) fn split_first_part(&mut self, body: &[u8], size: usize) -> Result<Digest> {
        let Some((first, count, [names, rest])) = Rows::parse(body).map_err(garbled)?.split(size) else {
            return Ok(Digest::default().rows(body));
        };
        self.live.second_part = Some(joined(&[&count, names, rest])?);
        Ok(Digest::default().rows(&joined(&first)?))
    }

    /// Like `receive`, for a whole result that only the library reads. Calls `take` with each value and its column.
    pub(super) fn receive_values(
        &mut self,
        request: Option<&Request<'_>>,
        statement: &Statement<'_>,
        take: &mut dyn FnMut(usize, Value<'_>) -> Result<()>,
        deadline: Instant,
    ) -> Attempt<()> {
        let mut sink = |rows: &mut Rows<'_>| each_value(rows, take);
        let mut receiver = Receiver::sink(&mut sink);
        self.receive(request, statement, &mut receiver, deadline)?;
        while self.has_more_rows() {
            self.receive(None, statement, &mut receiver, deadline)?;
        }
        Ok(())
    }
}

/// Discards the remaining messages of a result. Returns false if `may_close` is set and closing the connection is cheaper.
fn discard_rows(
    conn: &mut Conn,
    statement: &Statement<'_>,
    is_paused: bool,
    may_close: bool,
    deadline: Instant,
) -> Attempt<bool> {
    let (stops, broken) = (conn.is_ours, |broken| ended(statement, broken));
    if stops {
        conn.stop_rows(is_paused, deadline).map_err(broken)?;
    }
    let (close_at, mut bytes) = (may_close.then(|| Instant::now() + limits::DRAIN_TIME), 0);
    let mut may_end = stops;
    let end = loop {
        match conn.next_part(deadline).map_err(broken)? {
            Response::Empty if stops => return Ok(true),
            Response::Rows(rows) if Rows::is_last(rows.body()) => break Ok(true),
            // The node has stopped, and EMPTY follows.
            Response::Rows(rows) if rows.columns() == 0 && std::mem::take(&mut may_end) => continue,
            Response::Rows(rows) => bytes += rows.body().len(),
            Response::Failure { code, message } => break Err(refused(statement, code, message)),
            other => return Err(unexpected(statement, "a query", &other)),
        }
        let now = Instant::now();
        if close_at.is_some_and(|at| now >= at || bytes >= limits::DRAIN_BYTES) {
            return Ok(false);
        }
        if now >= deadline {
            return Err(overdue(statement, LATE));
        }
    };
    if stops && !end.as_ref().is_err_and(Failed::ends_connection) {
        conn.forget_stop(deadline).map_err(broken)?;
    }
    end
}

fn joined(pieces: &[&[u8]]) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    memory::reserve(&mut all, pieces.iter().map(|it| it.len()).sum(), "rows")?;
    pieces.iter().for_each(|it| all.extend_from_slice(it));
    Ok(all)
}

pub(in crate::db) fn each_value(
    rows: &mut Rows<'_>,
    take: &mut dyn FnMut(usize, Value<'_>) -> Result<()>,
) -> Result<()> {
    while rows.next_row().map_err(garbled)? {
        for column in 0..rows.columns() {
            take(column, rows.next_value().map_err(garbled)?)?;
        }
    }
    Ok(())
}

pub(super) fn garbled(fault: Malformed) -> Error {
    Error::internal(format!("the rows make no sense: {fault}"))
}
