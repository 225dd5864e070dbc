//! Renews the grants of one session's leases, with one thread and one read for all of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_common::lease::Tenure;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::table::Table;
use crate::client::{Connector, WakeSlot};
use crate::error::{Error, Kind, Result};
use crate::log;
use crate::sys::{self, since_boot};

/// Keeps a very short lease from making the renewals of the others time out.
const LEAST_PATIENCE: Duration = Duration::from_millis(250);

pub(super) struct Grant {
    pub(super) row: i64,
    pub(super) length: Duration,
    pub(super) tenure: Tenure,
}

impl Grant {
    fn remaining(&self) -> Duration {
        self.tenure.deadlines().kill.saturating_sub(since_boot())
    }
}

#[derive(Default)]
struct Shared {
    /// The grants by their tokens.
    grants: Mutex<BTreeMap<String, Grant>>,
    changed: Condvar,
    wake: Arc<WakeSlot>,
}

pub(in crate::db) struct Keeper {
    shared: Arc<Shared>,
    /// Renewals have another connection, because a write may wait behind a large commit.
    table: Mutex<Table>,
}

impl Keeper {
    pub(in crate::db) fn start(connector: &Connector) -> Result<Arc<Self>> {
        let shared = Arc::new(Shared::default());
        let table = Mutex::new(Table::new(connector, &shared.wake.child()?));
        let (renewer, renewals) = (Arc::clone(&shared), Table::new(connector, &shared.wake));
        sys::spawn("dqlite-lease", move || renewer.renew(renewals))
            .map_err(|error| Error::internal(format!("no thread to renew leases on: {error}")))?;
        Ok(Arc::new(Self { shared, table }))
    }

    pub(super) fn table(&self, deadline: Instant) -> Result<MutexGuard<'_, Table>> {
        let busy = || {
            Error::new(
                Kind::Timeout,
                "other leases of the session kept their connection busy until the deadline",
            )
        };
        self.table.try_lock_until(deadline).ok_or_else(busy)
    }

    pub(super) fn keep(&self, token: String, grant: Grant) {
        self.shared.grants.lock().insert(token, grant);
        self.shared.changed.notify_one();
    }

    pub(super) fn forget(&self, token: &str) {
        self.shared.grants.lock().remove(token);
    }

    pub(super) fn remaining(&self, token: &str) -> Duration {
        self.shared
            .grants
            .lock()
            .get(token)
            .map(Grant::remaining)
            .unwrap_or_default()
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.shared
            .wake
            .close(Error::new(Kind::Shutdown, "all leases are closed"));
        self.shared.grants.lock().clear();
        self.shared.changed.notify_one();
    }
}

impl Shared {
    fn renew(&self, mut table: Table) {
        let (mut grants, mut sent, mut is_failing) = (self.grants.lock(), since_boot(), false);
        while self.wake.check().is_ok() {
            grants.retain(|_, grant| !grant.remaining().is_zero());
            let Some(shortest) = grants.values().min_by_key(|grant| grant.length) else {
                // By the next grant its leader may have vanished.
                table.disconnect();
                self.changed.wait(&mut grants);
                continue;
            };
            if let Some(pause) = (sent + shortest.tenure.renewal_interval()).checked_sub(since_boot()) {
                self.changed.wait_for(&mut grants, pause);
                continue;
            }
            // A request to a silent leader leaves time for another one.
            let deadline = Instant::now() + LEAST_PATIENCE.max(shortest.length / 4);
            let asked: Vec<_> = grants.iter().map(|(token, grant)| (grant.row, token.clone())).collect();
            sent = since_boot();
            let answer = MutexGuard::unlocked(&mut grants, || table.renew(&asked, deadline));
            let was_failing = std::mem::replace(&mut is_failing, answer.is_err());
            match answer {
                Ok(renewed) => {
                    for (_, token) in &asked {
                        // The holder may have seen the loss, so a late answer must not undo it.
                        if let Some(grant) = grants.get_mut(token).filter(|grant| !grant.remaining().is_zero()) {
                            grant.tenure.answer(sent, renewed.contains_key(token));
                        }
                    }
                }
                Err(error) if !was_failing && !grants.is_empty() => {
                    log::warn(format_args!("renewing the lease: {error}"));
                }
                Err(_) => {}
            }
        }
    }
}
