//! Streams the rows of a query result. The server sends them in several messages, called parts. The result holds the session's
//! connection until its last part has arrived.

use std::collections::VecDeque;
use std::ffi::CStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

use crate::db::handles::feed::Feed;
use crate::db::handles::session::SharedSession;
use crate::db::session::connection::rows::{LATE, Receiver};
use crate::db::session::failure::{self, Failed, may_change};
use crate::db::session::part::Part;
use crate::db::session::{Changes, Keep};
use crate::db::sql::value::TOO_BIG;
use crate::db::sql::{Kind as Sql, OwnedStatement, statements};
use crate::error::{Error, Kind, Result};
use crate::memory;
use crate::metrics::Count;
use crate::wire::{Malformed, Params, Value};

const SQLITE_ERROR: i32 = 1;
const UNCOUNTED: &str = "the statement has run, but its changes were not counted: that needs dqlitepy_statement_run, and with \
                         RETURNING a leader that runs libdqlitepy";
/// A result counts as abandoned if it is closed with this many bytes of unread rows. Receiving fewer bytes costs less than
/// stopping the result.
const ABANDONED: usize = 2 << 10;

/// A callback that receives (row, column, value) for each fetched value. Rows count from 0 in each `fetch` call.
pub(crate) type TakeValue<'a> = &'a mut dyn FnMut(usize, usize, Value<'_>);

/// The position of the cursor after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Row,
    /// The result has no more rows.
    Done,
    /// No buffered row is left, and the caller must call `load` to receive more. Returned only in non-blocking mode (see
    /// `never_wait`).
    Later,
}

/// A cursor over a query's result rows. A rows handle of the C API refers to one.
pub(crate) struct ResultRows {
    /// The result's unique id. The session uses it to track which result has borrowed the connection.
    number: u64,
    session: Arc<SharedSession>,
    /// The cursor's state. The mutex is held during a step to detect concurrent use by two threads.
    stream: Mutex<Stream>,
    closing: AtomicBool,
    /// Whether the cursor is non-blocking. If so, `step` never waits for the server, and the caller calls `load` to receive more
    /// rows.
    loaded: AtomicBool,
    /// The statement's changes, which count only if `Stream::has_succeeded`.
    changes: Option<Changes>,
    /// The results of the next statements of a queued whole transaction.
    pub(crate) later: Mutex<VecDeque<Self>>,
}

struct Stream {
    sql: Option<Arc<OwnedStatement>>,
    part: Part,
    /// The parts behind `part` that `buffer` has received.
    ahead: VecDeque<Part>,
    /// The source of the parts behind those. None after the last one.
    feed: Option<Arc<Feed>>,
    failed: Option<Error>,
    /// Whether the last part has arrived, even if its rows were discarded.
    has_succeeded: bool,
    /// The total size of the row messages received so far, in bytes.
    size: u64,
    /// Whether the result is being closed. Rows that still arrive are discarded and do not count towards the size limit.
    closing: bool,
    /// The number of returned rows that are not yet added to the metrics.
    read: u64,
    /// For a read, the level of its first part, until `FirstParts` has learned from it.
    first_part: Option<u8>,
    /// Whether the reader has gone beyond the first part.
    has_continued: bool,
}

fn next_number() -> u64 {
    static GIVEN: AtomicU64 = AtomicU64::new(0);
    GIVEN.fetch_add(1, Ordering::Relaxed) + 1
}

/// Runs a statement and returns a cursor over its result, once the first rows have arrived.
pub(crate) fn start(
    session: &Arc<SharedSession>,
    sql: Arc<OwnedStatement>,
    values: &[Value<'_>],
    keep: Keep,
    begin: Option<&str>,
) -> Result<ResultRows> {
    let number = next_number();
    let mut part = Part::empty();
    let mut write = None;
    let first_part = (sql.get().kind == Sql::Read).then(|| session.first_parts.level(sql.text()));
    let feed = session.call_sql(sql.text(), |core, deadline| {
        let (statement, params) = (sql.get(), Params::new(values));
        core.after_begin(begin, &statement, params, deadline, |core| {
            core.start(&statement, params, keep, first_part.unwrap_or(0), &mut part, deadline)
        })?;
        write = core.select_wrote.then(|| Arc::new(sql.to_write()));
        let feed = (!part.is_last()).then(|| Arc::new(Feed::new(Arc::clone(write.as_ref().unwrap_or(&sql)))));
        Ok(feed.inspect(|feed| session.begin_streaming(number, feed)))
    })?;
    Ok(ResultRows {
        number,
        session: Arc::clone(session),
        stream: Mutex::new(Stream {
            first_part: first_part.filter(|_| write.is_none()),
            has_continued: false,
            sql: write.or(Some(sql)),
            size: part.size() as u64,
            has_succeeded: part.is_last(),
            feed,
            part,
            ahead: VecDeque::new(),
            failed: None,
            closing: false,
            read: 0,
        }),
        closing: AtomicBool::new(false),
        loaded: AtomicBool::new(false),
        changes: None,
        later: Mutex::default(),
    })
}

/// Returns the whole result of a SELECT, if the session can get it by `until` without waiting. None leaves the session unchanged.
pub(super) fn try_at_once(
    session: &Arc<SharedSession>,
    sql: &Arc<OwnedStatement>,
    values: &[Value<'_>],
    until: Instant,
) -> Option<ResultRows> {
    let mut part = Part::empty();
    let is_answered = session.first_parts.level(sql.text()) == 0
        && session.try_call(|core| {
            let mut receiver = Receiver::part(&mut part, core.settings.max_result);
            core.try_at_once(&sql.get(), Params::new(values), &mut receiver, until)
        });
    is_answered.then(|| {
        let mut rows = ResultRows::empty(Arc::clone(session), Some(Arc::clone(sql)));
        rows.stream.get_mut().part = part;
        rows
    })
}

impl SharedSession {
    /// Runs the single statement in `sql`, and returns its rows.
    pub(crate) fn query(self: &Arc<Self>, sql: &str) -> Result<ResultRows> {
        let mut all = statements(sql);
        let Some(statement) = all.next() else {
            return Ok(ResultRows::empty(Arc::clone(self), None));
        };
        if all.next().is_some() {
            return Err(Error::sql(
                SQLITE_ERROR,
                "a query is one statement, and this text holds more: use prepare with the offset of the rest for scripts",
            ));
        }
        start(self, Arc::new(OwnedStatement::new(&statement)?), &[], Keep::No, None)
    }
}

impl ResultRows {
    /// Creates an empty result, for a statement that has run without rows, or for a text without a statement.
    pub(crate) fn empty(session: Arc<SharedSession>, sql: Option<Arc<OwnedStatement>>) -> Self {
        Self {
            number: next_number(),
            session,
            stream: Mutex::new(Stream {
                sql,
                has_succeeded: true,
                part: Part::empty(),
                ahead: VecDeque::new(),
                feed: None,
                failed: None,
                size: 0,
                first_part: None,
                has_continued: false,
                closing: false,
                read: 0,
            }),
            closing: AtomicBool::new(false),
            loaded: AtomicBool::new(false),
            changes: None,
            later: Mutex::default(),
        }
    }

    /// Fills an empty result with `parts`, which are all its messages.
    pub(super) fn with_parts(mut self, mut parts: VecDeque<Part>) -> Self {
        let stream = self.stream.get_mut();
        stream.part = parts.pop_front().unwrap_or_else(Part::empty);
        stream.ahead = parts;
        self
    }

    pub(super) fn with_changes(mut self, changes: Option<Changes>) -> Self {
        self.changes = changes;
        self
    }

    /// Returns the changes of a statement that has succeeded.
    pub(crate) fn changes(&self) -> Result<Changes> {
        let stream = self.lock()?;
        if !stream.has_succeeded {
            let unread = || Error::misuse("the statement has not ended: read its rows to their end first");
            return Err(stream.failed.clone().unwrap_or_else(unread));
        }
        self.changes.ok_or_else(|| Error::misuse(UNCOUNTED))
    }

    pub(crate) fn session(&self) -> &Arc<SharedSession> {
        &self.session
    }

    /// Returns true if the statement of this result may change the database.
    pub(crate) fn may_change(&self) -> bool {
        self.stream
            .lock()
            .sql
            .as_ref()
            .is_some_and(|sql| may_change(&sql.get()))
    }

    /// Makes the cursor non-blocking: `step` returns `Next::Later` instead of waiting for more rows from the server.
    pub(crate) fn never_wait(&self) {
        self.loaded.store(true, Ordering::Relaxed);
    }

    /// Waits for more rows from the server if all buffered rows have been read.
    pub(crate) fn load(&self) -> Result<()> {
        let mut stream = self.lock()?;
        if stream.part.is_finished() && stream.feed.is_some() {
            self.session.wake().go_on()?;
            stream.advance(&self.session, self.session.deadline())?;
        }
        Ok(())
    }

    /// Receives all remaining rows into memory, which frees the session. The position and borrowed values stay valid. A failure
    /// is returned again by the step that reaches it.
    pub(crate) fn buffer(&self) -> Result<()> {
        let mut stream = self.lock()?;
        if stream.feed.is_none() {
            return Ok(());
        }
        let (current, mut ahead) = (std::mem::take(&mut stream.part), VecDeque::new());
        let received = stream.receive_rest(&self.session, &mut ahead);
        (stream.part, stream.ahead) = (current, ahead);
        received
    }

    /// Moves to the next row. Returns `Next::Row` if there is one, `Next::Done` at the end of the result, and `Next::Later` if a
    /// non-blocking cursor would have to wait for more rows.
    pub(crate) fn step(&self) -> Result<Next> {
        let mut stream = self.lock()?;
        loop {
            let found = stream.part.next_row();
            if stream.intact(&self.session, found)? {
                stream.read += 1;
                return Ok(Next::Row);
            }
            if let Some(end) = self.follow(&mut stream)? {
                return Ok(end);
            }
        }
    }

    /// Refills the row buffer after its last row was read. Returns None if more rows were received, `Next::Done` at the end of
    /// the result, and `Next::Later` if a non-blocking cursor would have to wait.
    fn follow(&self, stream: &mut Stream) -> Result<Option<Next>> {
        if stream.feed.is_some() && self.loaded.load(Ordering::Relaxed) {
            return Ok(Some(Next::Later));
        }
        let more = stream.advance(&self.session, self.session.deadline())?;
        Ok((!more).then_some(Next::Done))
    }

    /// Passes up to `most` rows to `take`. Blocks only if no row is buffered. The values given to `take` stay valid until the next
    /// `fetch` or `step`.
    ///
    /// Returns the number of rows passed, and one of these states:
    /// * `Next::Row` if at least one row was passed.
    /// * `Next::Later` if the cursor is non-blocking and would have to wait for more rows.
    /// * `Next::Done` if the result has no more rows, or if `most` is 0.
    pub(crate) fn fetch(&self, most: usize, take: TakeValue<'_>) -> Result<(usize, Next)> {
        let mut stream = self.lock()?;
        loop {
            let found = stream.part.take_rows(most, take);
            let rows = stream.intact(&self.session, found)?;
            stream.read += rows as u64;
            if rows > 0 {
                return Ok((rows, Next::Row));
            }
            if most == 0 {
                return Ok((0, Next::Done));
            }
            if let Some(end) = self.follow(&mut stream)? {
                return Ok((0, end));
            }
        }
    }

    /// Calls `look` with the buffered part of the result, which holds the column names and the current row.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Part) -> Result<T>) -> Result<T> {
        look(&self.lock()?.part)
    }

    /// Converts a caller's 0-based column index to `usize`. Fails if it is out of range.
    pub(crate) fn column(part: &Part, index: i64) -> Result<usize> {
        let columns = part.names().len();
        usize::try_from(index).ok().filter(|at| *at < columns).ok_or_else(|| {
            Error::invalid(format!(
                "the rows have no column {index}: they have {columns}, and the first one is 0"
            ))
        })
    }

    /// Returns the name of the column at `index`. The name stays valid as long as the query result exists.
    pub(crate) fn name(part: &Part, index: i64) -> Result<&CStr> {
        let at = Self::column(part, index)?;
        part.names()
            .get(at)
            .ok_or_else(|| Error::internal("a column without a name"))
    }

    /// Returns a value of the current row.
    pub(crate) fn value(part: &Part, index: i64) -> Result<Value<'_>> {
        let at = Self::column(part, index)?;
        part.value(at).ok_or_else(|| {
            Error::misuse("there is no row: call dqlitepy_rows_step first, until it says that it is done")
        })
    }

    /// Closes the result, even if rows are unread. A statement that writes still runs to its end. A read is stopped.
    pub(crate) fn close(&self) -> Result<()> {
        self.closing.store(true, Ordering::Release);
        if let Some(mut stream) = self.stream.try_lock() {
            return stream.close(&self.session);
        }
        // Another thread reads them, and waits if more are to come.
        self.session.interrupt_rows(self.number);
        let mut stream = self.stream.lock();
        stream.close(&self.session)?;
        match &stream.failed {
            // That thread was told; who closes a write without an error takes it for made.
            Some(error) if matches!(error.kind(), Kind::Unknown | Kind::TransactionLost) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn lock(&self) -> Result<MutexGuard<'_, Stream>> {
        if self.closing.load(Ordering::Acquire) {
            return Err(Error::misuse("the rows are closed"));
        }
        self.stream
            .try_lock()
            .ok_or_else(|| Error::misuse("another thread is reading these rows: they have one reader at a time"))
    }
}

impl Drop for ResultRows {
    fn drop(&mut self) {
        // There is nobody left to tell.
        let _ = self.stream.get_mut().close(&self.session);
    }
}

impl Stream {
    /// Receives all remaining parts. The session has its connection back afterwards, also after a failure.
    fn receive_rest(&mut self, session: &SharedSession, parts: &mut VecDeque<Part>) -> Result<()> {
        let (deadline, Some(sql)) = (session.deadline(), self.sql.clone()) else {
            return Ok(());
        };
        while self.feed.is_some() {
            if Instant::now() >= deadline {
                return Err(self.fail(session, failure::overdue(&sql.get(), LATE)));
            }
            if parts.try_reserve(1).is_err() {
                let error = failure::unread(&sql.get(), memory::none_for(size_of::<Part>(), "rows"));
                return Err(self.fail(session, Failed::Ended(error)));
            }
            self.advance(session, deadline)?;
            parts.push_back(std::mem::take(&mut self.part));
        }
        Ok(())
    }

    /// Receives the next message of rows into `self.part`. Returns false if the result is complete.
    fn advance(&mut self, session: &SharedSession, deadline: Instant) -> Result<bool> {
        self.count(session);
        if let Some(next) = self.ahead.pop_front() {
            self.part.continue_with(next);
            return Ok(true);
        }
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let Some(feed) = &self.feed else {
            return Ok(false);
        };
        self.has_continued = true;
        if let Err(error) = feed.next(&mut self.part, |part| {
            session.next_rows(&feed.sql.get(), part, deadline)
        }) {
            return Err(self.end_with(error));
        }
        self.has_succeeded = self.part.is_last();
        self.feed.take_if(|_| self.has_succeeded);
        self.size += self.part.size() as u64;
        if self.size > session.max_result() && !self.closing {
            return Err(self.refuse(session));
        }
        Ok(true)
    }

    /// Ends a result that exceeds the session's size limit, and returns the error to report. The session stays usable. An open
    /// transaction survives only if the remaining rows can be received and discarded in time.
    fn refuse(&mut self, session: &SharedSession) -> Error {
        let error = self.close(session).err().unwrap_or_else(|| {
            let most = session.max_result();
            let text = format!("the result has more than {most} bytes, the limit of this session");
            let changes = self.sql.as_ref().is_some_and(|sql| may_change(&sql.get()));
            failure::without_rows(changes, Error::sql(TOO_BIG, text))
        });
        self.end_with(error)
    }

    /// Takes the result of decoding rows, and converts a decoding failure to an `Error`. Such a failure also ends the query and
    /// closes the connection, because further data on that connection cannot be trusted.
    fn intact<T>(&mut self, session: &SharedSession, read: std::result::Result<T, Malformed>) -> Result<T> {
        read.map_err(|fault| {
            let mut error = Error::internal(format!("the rows make no sense: {fault}"));
            if let Some(sql) = &self.sql {
                error = failure::unread(&sql.get(), error);
            }
            self.part.end();
            self.ahead.clear();
            match self.feed.is_some() {
                true => self.fail(session, Failed::Ended(error)),
                false => error,
            }
        })
    }

    fn fail(&mut self, session: &SharedSession, failed: Failed) -> Error {
        let error = failed.into_error();
        let abort =
            |feed: &Arc<Feed>| feed.end_with(|| session.abort_rows(&feed.sql.get(), Failed::Ended(error.clone())));
        let error = self.feed.as_ref().and_then(abort).unwrap_or(error);
        self.end_with(error)
    }

    fn end_with(&mut self, error: Error) -> Error {
        self.part.end();
        (self.feed, self.failed) = (None, Some(error.clone()));
        error
    }

    /// Adds the number of rows read to the metrics. This is done once per received message, because updating the metric costs
    /// more than reading a row.
    fn count(&mut self, session: &SharedSession) {
        session.metrics().add(Count::RowsRead, std::mem::take(&mut self.read));
    }

    fn close(&mut self, session: &SharedSession) -> Result<()> {
        self.count(session);
        if let (Some(level), Some(sql)) = (self.first_part.take(), &self.sql) {
            let was_abandoned = self.feed.is_some() || self.part.unread() >= ABANDONED;
            session
                .first_parts
                .learn(sql.text(), level, self.has_continued, was_abandoned);
        }
        let Some(feed) = self.feed.clone() else {
            return Ok(());
        };
        let statement = feed.sql.get();
        if !may_change(&statement) {
            self.feed = None;
            return feed.end_with(|| session.stop_rows(&statement)).unwrap_or(Ok(()));
        }
        self.closing = true;
        let deadline = session.deadline();
        while self.advance(session, deadline)? {
            if self.feed.is_some() && Instant::now() >= deadline {
                return Err(self.fail(session, failure::overdue(&statement, LATE)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
