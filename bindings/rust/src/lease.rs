//! Lets one process of a cluster do a job at a time (docs/using/leases.md).

use std::ops::{Deref, DerefMut};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::call::{c_string, check, milliseconds, output, parse_json, text_output};
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;

/// A candidate for a named lease. Dropping it ends the renewals, so that a lease which it still has expires.
#[derive(Debug)]
pub struct Lease {
    handle: u64,
    is_reserved: Mutex<bool>,
    freed: Condvar,
}

/// The right to call `hold` and to keep its guard. Two guards would share the one grant of their `Lease`.
#[derive(Debug)]
struct Reservation<'a>(&'a Lease);

impl<'a> Reservation<'a> {
    fn within(lease: &'a Lease, wait: Duration) -> Option<Self> {
        let is_reserved = lease.is_reserved.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = lease
            .freed
            .wait_timeout_while(is_reserved, wait, |is_reserved| *is_reserved);
        let (mut is_reserved, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(&mut *is_reserved, true) {
            return None;
        }
        Some(Self(lease))
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        *self.0.is_reserved.lock().unwrap_or_else(PoisonError::into_inner) = false;
        self.0.freed.notify_all();
    }
}

/// Who has a lease, according to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// `None` while the lease is free.
    pub holder: Option<String>,
    /// The number of the holder's grant.
    pub number: Option<u64>,
    /// The length that the holder has chosen.
    pub length: Duration,
    /// The time until others can take the lease, unless it is renewed.
    pub expires_in: Duration,
    /// The fence for a [`Pager`](crate::Pager), if the grant belongs to the [`Lease`] that has asked.
    pub fence: Option<String>,
    /// The host to which `dqlitepy run` is to switch.
    pub successor: Option<String>,
    /// That host is ready.
    pub successor_waits: bool,
}

/// A connection that is fenced by a lease. Dropping it rolls back an open transaction, and releases the lease.
#[derive(Debug)]
pub struct LeaseGuard<'a> {
    reservation: Reservation<'a>,
    connection: &'a mut Connection,
    number: u64,
}

impl Connection {
    /// Creates a candidate for the lease `name`, which others see as `holder`. They wait `length` after its last renewal.
    pub fn lease(&self, name: &str, holder: &str, length: Duration) -> Result<Lease> {
        let (name, holder) = (
            c_string(name, "the name of the lease")?,
            c_string(holder, "the holder")?,
        );
        let (name, holder, ms) = (name.as_ptr(), holder.as_ptr(), milliseconds(length));
        // SAFETY: the strings live through the call, and `output` passes a writable place.
        let handle = output(|out| unsafe { ffi::dqlitepy_lease_open(self.session, name, holder, ms, out) })?;
        Ok(Lease {
            handle,
            is_reserved: Mutex::new(false),
            freed: Condvar::new(),
        })
    }

    /// Makes later commits fail with [`LeaseLost`](crate::ErrorKind::LeaseLost) once the lease's present grant has ended. `None`
    /// removes that fence. No transaction may be open.
    pub fn set_lease(&self, lease: Option<&Lease>) -> Result<()> {
        // SAFETY: the arguments are numbers.
        check(unsafe { ffi::dqlitepy_session_set_lease(self.session, lease.map_or(0, |lease| lease.handle)) })
    }
}

impl Lease {
    /// Acquires the lease and fences `connection` with it. Returns `None` if another holder remains after `wait`. Another
    /// guard of this `Lease` counts as a holder.
    pub fn hold<'a>(&'a self, connection: &'a mut Connection, wait: Duration) -> Result<Option<LeaseGuard<'a>>> {
        let began = Instant::now();
        let Some(reservation) = Reservation::within(self, wait) else {
            return Ok(None);
        };
        // A wait of zero would select the longer limit of a single attempt.
        let least = wait.min(Duration::from_millis(1));
        let Some(number) = self.acquire(wait.saturating_sub(began.elapsed()).max(least))? else {
            return Ok(None);
        };
        connection.set_lease(Some(self)).inspect_err(|_| drop(self.release()))?;
        Ok(Some(LeaseGuard {
            reservation,
            connection,
            number,
        }))
    }

    /// Acquires the lease without fencing a connection. Returns the number of the grant, which exceeds all earlier ones, or `None`
    /// if another holder remains after `wait`. All threads that call this on one `Lease` share its grant.
    pub fn acquire(&self, wait: Duration) -> Result<Option<u64>> {
        // SAFETY: `output` passes a writable place.
        let number = output(|out| unsafe { ffi::dqlitepy_lease_acquire(self.handle, milliseconds(wait), out) })?;
        Ok((number != 0).then_some(number))
    }

    /// Returns how long no other holder can get the lease; zero if it is not held. Does not block.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        // SAFETY: `output` passes a writable place.
        let ms = output(|out| unsafe { ffi::dqlitepy_lease_remaining(self.handle, out) });
        Duration::from_millis(ms.unwrap_or(0).into())
    }

    /// Asks the leader who has the lease.
    pub fn status(&self) -> Result<LeaseStatus> {
        // SAFETY: the function leaves a string that we free.
        let status = parse_json(&unsafe { text_output(|out| ffi::dqlitepy_lease_status(self.handle, out)) }?)?;
        let text = |key: &str| status[key].as_str().map(str::to_owned);
        let time = |key: &str| Duration::from_millis(status[key].as_u64().unwrap_or(0));
        Ok(LeaseStatus {
            holder: text("holder"),
            number: status["number"].as_u64(),
            length: time("length_ms"),
            expires_in: time("expires_in_ms"),
            fence: text("fence"),
            successor: text("successor"),
            successor_waits: status["successor_waits"] == true,
        })
    }

    /// Lets another holder have the lease at once. After a failure it expires instead.
    pub fn release(&self) -> Result<()> {
        // SAFETY: the argument is a number.
        check(unsafe { ffi::dqlitepy_lease_release(self.handle) })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // SAFETY: the argument is a number.
        unsafe { ffi::dqlitepy_lease_close(self.handle) };
    }
}

impl LeaseGuard<'_> {
    /// Returns the number of the grant.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }
}

impl Deref for LeaseGuard<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection
    }
}

impl DerefMut for LeaseGuard<'_> {
    fn deref_mut(&mut self) -> &mut Connection {
        self.connection
    }
}

impl Drop for LeaseGuard<'_> {
    /// Each failure is safe: the connection stays fenced, or the lease expires.
    fn drop(&mut self) {
        if self.in_transaction() {
            let _ = self.execute_batch("ROLLBACK");
        }
        let _ = self.set_lease(None);
        let _ = self.reservation.0.release();
    }
}
