//! The background work for one database of a continuous backup: new full copies, checks for missing files, and retention.

use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};

use super::pool::{Pending, Pool};
use super::task::Stop;
use crate::archive::catalog::{LONGEST_UNMARKED, is_overtaken};
use crate::archive::history::History;
use crate::format::names::{ClusterId, HistoryId};
use crate::format::paths::CATALOG;
use crate::moment::Moment;
use crate::writing::job::Job;
use crate::writing::retention;
use crate::writing::writer::{Begun, Origin, Writer};

/// A history is listed this often to find missing files, and less often with each step, because listing costs more then.
const CHECK_EVERY: Duration = Duration::from_secs(30);
const CHECK_DELAY_PER_STEP: Duration = Duration::from_millis(50);
/// After a failed full copy the next one waits this many times as long as the attempt took, but at least `RETRY_AFTER`.
const PAUSE_FACTOR: u32 = 4;
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Limits the requests that unchanged databases cause, so that their rate does not grow with the number of databases.
/// Each survey gets a new allowance.
pub struct Allowance {
    databases: u32,
    marks: u32,
    checks: u32,
}

impl Allowance {
    /// All databases together get one mark and one check in these times.
    const PER_MARK: Duration = Duration::from_millis(100);
    const PER_CHECK: Duration = Duration::from_millis(500);
    /// The same for idle databases, because each request to a bucket costs money.
    const PER_IDLE_MARK: Duration = Duration::from_secs(20);
    const PER_IDLE_CHECK: Duration = Duration::from_secs(60);

    pub fn new(databases: usize) -> Self {
        // Twice the average for one survey, so that databases that are due together catch up.
        Self {
            databases: u32::try_from(databases).unwrap_or(u32::MAX),
            marks: 10,
            checks: 2,
        }
    }

    /// Whether an unchanged database may write a mark, if its last one was written `waited` ago.
    pub fn take_idle_mark(&mut self, waited: Duration) -> bool {
        let interval = (Self::PER_IDLE_MARK * self.databases).min(LONGEST_UNMARKED);
        let is_allowed = self.marks > 0 && waited >= interval.max(Self::PER_MARK * self.databases);
        self.marks -= u32::from(is_allowed);
        is_allowed
    }

    fn take_check(&mut self, waited: Duration, is_idle: bool) -> bool {
        let share = if is_idle { Self::PER_IDLE_CHECK } else { Self::PER_CHECK };
        let is_allowed = self.checks > 0 && waited >= share * self.databases;
        self.checks -= u32::from(is_allowed);
        is_allowed
    }
}

/// What the check of a history has found.
enum Finding {
    Sound,
    Damaged(String),
    /// Another backup has begun a higher epoch, so a restore would ignore this history's later steps.
    Overtaken,
}

/// The background work that is running or due for one database.
pub struct Upkeep {
    job: Arc<Job>,
    database: String,
    /// The next history. The current one continues until that one's full copy is stored.
    renewal: Pending<Begun>,
    /// The next full copy is due so long after this moment.
    renew_after: (Moment, Duration),
    check: Pending<Finding>,
    checked: Moment,
    /// The last step of the history at the last check.
    checked_step: Option<u64>,
    has_found_damage: bool,
    retention: Pending<usize>,
    is_retention_due: bool,
}

impl Upkeep {
    pub fn new(job: Arc<Job>, database: &str) -> Self {
        Self {
            renew_after: (Moment::now(), job.full_every),
            job,
            database: database.to_owned(),
            renewal: Pending::default(),
            check: Pending::default(),
            checked: Moment::now(),
            checked_step: None,
            has_found_damage: false,
            retention: Pending::default(),
            is_retention_due: false,
        }
    }

    /// Begins anew after a full copy, and forgets the work for the previous history.
    pub fn restart(&mut self) {
        *self = Self {
            retention: std::mem::take(&mut self.retention),
            is_retention_due: self.job.target.keep.is_some(),
            ..Self::new(Arc::clone(&self.job), &self.database)
        };
    }

    pub fn request_full_copy(&mut self) {
        self.renew_after.1 = Duration::ZERO;
    }

    pub fn is_full_copy_due(&self) -> bool {
        self.renew_after.0.elapsed() >= self.renew_after.1
    }

    pub fn has_found_damage(&self) -> bool {
        self.has_found_damage
    }

    /// Logs the results of finished work. Returns the next history if its full copy is stored.
    pub fn collect(&mut self) -> Option<Box<Writer>> {
        match self.retention.result() {
            None | Some(Ok(0)) => {}
            Some(Ok(count)) => log::info!("deleted expired histories of {}: {count}", self.database),
            Some(Err(failure)) => self.warn("deleting expired backups", &failure),
        }
        match self.check.result() {
            None | Some(Ok(Finding::Sound)) => {}
            Some(Ok(Finding::Overtaken)) => self.request_full_copy(),
            Some(Ok(Finding::Damaged(damage))) => {
                self.warn("the check", &Failure::new(format!("{damage}; a new full copy follows")));
                self.has_found_damage = true;
                self.request_full_copy();
            }
            Some(Err(failure)) => self.warn("the check", &failure),
        }
        match self.renewal.result()? {
            Ok(Begun::Copy(writer)) => return Some(writer),
            Ok(Begun::Nothing { .. }) => self.renew_after = (Moment::now(), RETRY_AFTER),
            Err(failure) => {
                self.warn("a new full copy", &failure);
                let pause = (self.renew_after.0.elapsed() * PAUSE_FACTOR).min(self.job.full_every);
                self.renew_after = (Moment::now(), pause.max(RETRY_AFTER));
            }
        }
        None
    }

    /// Gives the work that is due to the pool. `stop` cancels a full copy.
    pub fn start_due(&mut self, writer: &Writer, origin: &Origin, pool: &Pool, allowance: &mut Allowance, stop: &Stop) {
        let (id, last) = (writer.id(), writer.last().number);
        if self.is_retention_due && self.retention.is_idle() {
            self.is_retention_due = false;
            let (job, database) = (Arc::clone(&self.job), self.database.clone());
            self.retention = pool.start(move || retention::apply(&job.target, id.cluster, &database));
        }
        // The catalog needs a state that may be stored. In cycles, the next one makes its full copy.
        let has_state = self.database != CATALOG || origin.catalog.is_some();
        if has_state && self.renewal.is_idle() && self.is_full_copy_due() {
            self.renew_after.0 = Moment::now();
            let (job, database) = (Arc::clone(&self.job), self.database.clone());
            let (origin, stop) = (origin.for_database(&database), stop.clone());
            let copy = move || Writer::begin(&job, &origin, &database, false, &mut |_, _| !stop.is_requested());
            self.renewal = pool.start(copy);
        }
        let interval = CHECK_EVERY + CHECK_DELAY_PER_STEP * u32::try_from(last).unwrap_or(u32::MAX);
        let waited = self.checked.elapsed();
        if self.check.is_idle()
            && self.renewal.is_idle()
            && waited >= interval
            && allowance.take_check(waited, self.checked_step == Some(last))
        {
            self.checked_step = Some(last);
            self.checked = Moment::now();
            let (job, database) = (Arc::clone(&self.job), self.database.clone());
            self.check = pool.start(move || check(&job, &database, id, last));
        }
    }

    /// Applies retention now if it has not run since the full copy. Otherwise a short job would never delete anything.
    pub fn finish_retention(&mut self, cluster: ClusterId) {
        let has_run =
            !self.is_retention_due && (self.retention.is_idle() || matches!(self.retention.result(), Some(Ok(_))));
        if !has_run && let Err(failure) = retention::apply(&self.job.target, cluster, &self.database) {
            self.warn("deleting expired backups", &failure);
        }
    }

    fn warn(&self, action: &str, failure: &Failure) {
        self.job.metrics.count_failure();
        log::warn!("the backup of {}: {action} failed: {failure}", self.database);
    }
}

/// Checks by the store's listing that the history can be restored up to the step `last`.
fn check(job: &Job, database: &str, id: HistoryId, last: u64) -> Result<Finding> {
    let store = &*job.target.store;
    let history = History::load(store, database, id)?;
    if let Some(damage) = history.damage {
        return Ok(Finding::Damaged(damage));
    }
    if history.intact as u64 <= last {
        return Ok(Finding::Damaged(format!(
            "files of {} are missing",
            id.folder(database)
        )));
    }
    Ok(match is_overtaken(store, database, id)? {
        true => Finding::Overtaken,
        false => Finding::Sound,
    })
}
