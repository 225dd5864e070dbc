//! Continuous backup of one database: its changes every second, and full copies, checks and retention beside them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::catalog::History;
use super::clock::Time;
use super::job::Job;
use super::retention;
use super::source::Source;
use super::task::{RetryLog, Stop, spawn};
use super::writer::{Outcome, Writer};
use crate::failure::{Failure, Result};
use crate::report;
use crate::terminal::say;

const READ_EVERY: Duration = Duration::from_secs(1);
const MARK_EVERY: Duration = Duration::from_secs(10);
/// A history is listed this often to find missing files, and less often with each step, because listing costs more then.
const CHECK_EVERY: Duration = Duration::from_secs(30);
const CHECK_DELAY_PER_STEP: Duration = Duration::from_millis(50);
/// The pause after a failed attempt, as a multiple of its duration: a large copy that fails must not load the leader.
const PAUSE_FACTOR: u32 = 4;

/// Work on a second thread, so that the changes continue to be stored meanwhile.
struct Background<T>(Option<JoinHandle<Result<T>>>);

impl<T: Send + 'static> Background<T> {
    fn start(&mut self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<()> {
        self.0 = Some(spawn(work)?);
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    fn result(&mut self) -> Option<Result<T>> {
        let thread = self.0.take_if(|thread| thread.is_finished())?;
        Some(
            thread
                .join()
                .unwrap_or_else(|_| Err(Failure::new("a thread of the backup failed"))),
        )
    }
}

pub(super) struct Follower {
    job: Arc<Job>,
    database: String,
    stop: Stop,
    source: Option<Source>,
    writer: Option<Writer>,
    marked: Option<Instant>,
    /// The next history. The current one continues until its full copy is stored.
    renewal: Background<Option<Writer>>,
    /// When the last full copy or failed attempt ended, and how long to wait after that.
    renewed: (Instant, Duration),
    /// Why the current history cannot be restored, if so.
    check: Background<Option<String>>,
    checked: Instant,
    retention: Background<usize>,
}

impl Follower {
    pub(super) fn new(job: Arc<Job>, database: String, stop: Stop) -> Self {
        Self {
            renewed: (Instant::now(), job.full_every),
            job,
            database,
            stop,
            source: None,
            writer: None,
            marked: None,
            renewal: Background(None),
            check: Background(None),
            checked: Instant::now(),
            retention: Background(None),
        }
    }

    /// Runs until it is stopped or, unless the user has named it, the database is empty.
    pub(super) fn run(mut self, confirmed: &AtomicU64) {
        let job = Arc::clone(&self.job);
        let mut log = RetryLog::new(format!("the backup of {}", self.database));
        loop {
            let is_last = self.stop.is_requested();
            let began = Instant::now();
            let stored = self.store_changes();
            let is_expensive = self.writer.as_ref().map_or(stored.is_err(), Writer::reads_dumps);
            let pause = if is_expensive {
                began.elapsed() * PAUSE_FACTOR
            } else {
                Duration::ZERO
            };
            match &self.writer {
                Some(writer) => confirmed.store(writer.confirmed().0, Ordering::Relaxed),
                // An empty database needs no backup.
                None if stored.is_ok() => confirmed.store(Time::now().0, Ordering::Relaxed),
                None => {}
            }
            // A mark is worth a try after a failure too: it records until when the last state is known to be current.
            let marked = self.mark(is_last);
            let maintained = stored
                .and(marked)
                .and_then(|()| if is_last { Ok(()) } else { self.maintain() });
            let is_empty = log.note(&job.metrics, maintained).is_some() && self.writer.is_none();
            if is_last || (is_empty && job.databases.is_empty()) {
                return;
            }
            self.stop.wait(READ_EVERY.saturating_sub(began.elapsed()).max(pause));
        }
    }

    fn store_changes(&mut self) -> Result<()> {
        // After a failure the session is dropped, and the next one finds the current leader.
        let source = match self.source.take() {
            Some(source) => source,
            None => Source::open(&self.job.connection, &self.database)?,
        };
        let (target, database) = (&self.job.target, &self.database);
        let Some(writer) = &mut self.writer else {
            let writer = Writer::begin(&source, target, database, &mut |_, _| true)?;
            self.source = Some(source);
            return match writer {
                Some(writer) => self.adopt(writer),
                None if self.job.databases.is_empty() => Ok(()),
                None => Err(Failure::new("the cluster has no such database")),
            };
        };
        match writer.advance(&source, target)? {
            Outcome::Current => {}
            Outcome::Replaced => self.renewed.1 = Duration::ZERO,
            Outcome::Deleted => {
                say("info", &format!("{database} was deleted; its backups stay"));
                return self.writer.take().map_or(Ok(()), |mut writer| writer.mark(target));
            }
            Outcome::Lost => {
                say(
                    "error",
                    &format!("the cluster has lost {database} and a part of its log; the backups stay"),
                );
                return self.writer.take().map_or(Ok(()), |mut writer| writer.mark(target));
            }
        }
        self.source = Some(source);
        Ok(())
    }

    fn mark(&mut self, now: bool) -> Result<()> {
        let is_due = now || self.marked.is_none_or(|marked| marked.elapsed() >= MARK_EVERY);
        if let Some(writer) = self.writer.as_mut().filter(|_| is_due) {
            writer.mark(&self.job.target)?;
            self.marked = Some(Instant::now());
        }
        Ok(())
    }

    /// Continues with a new history.
    fn adopt(&mut self, writer: Writer) -> Result<()> {
        let (database, store) = (&self.database, self.job.target.store.name());
        let size = report::size(writer.last().database_bytes());
        say(
            "info",
            &format!("stored a full copy of {database} ({size}) in {store}; its changes follow"),
        );
        // Without its last mark, the old history only seems to end a little earlier.
        let _ = self.mark(true);
        self.writer = Some(writer);
        self.marked = None;
        self.renewed = (Instant::now(), self.job.full_every);
        self.check = Background(None);
        self.checked = Instant::now();
        if !self.retention.is_idle() {
            return Ok(());
        }
        let (job, database) = (Arc::clone(&self.job), self.database.clone());
        self.retention.start(move || retention::apply(&job.target, &database))
    }

    /// Collects the results of the background work, and starts what is due.
    fn maintain(&mut self) -> Result<()> {
        let database = self.database.clone();
        match self.retention.result() {
            None | Some(Ok(0)) => {}
            Some(Ok(count)) => say("info", &format!("deleted expired histories of {database}: {count}")),
            Some(Err(failure)) => self.warn("deleting expired backups", &failure),
        }
        match self.check.result() {
            None | Some(Ok(None)) => {}
            Some(Ok(Some(damage))) => {
                self.warn("the check", &Failure::new(format!("{damage}; a new full copy follows")));
                self.renewed.1 = Duration::ZERO;
            }
            Some(Err(failure)) => self.warn("the check", &failure),
        }
        match self.renewal.result() {
            None | Some(Ok(None)) => {}
            Some(Ok(Some(writer))) => {
                self.adopt(writer)?;
                self.store_changes()?;
            }
            Some(Err(failure)) => {
                self.warn("a new full copy", &failure);
                self.renewed = (Instant::now(), MARK_EVERY.max(self.renewed.0.elapsed() * PAUSE_FACTOR));
            }
        }
        self.start_renewal()?;
        self.start_check()
    }

    fn start_renewal(&mut self) -> Result<()> {
        if self.writer.is_none() || !self.renewal.is_idle() || self.renewed.0.elapsed() < self.renewed.1 {
            return Ok(());
        }
        self.renewed.0 = Instant::now();
        let (job, database, stop) = (Arc::clone(&self.job), self.database.clone(), self.stop.clone());
        self.renewal.start(move || {
            let source = Source::open(&job.connection, &database)?;
            Writer::begin(&source, &job.target, &database, &mut |_, _| !stop.is_requested())
        })
    }

    fn start_check(&mut self) -> Result<()> {
        let Some((id, last)) = self.writer.as_ref().map(|writer| (writer.id(), writer.last().number)) else {
            return Ok(());
        };
        let interval = CHECK_EVERY + CHECK_DELAY_PER_STEP * u32::try_from(last).unwrap_or(u32::MAX);
        if !self.check.is_idle() || self.checked.elapsed() < interval {
            return Ok(());
        }
        self.checked = Instant::now();
        let (job, database) = (Arc::clone(&self.job), self.database.clone());
        self.check.start(move || {
            let history = History::load(&*job.target.store, &database, id)?;
            let is_short = history.intact as u64 <= last;
            Ok(history
                .damage
                .or_else(|| is_short.then(|| format!("files of {} are missing", id.folder(&database)))))
        })
    }

    fn warn(&self, action: &str, failure: &Failure) {
        self.job.metrics.count_failure();
        say(
            "warning",
            &format!("the backup of {}: {action} failed: {failure}", self.database),
        );
    }
}
