//! A connection to one database, and its transactions.

use std::ops::Deref;
use std::ptr::null_mut;
use std::time::{Duration, Instant};

use crate::error::{Result, c_string, check};
use crate::ffi::{self, RawValue};
use crate::rows::Rows;
use crate::value::Value;

/// The limits of `run_transaction`. The transaction itself may be what ends its connection.
const MOST_ATTEMPTS: u32 = 10;
const REPEAT_TIME: Duration = Duration::from_secs(30);

/// A connection to the leader with one database open. It follows the leadership when that changes.
#[derive(Debug)]
pub struct Connection {
    pub(crate) session: u64,
}

impl Connection {
    /// Connects to a cluster without a node in this process. `members` are the addresses of some members.
    pub fn open(members: &[&str], database: &str) -> Result<Self> {
        let members = c_string(&members.join(","), "the list of members")?;
        let database = c_string(database, "the name of the database")?;
        let mut session = 0;
        // SAFETY: the strings and the place for the handle live through the call.
        check(unsafe { ffi::dqlitepy_session_open_addresses(members.as_ptr(), database.as_ptr(), &raw mut session) })?;
        Ok(Self::new(session))
    }

    pub(crate) fn new(session: u64) -> Self {
        Self { session }
    }

    /// Sets how long each later call may take.
    pub fn set_timeout(&self, timeout: Duration) -> Result<()> {
        let milliseconds = timeout.as_millis().try_into().unwrap_or(u32::MAX);
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_timeout(self.session, milliseconds) })
    }

    /// Runs a statement and returns the number of changed rows. Without parameters it may be several statements.
    pub fn execute(&self, sql: &str, parameters: &[Value]) -> Result<u64> {
        let mut rows = 0;
        if parameters.is_empty() {
            // SAFETY: the text has the given size, and the place for the number lives through the call.
            check(unsafe {
                ffi::dqlitepy_session_exec(self.session, sql.as_ptr().cast(), size(sql), null_mut(), &raw mut rows)
            })?;
        } else {
            let statement = self.prepare(sql, parameters)?;
            // SAFETY: the place for the number lives through the call.
            check(unsafe { ffi::dqlitepy_statement_exec(statement.0, null_mut(), &raw mut rows) })?;
        }
        Ok(rows.try_into().unwrap_or(0))
    }

    /// Runs one statement for its rows. The connection does nothing else until they are read or dropped.
    pub fn query(&self, sql: &str, parameters: &[Value]) -> Result<Rows<'_>> {
        let mut rows = 0;
        if parameters.is_empty() {
            // SAFETY: the text has the given size, and the place for the handle lives through the call.
            check(unsafe { ffi::dqlitepy_session_query(self.session, sql.as_ptr().cast(), size(sql), &raw mut rows) })?;
        } else {
            let statement = self.prepare(sql, parameters)?;
            // SAFETY: the place for the handle lives through the call. The rows outlive the statement.
            check(unsafe { ffi::dqlitepy_statement_query(statement.0, &raw mut rows) })?;
        }
        Rows::new(rows)
    }

    /// Begins a transaction, in which no other connection writes. Dropping it rolls back.
    pub fn transaction(&mut self) -> Result<Transaction<'_>> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_begin(self.session, ffi::IMMEDIATE) })?;
        Ok(Transaction {
            connection: self,
            open: true,
        })
    }

    /// Runs `function` in a transaction, commits, and returns the function's result.
    ///
    /// If the transaction is lost with its leader, the function runs again, for 30 s and ten times at most. So it must have no
    /// other effects that may not happen twice. Any other error rolls back and is returned.
    pub fn run_transaction<T>(&mut self, mut function: impl FnMut(&Transaction<'_>) -> Result<T>) -> Result<T> {
        let (began, mut attempts) = (Instant::now(), 1);
        loop {
            let done = self.transaction().and_then(|transaction| {
                let result = function(&transaction)?;
                transaction.commit().map(|()| result)
            });
            let is_lost = done.as_ref().is_err_and(|error| error.code() == ffi::TRANSACTION_LOST);
            if !is_lost || attempts == MOST_ATTEMPTS || began.elapsed() > REPEAT_TIME {
                return done;
            }
            attempts += 1;
        }
    }

    fn prepare(&self, sql: &str, parameters: &[Value]) -> Result<Statement> {
        let mut statement = Statement(0);
        // SAFETY: the text has the given size, and the place for the handle lives through the call.
        check(unsafe {
            ffi::dqlitepy_session_prepare(
                self.session,
                sql.as_ptr().cast(),
                size(sql),
                &raw mut statement.0,
                null_mut(),
            )
        })?;
        let values: Vec<RawValue> = parameters.iter().map(Value::to_raw).collect();
        // SAFETY: the values and the bytes that they point to live through the call, which copies them.
        check(unsafe { ffi::dqlitepy_statement_bind_values(statement.0, values.as_ptr(), values.len() as u64) })?;
        Ok(statement)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards.
        unsafe { ffi::dqlitepy_session_close(self.session) };
    }
}

/// A prepared statement. Texts that are prepared again cost no round trip, because the library keeps the last ones.
struct Statement(u64);

impl Drop for Statement {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards; the function refuses 0.
        unsafe { ffi::dqlitepy_statement_finalize(self.0) };
    }
}

/// A transaction. It is used like its connection, and rolled back when it is dropped.
#[derive(Debug)]
pub struct Transaction<'a> {
    connection: &'a mut Connection,
    open: bool,
}

impl Transaction<'_> {
    /// Commits. After an error whose outcome is unknown, the changes may have been kept.
    pub fn commit(mut self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_session_commit(self.connection.session) })?;
        self.open = false;
        Ok(())
    }
}

impl Deref for Transaction<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if self.open {
            // SAFETY: the function takes any number. If it fails, the transaction is lost with its connection anyway.
            unsafe { ffi::dqlitepy_session_rollback(self.connection.session) };
        }
    }
}

/// The size of a text. Slices have no more than `isize::MAX` bytes.
fn size(sql: &str) -> i64 {
    sql.len() as i64
}
