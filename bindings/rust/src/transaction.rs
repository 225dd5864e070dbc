//! Begins and ends transactions and savepoints.

use std::ffi::{CStr, c_int, c_void};
use std::mem;
use std::ops::Deref;

use crate::call::check;
use crate::callback::Callback;
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::ffi;

/// One name serves nested savepoints, because SQLite takes the innermost one with it.
const SAVEPOINT: &CStr = c"dqlitepy_savepoint";

/// Says when a transaction takes the write lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum TransactionBehavior {
    /// Takes the write lock at the first write, which fails if another connection has written since the first read.
    Deferred = ffi::DEFERRED,
    /// Takes the write lock when the transaction begins.
    Immediate = ffi::IMMEDIATE,
    /// The same as `Immediate`, because readers never wait for writers.
    Exclusive = ffi::EXCLUSIVE,
    /// Takes no write lock. Reads one state of the database, from the node's own copy if the read mode allows it.
    ReadOnly = ffi::READ_ONLY,
}

impl Connection {
    /// Begins a transaction, in which no other connection writes. Dropping it rolls back.
    pub fn transaction(&mut self) -> Result<Transaction<'_>> {
        self.transaction_with_behavior(TransactionBehavior::Immediate)
    }

    /// Begins a transaction of the given kind. Dropping it rolls back.
    pub fn transaction_with_behavior(&mut self, behavior: TransactionBehavior) -> Result<Transaction<'_>> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_begin(self.session, behavior as i32) })?;
        Ok(Transaction {
            connection: self,
            open: true,
        })
    }

    /// Runs `function` in a transaction, commits, and returns the function's result.
    ///
    /// If the transaction is lost with its leader, the function runs again: ten times at most, and only until the connection's
    /// timeout has passed. So it must have no other effects that may not happen twice. Any other error rolls back and is
    /// returned. A transaction that an interrupt, an operator or a limit has ended is not repeated.
    pub fn run_transaction<T>(&mut self, mut function: impl FnMut(&Transaction<'_>) -> Result<T>) -> Result<T> {
        let (session, mut latest) = (self.session, None);
        // The library ends the transaction, so dropping this must not.
        let transaction = Transaction {
            connection: self,
            open: false,
        };
        let ended = run_attempts(session, &mut || {
            let result = latest.insert(function(&transaction));
            result.as_ref().map_or_else(Error::code, |_| ffi::OK)
        });
        match (ended, latest) {
            // The library knows only the code of the function's error.
            (Err(error), Some(Err(own))) if own.code() == error.code() => Err(own),
            (Err(error), _) => Err(error),
            (Ok(()), Some(result)) => result,
            (Ok(()), None) => Err(Error::internal("the transaction's function was not run".to_owned())),
        }
    }
}

/// Runs the statements of a transaction, and returns the code of their failure.
type Attempt<'a> = &'a mut dyn FnMut() -> c_int;

fn run_attempts(session: u64, attempt: Attempt<'_>) -> Result<()> {
    unsafe extern "C" fn run(data: *mut c_void, _session: u64) -> c_int {
        // After a panic this code stays, and rolls back.
        let mut code = ffi::INTERNAL;
        // SAFETY: the library passes the data that it got with this function, on the thread that made the call.
        unsafe {
            Callback::<Attempt<'_>>::invoke(data, |attempt| {
                code = attempt();
                true
            });
        }
        code
    }
    Callback::during(attempt, |data| {
        // SAFETY: `data` is valid during the call, and has the type that `run` expects.
        unsafe { ffi::dqlitepy_session_run_transaction(session, Some(run), data) }
    })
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

    /// Rolls back. Unlike dropping the transaction, it reports an error.
    pub fn rollback(mut self) -> Result<()> {
        self.undo()
    }

    /// Sets a savepoint. Dropping it undoes the changes since then.
    pub fn savepoint(&mut self) -> Result<Savepoint<'_>> {
        Savepoint::new(self.connection)
    }

    fn undo(&mut self) -> Result<()> {
        if !mem::take(&mut self.open) {
            return Ok(());
        }
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_session_rollback(self.connection.session) })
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
        // It fails only if no transaction is open any more.
        let _ = self.undo();
    }
}

/// A part of a transaction. It is used like its connection, and undone when it is dropped.
#[derive(Debug)]
pub struct Savepoint<'a> {
    connection: &'a Connection,
    open: bool,
}

impl<'a> Savepoint<'a> {
    fn new(connection: &'a Connection) -> Result<Self> {
        // SAFETY: the string is static.
        check(unsafe { ffi::dqlitepy_session_savepoint(connection.session, SAVEPOINT.as_ptr()) })?;
        Ok(Self { connection, open: true })
    }

    /// Keeps the changes as a part of the transaction.
    pub fn commit(mut self) -> Result<()> {
        self.release()?;
        self.open = false;
        Ok(())
    }

    /// Undoes the changes. Unlike dropping the savepoint, it reports an error.
    pub fn rollback(mut self) -> Result<()> {
        self.undo()
    }

    /// Sets a savepoint inside this one.
    pub fn savepoint(&mut self) -> Result<Savepoint<'_>> {
        Savepoint::new(self.connection)
    }

    fn release(&self) -> Result<()> {
        // SAFETY: the string is static.
        check(unsafe { ffi::dqlitepy_session_release(self.connection.session, SAVEPOINT.as_ptr()) })
    }

    fn undo(&mut self) -> Result<()> {
        if !mem::take(&mut self.open) {
            return Ok(());
        }
        // SAFETY: the string is static.
        check(unsafe { ffi::dqlitepy_session_rollback_to(self.connection.session, SAVEPOINT.as_ptr()) })?;
        self.release()
    }
}

impl Deref for Savepoint<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection
    }
}

impl Drop for Savepoint<'_> {
    fn drop(&mut self) {
        // If it fails, the transaction is lost with its connection anyway.
        let _ = self.undo();
    }
}
