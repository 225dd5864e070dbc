//! Runs the SQL calls that are made directly on a node's handle, on its current database.

use std::sync::Arc;

use crate::db::{self, Changes, Database, Value};
use crate::error::{Error, Result};
use crate::node::handle::{Node, Running};

impl Node {
    /// Opens a database. Later calls of `exec` and `query` use that database.
    pub(crate) fn open_db(&self, name: &str) -> Result<()> {
        db::check_name(name)?;
        if self.defer_database(name)? {
            return Ok(());
        }
        self.call(|running| {
            let database = running.open_db(name)?;
            *running.current.lock() = Some(database);
            Ok(())
        })
    }

    pub(crate) fn exec(&self, sql: &str) -> Result<Changes> {
        self.call_when_joined(&self.starts, |running, deadline| {
            running.database()?.exec(sql, deadline)
        })
    }

    pub(crate) fn exec_batch(&self, sql: &str, sets: &[&[Value<'_>]]) -> Result<i64> {
        self.call_when_joined(&self.starts, |running, deadline| {
            running.database()?.exec_batch(sql, sets, deadline)
        })
    }

    pub(crate) fn query(&self, sql: &str) -> Result<Vec<u8>> {
        self.call_when_joined(&self.starts, |running, deadline| {
            running.database()?.query(sql, deadline)
        })
    }

    pub(crate) fn query_exact(&self, sql: &str) -> Result<Vec<u8>> {
        self.call_when_joined(&self.starts, |running, deadline| {
            running.database()?.query_exact(sql, deadline)
        })
    }

    pub(crate) fn query_pickle(&self, sql: &str) -> Result<Vec<u8>> {
        self.call_when_joined(&self.starts, |running, deadline| {
            running.database()?.query_pickle(sql, deadline)
        })
    }
}

impl Running {
    fn open_db(&self, name: &str) -> Result<Arc<Database>> {
        if let Some(known) = self.databases.lock().get(name) {
            return Ok(Arc::clone(known));
        }
        let deadline = self.deadline();
        let opened = Database::open(
            name,
            Arc::clone(&self.connector),
            Arc::clone(&self.own),
            &self.reads,
            self.busy_timeout,
            deadline,
        )?;
        self.indexes.check(name, deadline);
        Ok(Arc::clone(
            self.databases
                .lock()
                .entry(name.to_owned())
                .or_insert_with(|| Arc::new(opened.with_replay(self.replay_limit))),
        ))
    }

    fn database(&self) -> Result<Arc<Database>> {
        if let Some(current) = self.current.lock().clone() {
            return Ok(current);
        }
        let none = || Error::misuse("no database is open on this node: call dqlitepy_node_open_db first");
        let name = self.unopened_database.lock().clone().ok_or_else(none)?;
        let opened = self.open_db(&name)?;
        Ok(Arc::clone(self.current.lock().get_or_insert(opened)))
    }

    /// Returns the name of the database that stays current after a stop. There is none if the stop ends a transaction or drops
    /// settings, because later statements must not silently run without them.
    pub(super) fn database_to_keep(&self) -> Option<String> {
        match &*self.current.lock() {
            Some(current) => current.is_stateless().then(|| current.name().to_owned()),
            None => self.unopened_database.lock().clone(),
        }
    }
}
