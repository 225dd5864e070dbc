//! Receives the later parts of a result: for its reader, or ahead of it if another statement needs the session's connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use crate::db::session::part::Part;
use crate::db::sql::OwnedStatement;
use crate::error::{Error, Kind, Result};
use crate::memory;

/// The unread rest of a result. The session and the reader share it.
pub(super) struct Feed {
    pub(super) sql: Arc<OwnedStatement>,
    /// Locked before the session, and for as long as a part is being received.
    backlog: Mutex<Backlog>,
}

#[derive(Default)]
struct Backlog {
    parts: VecDeque<Part>,
    bytes: u64,
    /// How the result has ended on the connection, if it has.
    end: Option<Result<()>>,
}

impl Backlog {
    fn receive(&mut self, part: &mut Part, receive: impl FnOnce(&mut Part) -> Result<()>) -> Result<()> {
        let received = receive(part);
        if received.is_err() || part.is_last() {
            self.end = Some(received.clone());
        }
        received
    }
}

impl Feed {
    pub(super) fn new(sql: Arc<OwnedStatement>) -> Self {
        let backlog = Mutex::default();
        Self { sql, backlog }
    }

    /// Gives the reader its next part. Calls `receive` unless that part has arrived already.
    pub(super) fn next(&self, part: &mut Part, receive: impl FnOnce(&mut Part) -> Result<()>) -> Result<()> {
        let mut backlog = self.backlog.lock();
        if let Some(next) = backlog.parts.pop_front() {
            backlog.bytes -= next.size() as u64;
            part.continue_with(next);
            return Ok(());
        }
        backlog.end.clone().unwrap_or_else(|| backlog.receive(part, receive))
    }

    /// Receives all remaining parts ahead of the reader. After `limit` bytes or at the deadline, fails without ending the result.
    pub(super) fn keep_rest(
        &self,
        limit: u64,
        deadline: Instant,
        mut receive: impl FnMut(&mut Part) -> Result<()>,
    ) -> Result<()> {
        while let Some(mut backlog) = self
            .backlog
            .try_lock_until(deadline)
            .filter(|_| Instant::now() < deadline)
        {
            if let Some(end) = &backlog.end {
                return end.clone();
            }
            if backlog.bytes > limit {
                return Err(Error::misuse(format!(
                    "they exceed {limit} bytes. Read or close them first, or use another session"
                )));
            }
            backlog
                .parts
                .try_reserve(1)
                .map_err(|_| memory::none_for(size_of::<Part>(), "rows"))?;
            let mut part = Part::default();
            backlog.receive(&mut part, &mut receive)?;
            backlog.bytes += part.size() as u64;
            backlog.parts.push_back(part);
        }
        Err(Error::new(Kind::Timeout, "they did not arrive before the deadline"))
    }

    /// Calls `end`, unless the result has left the connection already.
    pub(super) fn end_with<T>(&self, end: impl FnOnce() -> T) -> Option<T> {
        let mut backlog = self.backlog.lock();
        let ended = backlog.end.is_none().then(end);
        backlog.end.get_or_insert(Ok(()));
        ended
    }

    /// Like `end_with`, for a result whose reader continues. It gets the error of `end` after the kept parts.
    pub(super) fn fail_with(&self, end: impl FnOnce() -> Error) {
        self.backlog.lock().end.get_or_insert_with(|| Err(end()));
    }
}
