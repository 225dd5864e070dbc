//! Gives the calls of several threads their turns on a session.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::ReentrantMutexGuard;

use super::{BUSY_IS_SET, SharedSession};
use crate::client::Cancel;
use crate::db::session::Session;
use crate::error::{Error, Kind, Result};
use crate::limits;

/// The initial interval between cancellation checks while a call waits for the session's lock. Each check costs the call its
/// place in the lock's queue. The interval therefore doubles after each check, so that the call eventually reaches the front.
const CANCEL_LOOK: Duration = Duration::from_millis(50);
/// The maximum interval between cancellation checks while a call waits for the session's lock.
const LONGEST_LOOK: Duration = Duration::from_secs(1);

impl SharedSession {
    /// Locks the session and runs `body` with the call's deadline. Another thread can interrupt the call.
    pub(crate) fn call<T>(&self, body: impl FnOnce(&mut Session, Instant) -> Result<T>) -> Result<T> {
        self.call_after(Self::check_free, body)
    }

    /// Like `call`, for a statement. An unfinished result does not prevent it, because its rows are received first.
    pub(in crate::db) fn call_sql<T>(
        &self,
        sql: &str,
        body: impl FnOnce(&mut Session, Instant) -> Result<T>,
    ) -> Result<T> {
        self.call_after(
            |session, deadline| session.keep_unread_rows(sql, deadline),
            |core, deadline| {
                core.check_used(deadline)?;
                core.check_reserved(sql, deadline)?;
                body(core, deadline)
            },
        )
    }

    /// Calls `make_free` while an unfinished result has the connection.
    fn call_after<T>(
        &self,
        make_free: impl Fn(&Self, Instant) -> Result<()>,
        body: impl FnOnce(&mut Session, Instant) -> Result<T>,
    ) -> Result<T> {
        self.check_open()?;
        if self.caller.is_owned_by_current_thread() {
            return Err(Error::misuse(
                "a callback cannot use the session whose call it belongs to; nothing was changed. Use another session",
            ));
        }
        let deadline = self.deadline();
        let _owner = self.own(deadline)?;
        let mut core = loop {
            if self.is_streaming() {
                make_free(self, deadline)?;
            }
            let core = self.turn(deadline, |until| self.core.try_lock_until(until))?;
            if !self.is_streaming() {
                break core;
            }
        };
        let _caller = self.caller.lock();
        self.check_open()?;
        self.prepare_for_spares(&mut core);
        self.wake.enter()?;
        self.pass_settings(&mut core);
        let done = body(&mut core, deadline);
        self.leave(&mut core);
        done
    }

    /// Runs `read`, which must not wait, unless the session is busy. No interrupt reaches it.
    pub(in crate::db) fn try_call(&self, read: impl FnOnce(&mut Session) -> bool) -> bool {
        let Some((_owner, mut core)) = self.owner.try_lock().zip(self.core.try_lock()) else {
            return false;
        };
        if self.is_streaming() || self.is_closed() || core.refusal_if_unused.is_some() {
            return false;
        }
        self.prepare_for_spares(&mut core);
        self.pass_settings(&mut core);
        let done = read(&mut core);
        self.update_template(&core);
        done
    }

    #[inline]
    fn pass_settings(&self, core: &mut Session) {
        // A new busy timeout is applied only once, because PRAGMA busy_timeout may replace it later.
        match self.busy_ms.swap(BUSY_IS_SET, Ordering::Relaxed) {
            BUSY_IS_SET => {}
            ms => core.settings.set_busy(Duration::from_millis(ms)),
        }
        core.settings.defers_prepare = self.defers_prepare.load(Ordering::Relaxed);
        core.settings.foreign_keys.mode = *self.foreign_keys.lock();
        core.settings.max_result = self.max_result();
        core.settings.cached_statements = limits::CACHED_STATEMENTS + self.statements.load(Ordering::Relaxed);
    }

    /// Keeps the calls of other threads out, after waiting for earlier ones until the deadline.
    pub(in crate::db) fn own(&self, deadline: Instant) -> Result<ReentrantMutexGuard<'_, ()>> {
        let wait = || self.turn(deadline, |until| self.owner.try_lock_until(until));
        self.owner.try_lock().map_or_else(wait, Ok)
    }

    /// Waits for one of the session's locks until the deadline, or until the call is cancelled.
    fn turn<G>(&self, deadline: Instant, lock_until: impl Fn(Instant) -> Option<G>) -> Result<G> {
        let mut pause = CANCEL_LOOK;
        loop {
            let until = match Cancel::of_this_thread()? {
                Some(_) => deadline.min(Instant::now() + pause),
                None => deadline,
            };
            pause = LONGEST_LOOK.min(2 * pause);
            if let Some(guard) = lock_until(until) {
                return Ok(guard);
            }
            if until == deadline {
                return Err(Error::new(
                    Kind::Timeout,
                    format!(
                        "other threads kept the session on {:?} busy until the deadline. A transaction's callback must not wait for \
                         another thread's call on its session: make that call in the callback",
                        self.database
                    ),
                ));
            }
        }
    }

    pub(super) fn leave(&self, core: &mut Session) {
        self.update_template(core);
        if self.is_streaming() {
            self.in_transaction.store(core.in_transaction(), Ordering::Release);
            return;
        }
        if self.wake.leave() {
            // The interrupt has ended the connection, even if the call has not noticed the interrupt.
            core.drop_connection("the call was interrupted");
        }
        if self.closed.load(Ordering::Acquire) {
            core.drop_connection("the session was closed");
        }
        self.in_transaction.store(core.in_transaction(), Ordering::Release);
    }
}
