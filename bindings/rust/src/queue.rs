//! Runs requests on threads of the library, for event loops that must not block.

use std::collections::HashMap;
use std::ffi::c_int;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::call::{c_database, c_members, check, output, size, take_text};
use crate::connection::Connection;
use crate::convert::raw_values;
use crate::error::{Error, Result};
use crate::ffi::{self, RawCompletion};
use crate::node::Node;
use crate::rows::{Rows, Step};
use crate::statement::{Statement, count};
use crate::tls::Tls;
use crate::value::Value;
use crate::watcher::Watcher;
use crate::whole::queued_results;

/// Takes requests without blocking, and collects their results. Its descriptor is readable while results wait.
///
/// Each submitted request gives exactly one [`Completion`]. Requests on one connection run in the order of their submission.
/// Dropping the queue cancels the requests that have not ended.
#[derive(Debug)]
pub struct Queue {
    handle: u64,
    fd: RawFd,
    next_token: AtomicU64,
    pending: Mutex<HashMap<u64, Expected>>,
}

/// Identifies a request to a [`Queue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Token(u64);

/// The end of a request.
#[derive(Debug)]
pub struct Completion {
    /// The token that the submission returned.
    pub token: Token,
    /// The same errors are possible as for the call that blocks.
    pub result: Result<Reply>,
}

/// The result of a request that has succeeded.
#[derive(Debug)]
#[non_exhaustive]
pub enum Reply {
    /// A connection was opened.
    Connection(Connection),
    /// A statement was prepared. It fails once its connection is closed.
    Statement(Statement<'static>),
    /// A query has begun.
    Rows(QueuedRows),
    /// A statement or a batch was executed.
    Executed {
        /// The number of changed rows.
        changes: u64,
        /// The rowid of the last INSERT or REPLACE, or 0.
        last_insert_rowid: i64,
    },
    /// A whole transaction is committed. No call on its results blocks.
    Committed(Vec<Rows<'static>>),
    /// The database has changed, and has this version.
    Version(u64),
    /// More rows have arrived, a watcher is ready, or something was closed.
    Done,
}

/// Says how a request's result is to be read.
#[derive(Debug)]
enum Expected {
    Connection,
    Statement { sql: String },
    Rows,
    MoreRows { is_fetching: Arc<AtomicBool> },
    Executed,
    Committed,
    Version,
    Done,
}

/// The rows of a query from a [`Queue`]. Dropping them before the last one may block; [`Queue::close_rows`] does not.
#[derive(Debug)]
pub struct QueuedRows {
    rows: Rows<'static>,
    /// A thread of the library may replace the buffer, so no row may be lent.
    is_fetching: Arc<AtomicBool>,
}

impl QueuedRows {
    /// Returns the names of the columns.
    #[must_use]
    pub fn column_names(&self) -> &[String] {
        self.rows.column_names()
    }

    /// Describes the columns, as [`Rows::columns`] does.
    pub fn columns(&self) -> Result<Vec<crate::columns::Column>> {
        self.rows.columns()
    }

    /// Moves to the next row without blocking. After [`Queue::more_rows`] it is pending until that request was polled.
    pub fn step(&mut self) -> Result<Step<'_>> {
        if self.is_fetching.load(Ordering::Acquire) {
            return Ok(Step::Pending);
        }
        self.rows.step()
    }
}

impl Queue {
    /// Opens a queue that takes `capacity` requests until their results are polled: 1 to 1048576, or 0 for 4096.
    pub fn new(capacity: usize) -> Result<Self> {
        let mut queue = Self {
            // SAFETY: `output` passes a writable place.
            handle: output(|out| unsafe { ffi::dqlitepy_queue_open(capacity as u64, out) })?,
            fd: -1,
            next_token: AtomicU64::new(1),
            pending: Mutex::default(),
        };
        // SAFETY: `output` passes a writable place.
        queue.fd = output(|out| unsafe { ffi::dqlitepy_queue_fd(queue.handle, out) })?;
        Ok(queue)
    }

    /// Returns the oldest result, or `None` if none waits.
    pub fn poll(&self) -> Result<Option<Completion>> {
        let mut raw = MaybeUninit::<RawCompletion>::uninit();
        // SAFETY: there is a place for one result, and `output` passes a writable place.
        if output(|out| unsafe { ffi::dqlitepy_queue_poll(self.handle, raw.as_mut_ptr(), 1, out) })? == 0 {
            return Ok(None);
        }
        // SAFETY: the library has written one result.
        let raw = unsafe { raw.assume_init() };
        // SAFETY: the message is NULL or ours to free.
        let message = unsafe { take_text(raw.message) };
        let expected = self.pending().remove(&raw.token).unwrap_or(Expected::Done);
        if let Expected::MoreRows { is_fetching } = &expected {
            is_fetching.store(false, Ordering::Release);
        }
        Ok(Some(Completion {
            token: Token(raw.token),
            result: match raw.code {
                ffi::OK => reply(expected, &raw),
                code => Err(Error::new(code, raw.sqlite_code, message).at(raw.tail as i64 - 1)),
            },
        }))
    }

    /// Cancels a request. Its result still arrives, with the true outcome. One that has ended is not found.
    pub fn cancel(&self, token: Token) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_queue_cancel(self.handle, token.0) })
    }

    /// Submits [`Node::open`]. Its result is a [`Reply::Connection`].
    pub fn open_on(&self, node: &Node, database: &str) -> Result<Token> {
        let database = c_database(database)?;
        // SAFETY: the string lives through the call, which copies it.
        self.submit(Expected::Connection, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_open(queue, token, node.handle, database.as_ptr())
        })
    }

    /// Submits [`Connection::open`]. Its result is a [`Reply::Connection`].
    pub fn open(&self, members: &[&str], database: &str) -> Result<Token> {
        let (members, database) = (c_members(members)?, c_database(database)?);
        // SAFETY: the strings live through the call, which copies them.
        self.submit(Expected::Connection, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_open_addresses(queue, token, members.as_ptr(), database.as_ptr())
        })
    }

    /// Submits [`Connection::open_with_tls`]. Its result is a [`Reply::Connection`]. It reads the certificate's files first.
    pub fn open_with_tls(&self, members: &[&str], database: &str, tls: &Tls) -> Result<Token> {
        let (members, database) = (c_members(members)?, c_database(database)?);
        let [certificate, key, pool] = tls.pointers();
        // SAFETY: the strings live through the call, which copies them; the pool may be NULL.
        self.submit(Expected::Connection, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_open_tls(
                queue,
                token,
                members.as_ptr(),
                database.as_ptr(),
                certificate,
                key,
                pool,
            )
        })
    }

    /// Closes a connection after its earlier requests. If the queue refuses the request, the connection is closed at once.
    pub fn close(&self, mut connection: Connection) -> Result<Token> {
        // SAFETY: the function takes any numbers.
        let token = self.submit(Expected::Done, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_close(queue, token, connection.session)
        })?;
        connection.session = 0;
        Ok(token)
    }

    /// Submits [`Connection::execute`]. Its result is a [`Reply::Executed`].
    pub fn execute(&self, connection: &Connection, sql: &str, parameters: &[Value]) -> Result<Token> {
        let (session, text, raw) = (connection.session, sql.as_ptr().cast(), raw_values(parameters));
        // SAFETY: the text and the values have the given sizes, and the call copies them.
        self.submit(Expected::Executed, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_exec(queue, token, session, text, size(sql), raw.as_ptr(), raw.len() as u64)
        })
    }

    /// Submits [`Connection::execute_many`]. Its result is a [`Reply::Executed`].
    pub fn execute_many(&self, connection: &Connection, sql: &str, sets: &[impl AsRef<[Value]>]) -> Result<Token> {
        let sets: Vec<&[Value]> = sets.iter().map(AsRef::as_ref).collect();
        // The library wants a width above 0 even without sets.
        let width = sets.first().map_or(1, |set| set.len());
        if sets.iter().any(|set| set.len() != width) {
            return Err(Error::invalid("the sets of parameters have different lengths"));
        }
        let raw: Vec<_> = sets.iter().flat_map(|set| raw_values(set)).collect();
        let (session, text, width, height) = (connection.session, sql.as_ptr().cast(), width as u64, sets.len() as u64);
        // SAFETY: the text has the given size, there are `width` times `height` values, and the call copies them.
        self.submit(Expected::Executed, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_exec_batch(queue, token, session, text, size(sql), raw.as_ptr(), width, height)
        })
    }

    /// Submits [`Connection::run_whole`]. Its result is a [`Reply::Committed`].
    pub fn run_whole(&self, connection: &Connection, statements: &[(&str, &[Value])]) -> Result<Token> {
        let bound = connection.bind_each(statements)?;
        let handles: Vec<u64> = bound.iter().map(|it| it.handle).collect();
        // SAFETY: the array has the given length, and the call copies its statements.
        self.submit(Expected::Committed, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_run_whole(
                queue,
                token,
                connection.session,
                handles.as_ptr(),
                handles.len() as u64,
            )
        })
    }

    /// Submits [`Connection::query`]. Its result is a [`Reply::Rows`].
    pub fn query(&self, connection: &Connection, sql: &str, parameters: &[Value]) -> Result<Token> {
        let (session, text, raw) = (connection.session, sql.as_ptr().cast(), raw_values(parameters));
        // SAFETY: the text and the values have the given sizes, and the call copies them.
        self.submit(Expected::Rows, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_query(queue, token, session, text, size(sql), raw.as_ptr(), raw.len() as u64)
        })
    }

    /// Submits [`Connection::prepare`]. Its result is a [`Reply::Statement`].
    pub fn prepare(&self, connection: &Connection, sql: &str) -> Result<Token> {
        // SAFETY: the text has the given size, and the call copies it.
        self.submit(Expected::Statement { sql: sql.to_owned() }, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_prepare(queue, token, connection.session, sql.as_ptr().cast(), size(sql))
        })
    }

    /// Submits [`Connection::await_change`] without a time limit. Its result is a [`Reply::Version`].
    /// Later requests do not wait for it.
    pub fn await_change(&self, connection: &Connection, since: u64) -> Result<Token> {
        // SAFETY: the function takes any numbers.
        self.submit(Expected::Version, |queue, token| unsafe {
            ffi::dqlitepy_queue_session_await_change(queue, token, connection.session, since)
        })
    }

    /// Submits a wait until [`Watcher::take_rows`] has rows or an error. Its result is a [`Reply::Done`], so a cancellation loses no rows.
    pub fn await_watcher(&self, watcher: &Watcher) -> Result<Token> {
        // SAFETY: the function takes any numbers.
        self.submit(Expected::Done, |queue, token| unsafe {
            ffi::dqlitepy_queue_watcher_await(queue, token, watcher.handle)
        })
    }

    /// Like [`Queue::await_watcher`], but also ends once the rows are known to be unchanged.
    pub fn refresh_watcher(&self, watcher: &Watcher) -> Result<Token> {
        // SAFETY: the function takes any numbers.
        self.submit(Expected::Done, |queue, token| unsafe {
            ffi::dqlitepy_queue_watcher_refresh(queue, token, watcher.handle)
        })
    }

    /// Submits [`Statement::raw_execute`] with the values that are bound now. Its result is a [`Reply::Executed`].
    pub fn execute_statement(&self, statement: &mut Statement<'_>) -> Result<Token> {
        // SAFETY: the function takes any numbers.
        self.submit(Expected::Executed, |queue, token| unsafe {
            ffi::dqlitepy_queue_statement_exec(queue, token, statement.handle)
        })
    }

    /// Submits [`Statement::raw_query`] with the values that are bound now. Its result is a [`Reply::Rows`].
    pub fn query_statement(&self, statement: &mut Statement<'_>) -> Result<Token> {
        // SAFETY: the function takes any numbers.
        self.submit(Expected::Rows, |queue, token| unsafe {
            ffi::dqlitepy_queue_statement_query(queue, token, statement.handle)
        })
    }

    /// Submits [`Statement::run_batch`]. Its result is a [`Reply::Executed`].
    pub fn run_batch(&self, statement: &mut Statement<'_>) -> Result<Token> {
        // SAFETY: the function takes any numbers.
        self.submit(Expected::Executed, |queue, token| unsafe {
            ffi::dqlitepy_queue_statement_exec_batch(queue, token, statement.handle)
        })
    }

    /// Requests the next rows after [`Step::Pending`]. They can be read after the [`Reply::Done`].
    pub fn more_rows(&self, rows: &mut QueuedRows) -> Result<Token> {
        if rows.is_fetching.swap(true, Ordering::AcqRel) {
            let message = "more rows were requested already".to_owned();
            return Err(Error::new(ffi::MISUSE, 0, Some(message)));
        }
        let is_fetching = Arc::clone(&rows.is_fetching);
        // SAFETY: no row is borrowed now, and the flag keeps it so until the request has ended.
        let submitted = self.submit(Expected::MoreRows { is_fetching }, |queue, token| unsafe {
            ffi::dqlitepy_queue_rows_more(queue, token, rows.rows.handle)
        });
        submitted.inspect_err(|_| rows.is_fetching.store(false, Ordering::Release))
    }

    /// Submits [`Rows::close`]. If the queue refuses the request, the rows are closed at once.
    pub fn close_rows(&self, mut rows: QueuedRows) -> Result<Token> {
        // SAFETY: no row is borrowed any more.
        let token = self.submit(Expected::Done, |queue, token| unsafe {
            ffi::dqlitepy_queue_rows_close(queue, token, rows.rows.handle)
        })?;
        rows.rows.handle = 0;
        Ok(token)
    }

    /// `call` gets the queue's handle and a new token.
    fn submit(&self, expected: Expected, call: impl FnOnce(u64, u64) -> c_int) -> Result<Token> {
        let token = self.next_token.fetch_add(1, Ordering::Relaxed);
        // Before the call, because another thread may poll the result before it returns.
        self.pending().insert(token, expected);
        check(call(self.handle, token)).inspect_err(|_| drop(self.pending().remove(&token)))?;
        Ok(Token(token))
    }

    fn pending(&self) -> MutexGuard<'_, HashMap<u64, Expected>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes ownership of the result's handle.
fn reply(expected: Expected, raw: &RawCompletion) -> Result<Reply> {
    Ok(match expected {
        Expected::Connection => Reply::Connection(Connection::new(raw.handle)),
        Expected::Statement { sql } => Reply::Statement(Statement::new(raw.handle, &sql, raw.tail)?),
        Expected::Rows => Reply::Rows(QueuedRows {
            rows: Rows::new(raw.handle)?,
            is_fetching: Arc::default(),
        }),
        Expected::Executed => Reply::Executed {
            changes: count(raw.rows_affected),
            last_insert_rowid: raw.last_insert_id,
        },
        Expected::Committed => Reply::Committed(queued_results(raw.handle)?),
        Expected::Version => Reply::Version(raw.tail),
        Expected::MoreRows { .. } | Expected::Done => Reply::Done,
    })
}

impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the descriptor stays open until the queue is dropped.
        unsafe { BorrowedFd::borrow_raw(self.fd) }
    }
}

impl AsRawFd for Queue {
    fn as_raw_fd(&self) -> RawFd {
        self.fd
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards.
        unsafe { ffi::dqlitepy_queue_close(self.handle) };
        // The close has waited for all requests.
        for expected in self.pending().values() {
            if let Expected::MoreRows { is_fetching } = expected {
                is_fetching.store(false, Ordering::Release);
            }
        }
    }
}
