//! A session: one connection to the leader with one database open.

use std::ffi::{c_int, c_uint};

use super::rows::Rows;
use super::{Progress, Result, c_string, check, raw, report, text_of};

/// Statements of one session run one after the other; `interrupt` is for other threads.
pub(crate) struct Session {
    handle: raw::dqlitepy_handle,
}

impl Session {
    /// Connects to the leader of the cluster, and opens the database, which is created if it does not exist. Other calls than
    /// this one have the limit of `set_timeout`.
    pub(crate) fn open(addresses: &str, database: &str, milliseconds: u32) -> Result<Self> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_set_default_timeout(raw::DQLITEPY_FOR_CALLS, milliseconds) })?;
        let addresses = c_string(addresses, "the list of addresses")?;
        let database = c_string(database, "the name of the database")?;
        let mut handle = 0;
        // SAFETY: both strings and the place for the handle live through the call.
        check(unsafe { raw::dqlitepy_session_open_addresses(addresses.as_ptr(), database.as_ptr(), &raw mut handle) })?;
        Ok(Self { handle })
    }

    /// For `interrupt`, which takes no reference, because the session is in use meanwhile.
    pub(crate) fn handle(&self) -> u64 {
        self.handle
    }

    /// Ends the call that is under way on a session, from any thread; an old handle does nothing.
    pub(crate) fn interrupt(handle: u64) {
        // SAFETY: the function takes any number.
        unsafe { raw::dqlitepy_session_interrupt(handle) };
    }

    /// Sets how long each later call may take.
    pub(crate) fn set_timeout(&self, milliseconds: u32) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_session_set_timeout(self.handle, milliseconds as c_uint) })
    }

    /// Sets how long a statement waits for another session's transaction.
    pub(crate) fn set_busy_timeout(&self, milliseconds: u32) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_session_set_busy_timeout(self.handle, milliseconds as c_uint) })
    }

    /// Runs any number of statements and drops their rows.
    pub(crate) fn exec(&self, sql: &str) -> Result<()> {
        // SAFETY: the text has the given length, and the places for the numbers may be NULL.
        check(unsafe {
            raw::dqlitepy_session_exec(
                self.handle,
                sql.as_ptr().cast(),
                sql.len() as i64,
                std::ptr::null_mut(),
                std::ptr::null_mut(),
            )
        })
    }

    /// Runs many statements with few requests. The last call of `progress` says where the last successful one ends.
    pub(crate) fn exec_script(&self, sql: &str, mut progress: Progress<'_>) -> Result<()> {
        // SAFETY: the text has the given length, and the progress callback lives through the call.
        check(unsafe {
            raw::dqlitepy_session_exec_script(
                self.handle,
                sql.as_ptr().cast(),
                sql.len() as i64,
                Some(report),
                (&raw mut progress).cast(),
            )
        })
    }

    /// The version of the database, which grows with every change.
    pub(crate) fn database_version(&self) -> Result<u64> {
        let mut version = 0;
        // SAFETY: the place for the version lives through the call.
        check(unsafe { raw::dqlitepy_session_database_version(self.handle, &raw mut version) }).map(|()| version)
    }

    /// Waits until the version is above `since`, and returns it. None: it is not, after the session's timeout.
    pub(crate) fn await_change(&self, since: u64) -> Result<Option<u64>> {
        let mut version = 0;
        // SAFETY: the place for the version lives through the call.
        match unsafe { raw::dqlitepy_session_await_change(self.handle, since, &raw mut version) } {
            raw::DQLITEPY_TIMEOUT => Ok(None),
            code => check(code).map(|()| Some(version)),
        }
    }

    /// Runs one statement of any kind for its rows.
    pub(crate) fn query(&self, sql: &str) -> Result<Rows<'_>> {
        let mut rows = 0;
        // SAFETY: as in `exec`.
        check(unsafe {
            raw::dqlitepy_session_query(self.handle, sql.as_ptr().cast(), sql.len() as i64, &raw mut rows)
        })?;
        Rows::new(rows)
    }

    /// All rows of a short result, as texts; NULL is empty.
    pub(crate) fn table(&self, sql: &str) -> Result<Vec<Vec<String>>> {
        let mut rows = self.query(sql)?;
        let mut table = Vec::new();
        while let Some(row) = rows.next()? {
            table.push(row.iter().map(ToString::to_string).collect());
        }
        rows.close()?;
        Ok(table)
    }

    pub(crate) fn in_transaction(&self) -> bool {
        let mut inside: c_int = 0;
        // SAFETY: the place for the result lives through the call.
        unsafe { raw::dqlitepy_session_in_transaction(self.handle, &raw mut inside) };
        inside != 0
    }

    /// The address of the leader that the session is connected to.
    pub(crate) fn leader(&self) -> Result<String> {
        // SAFETY: `text_of` passes a writable place.
        text_of(|out| unsafe { raw::dqlitepy_session_leader(self.handle, out) })
    }

    /// Writes the database to a file, which appears under its name when it is complete.
    pub(crate) fn backup(&self, path: &str, mut progress: Progress<'_>) -> Result<()> {
        let path = c_string(path, "the file's name")?;
        // SAFETY: the path and the progress callback live through the call.
        check(unsafe {
            raw::dqlitepy_session_dump(self.handle, path.as_ptr(), Some(report), (&raw mut progress).cast())
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // SAFETY: the handle is ours and is not used again.
        unsafe { raw::dqlitepy_session_close(self.handle) };
    }
}
