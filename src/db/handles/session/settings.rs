//! Changes the settings of a shared session. Those that are stored outside its lock do not wait for a running call.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{SharedSession, millis};
use crate::db::session::foreign_keys::ForeignKeyMode;
use crate::db::session::local_reads::ReadMode;
use crate::error::{Error, Result};

impl SharedSession {
    /// Sets the timeout of later calls. 0 selects the process-wide value.
    pub(crate) fn set_timeout(&self, ms: u32) -> Result<()> {
        self.check_open()?;
        self.timeout.set(ms);
        Ok(())
    }

    /// Sets how long later calls wait for other sessions' transactions. Zero means no wait.
    pub(crate) fn set_busy_timeout(&self, busy: Duration) -> Result<()> {
        self.check_open()?;
        self.busy_ms.store(millis(busy), Ordering::Relaxed);
        Ok(())
    }

    /// Sets the maximum result size of later statements, in bytes. Zero means no limit.
    pub(crate) fn set_max_result(&self, bytes: u64) -> Result<()> {
        self.check_open()?;
        let bytes = if bytes == 0 { u64::MAX } else { bytes };
        self.max_result.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    pub(in crate::db::handles) fn max_result(&self) -> u64 {
        self.max_result.load(Ordering::Relaxed)
    }

    pub(crate) fn set_deferred_prepare(&self, is_deferred: bool) -> Result<()> {
        self.check_open()?;
        self.defers_prepare.store(is_deferred, Ordering::Relaxed);
        Ok(())
    }

    pub(in crate::db) fn defers_prepare(&self) -> bool {
        self.defers_prepare.load(Ordering::Relaxed)
    }

    pub(crate) fn set_foreign_keys(&self, mode: ForeignKeyMode) -> Result<()> {
        self.check_open()?;
        *self.foreign_keys.lock() = mode;
        Ok(())
    }

    pub(crate) fn set_column_info(&self, is_wanted: bool) -> Result<()> {
        self.call(|core, _| {
            core.settings.column_info = is_wanted;
            Ok(())
        })
    }

    /// Makes statements fail with this text while the database is empty.
    pub(crate) fn refuse_if_unused(&self, refusal: &str) -> Result<()> {
        self.call(|core, _| {
            core.refusal_if_unused = Some(refusal.to_owned());
            Ok(())
        })
    }

    /// Sets the limit of a transaction's record in bytes. Zero switches replay off.
    pub(crate) fn set_replay(&self, limit: u64) -> Result<()> {
        self.call(|core, _| {
            if core.in_transaction() {
                return Err(Error::misuse(
                    "replay cannot change inside a transaction: commit or roll back first",
                ));
            }
            core.replay.set_limit(limit);
            Ok(())
        })
    }

    pub(crate) fn set_pipelined_commits(&self, is_on: bool) -> Result<()> {
        self.call(|core, _| {
            if core.in_transaction() {
                return Err(Error::misuse(
                    "pipelined_commits cannot change inside a transaction: commit or roll back first",
                ));
            }
            core.settings.pipelines_commits = is_on;
            Ok(())
        })
    }

    /// Selects whether the leader or the local replica answers later reads. With `local_only`, a read that the replica cannot
    /// answer fails instead of going to the leader.
    pub(crate) fn set_read_mode(&self, mode: ReadMode, local_only: bool) -> Result<()> {
        self.check_open()?;
        self.reads.set(mode, local_only);
        Ok(())
    }
}
