//! Receives the rows of a result, one message at a time.

use std::time::Instant;

use dqlitepy_session_rules::replay::Digest;

use super::Connection;
use crate::client::Conn;
use crate::db::session::failure::{Failed, behind_rows, ended, may_change, refused, unexpected, unread};
use crate::db::session::part::Part;
use crate::db::session::{Attempt, Sink};
use crate::db::sql::Statement;
use crate::error::{Error, Result};
use crate::memory;
use crate::wire::{End, Malformed, Request, Response, Rows, Value};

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

    /// Takes the rows of a write from its receipt, which stores them without an end marker.
    pub(in crate::db) fn take_stored(&mut self, mut body: Vec<u8>) -> Result<()> {
        memory::reserve(&mut body, 8, "rows")?;
        body.extend_from_slice(&[0xff; 8]);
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
        if let Some(request) = request {
            conn.send(request, deadline)
                .map_err(|broken| ended(statement, broken))?;
        }
        conn.take_at_most(receiver.max_size);
        let has_more = receiver.read(conn, statement, deadline);
        conn.take_at_most(u64::MAX);
        self.live.has_more_rows = matches!(has_more, Ok(true));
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
        self.receive(None, statement, receiver, deadline)
            .map_err(|failed| behind_rows(statement, failed))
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
