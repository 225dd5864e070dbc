//! The active host's loop: stores closed files first, open ones in between, and frees unused chunks last.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlitepy::params;
use dqlitepy_base::failure::Failure;
use dqlitepy_folder::{Event, lock};

use crate::file::entry::Known;
use crate::file::kinds::is_sqlite;
use crate::file::tree::parent;
use crate::local::replica::suspension::SUSPENDED;
use crate::local::replica::{Fault, Replica};
use crate::local::watcher::{Look, Paths, mark, mark_all, merge};
use crate::ordering::order::Pause;
use crate::ordering::turns::{Flow, Turns};
use crate::publish::cut::Cut;
use crate::publish::hazards::Hazards;
use crate::publish::round::Round;
use crate::publish::tidy::Tidy;
use crate::publish::upload::{Base, Upload};
use crate::publish::writer::{FULL, Writer};
use crate::stored::store::set_moving;

/// The pause in which events gather, unless a commit waits.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_BETWEEN_CUTS: Duration = Duration::from_millis(100);
/// How often open files are stored, and unreadable ones tried again.
const TICK: Duration = Duration::from_millis(700);
/// An open file above this size is sent in steps, between which commits pass.
const LARGE: u64 = 256 << 10;
/// The pause after comparing an open file or after a refused round, as a multiple of its duration.
const REST: u32 = 10;
/// How many files are checked at each tick, and at the end, for writes that cause no event.
const AUDITED: [usize; 2] = [200, 5000];

pub(crate) struct Active<'a> {
    replica: &'a mut Replica,
    writer: Writer,
    /// Is set if the files are ordered.
    cut: Option<Cut>,
    background: Option<(PathBuf, Upload)>,
    /// The large open files that wait for their turn, and when each of those that had it may have the next.
    large: Vec<PathBuf>,
    resting: BTreeMap<PathBuf, Instant>,
    unreadable: BTreeMap<PathBuf, String>,
    /// Why the cluster has refused the last round, the file that is blamed, and when the next attempt is due.
    refusal: Option<(String, PathBuf, Instant)>,
    logged: Option<String>,
    recorded: Option<String>,
    audited: PathBuf,
    hazards: Hazards,
    /// The rename that is on record.
    moving: Option<[String; 2]>,
}

impl<'a> Active<'a> {
    pub(crate) fn new(replica: &'a mut Replica, writer: Writer) -> Self {
        Self {
            cut: replica
                .is_ordered()
                .then(|| Cut::new(&replica.index, &replica.watcher.changed)),
            replica,
            writer,
            background: None,
            large: Vec::new(),
            resting: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            refusal: None,
            logged: None,
            recorded: None,
            audited: PathBuf::new(),
            hazards: Hazards::default(),
            moving: None,
        }
    }

    pub(crate) fn run(mut self, mut tidy: Tidy) {
        // Otherwise all files from before the first plan would count as known to a backup.
        tidy.retention.update(&self.writer);
        let gate = Arc::clone(&self.replica.gate);
        let mut ticked = Instant::now();
        while self.replica.proceed().is_ok() && !gate.is_superseded.load(Ordering::SeqCst) {
            let is_tick = ticked.elapsed() >= TICK;
            self.serve_commits(is_tick);
            if is_tick {
                ticked = Instant::now();
                self.tick();
            }
            self.writer.finish_all_but(self.background.as_ref().map(|it| it.1.id));
            tidy.advance(self.replica, &mut self.writer);
            if !self.continue_background() {
                gate.sleep(if self.cut.is_some() { PAUSE_BETWEEN_CUTS } else { PAUSE }, false);
                let has_changes = !self.replica.watcher.changed.is_empty()
                    || gate.order.has_edits()
                    || gate.order.update(|turns| turns.is_due());
                let has_work = self.refusal.is_none() && has_changes;
                if !(tidy.has_work || has_work || gate.is_awaited()) && self.replica.proceed().is_ok() {
                    gate.sleep(TICK.saturating_sub(ticked.elapsed()), true);
                }
            }
        }
        gate.set_open(false);
        gate.unsafe_files.store(0, Ordering::SeqCst);
        self.hurry();
        self.retry_unreadable();
        gate.host.report(Event::MustStop);
    }

    fn serve_commits(&mut self, is_tick: bool) {
        let gate = Arc::clone(&self.replica.gate);
        // Before the events are read, so that they include all that precede the ticket.
        let ((ticket, is_awaited), moving) = (gate.ticket(), gate.moving());
        let vacated = self.replica.drain();
        let is_last = is_awaited && gate.is_finishing.load(Ordering::SeqCst);
        if is_last {
            self.audited.clear();
            self.audit(AUDITED[1]);
            self.hurry();
        }
        // Any deletion may have made the room that the refused round lacked.
        let is_stored = |path: &PathBuf| self.replica.index.get(path).is_some();
        if self.writer.is_full && vacated.iter().any(is_stored) {
            (self.writer.is_full, self.refusal) = (false, None);
        }
        let retried = self.refusal.take_if(|(_, path, due)| {
            is_last || *due <= Instant::now() || vacated.iter().any(|it| path.starts_with(it))
        });
        if retried.is_some() && !vacated.is_empty() {
            self.writer.is_full = false;
        }
        if self.refusal.is_none() {
            if is_awaited || is_tick {
                self.retry_unreadable();
                if self.cut.is_none() {
                    self.hazards.look(self.replica, is_awaited);
                }
            }
            self.store_changes();
        }
        while self.refusal.is_none() && self.replica.mounts.has_switched {
            self.store_changes();
        }
        if self.refusal.is_none() && moving != self.moving {
            match self.writer.write(&|session| set_moving(session, moving.as_ref())) {
                Ok(()) => self.moving = moving,
                Err(error) => self.refuse(PathBuf::new(), &error, Duration::ZERO),
            }
        }
        let problem = self.problem();
        if problem.is_none() && self.replica.watcher.changed.is_empty() && self.hazards.are_absent(self.replica) {
            gate.lower();
        }
        if self.replica.proceed().is_ok() && !gate.is_superseded.load(Ordering::SeqCst) {
            if is_last {
                self.replica.index.is_finished = problem.is_none();
                self.replica.index.save();
            }
            self.announce(problem.as_ref(), is_tick);
            gate.answer(ticket, problem);
        }
    }

    /// Treats all open files as closed.
    fn hurry(&mut self) {
        let watcher = &mut self.replica.watcher;
        watcher.open.extend(self.large.drain(..));
        watcher.open.extend(self.background.as_ref().map(|it| it.0.clone()));
        mark_all(&mut watcher.changed, std::mem::take(&mut watcher.open), Look::Content);
    }

    fn retry_unreadable(&mut self) {
        mark_all(&mut self.replica.watcher.changed, self.unreadable.keys(), Look::Tree);
        self.unreadable.clear();
    }

    /// With ordered files, this makes a cut: a round of all changes, during which the folder rests.
    fn store_changes(&mut self) {
        if std::mem::take(&mut self.replica.mounts.has_switched) {
            // The file of this upload may no longer be in the folder.
            self.replica.watcher.open.extend(self.background.take().map(|it| it.0));
        }
        let (gate, mut pause) = (Arc::clone(&self.replica.gate), None);
        if let Some(cut) = &mut self.cut {
            match gate.order.pause(|| self.replica.proceed()) {
                Ok(paused) => pause = Some(paused),
                Err(error) => return self.refuse(PathBuf::new(), &error, Duration::ZERO),
            }
            gate.order.set_flow(Flow::Storing);
            self.replica.drain();
            self.replica.watcher.rescan();
            cut.begin(&gate.order, &self.replica.index, &mut self.replica.watcher.changed);
            self.hurry();
        }
        let paths = std::mem::take(&mut self.replica.watcher.changed);
        self.store(paths, None, pause);
        if let Some(cut) = &mut self.cut {
            // A cut includes the open files, so none is a hazard.
            self.replica.watcher.written.clear();
            cut.end(
                &self.replica.index,
                self.refusal.is_none() && !self.replica.mounts.has_switched,
            );
        }
    }

    fn store(&mut self, paths: Paths, uploaded: Option<(&Path, Known)>, pause: Option<Pause<'_>>) {
        let (began, waited) = (Instant::now(), self.writer.waited);
        let mut round = Round::new(self.replica, &mut self.writer, &mut self.background);
        round.suspects = self.cut.is_none().then_some(&mut self.hazards.suspects);
        round.cut = self.cut.as_mut();
        if let Some((path, known)) = uploaded {
            round.stage(path, Some(known));
            round.report.taken.insert(path.to_owned(), Look::Content);
        }
        let stored = round
            .pursue(paths)
            .and_then(|is_valid| is_valid.then(|| round.publish(pause)).transpose());
        let mut report = round.report;
        self.unreadable.append(&mut report.failed);
        if let Err(error) = stored {
            let blamed = report
                .largest
                .map(|it| it.1)
                .or_else(|| report.taken.keys().next().cloned());
            merge(&mut self.replica.watcher.changed, report.taken);
            let spent = began
                .elapsed()
                .saturating_sub(self.writer.waited.saturating_sub(waited));
            self.refuse(blamed.unwrap_or_default(), &error, spent);
        } else if let Ok(None) = stored {
            merge(&mut self.replica.watcher.changed, report.taken);
            self.replica.watcher.open.extend(self.background.take().map(|it| it.0));
            self.writer.discard();
        }
    }

    fn refuse(&mut self, path: PathBuf, error: &Failure, spent: Duration) {
        self.writer.discard();
        self.replica.gate.order.update(Turns::refuse);
        self.replica.watcher.open.extend(self.background.take().map(|it| it.0));
        if error.cause == FULL {
            let _ = self.writer.trim();
            let _ = self.writer.prune(Duration::ZERO);
            while self.writer.free_all().unwrap_or(false) {}
        }
        let pause = if error.is_transient() {
            TICK
        } else {
            (spent * REST).clamp(TICK, 100 * TICK)
        };
        self.refusal = Some((error.message.clone(), path, Instant::now() + pause));
    }

    fn problem(&self) -> Option<String> {
        let refused = self.refusal.as_ref().map(|(reason, path, _)| (path, reason));
        let failed = refused.or(self.unreadable.first_key_value());
        let failed = failed.map(|(path, reason)| format!("{} cannot be stored: {reason}", self.replica.display(path)));
        failed.or_else(|| self.replica.volume_problem())
    }

    fn announce(&mut self, problem: Option<&String>, is_tick: bool) {
        let is_new = self.logged.as_ref() != problem;
        match problem {
            _ if !is_new => {}
            Some(problem) if problem.contains(SUSPENDED) => {
                log::warn!("{problem}. The program's commits fail meanwhile");
            }
            Some(problem) => log::warn!(
                "{problem}. The program's commits fail meanwhile. What to do: correct that, remove the file, or leave it out with --except"
            ),
            None => log::info!("all files are stored again"),
        }
        self.logged = problem.cloned();
        let sql = "UPDATE state SET problem = ?";
        if self.recorded != self.logged && (is_new || is_tick) && self.writer.execute(sql, params![problem]).is_ok() {
            self.recorded = problem.cloned();
        }
    }

    fn tick(&mut self) {
        lock(&self.replica.gate.order.busy).set_failing(self.problem().is_some());
        if self.replica.has_lost_root() {
            self.replica.gate.is_superseded.store(true, Ordering::SeqCst);
        }
        let news = &self.replica.gate.has_news;
        if news.swap(false, Ordering::SeqCst) && self.writer.check().is_err() {
            news.store(true, Ordering::SeqCst);
        }
        if self.refusal.is_some() {
            return;
        }
        self.audit(AUDITED[0]);
        self.hazards.report(self.replica, &mut self.writer);
        self.replica.advance_checkpoints();
        if self.cut.is_some() {
            return;
        }
        self.resting.retain(|_, until| *until > Instant::now());
        let mut small = Paths::new();
        for path in std::mem::take(&mut self.replica.watcher.open) {
            if !matches!(self.replica.root.find(&path), Ok(Some((_, found))) if found.len() > LARGE) {
                small.insert(path, Look::Content);
            } else if self.resting.contains_key(&path) || self.background.as_ref().is_some_and(|it| it.0 == path) {
                self.replica.watcher.open.insert(path);
            } else if !self.large.contains(&path) {
                self.large.insert(0, path);
            }
        }
        self.store(small, None, None);
    }

    /// Finds writes through a mapping, or through a hard link outside the folder.
    fn audit(&mut self, count: usize) {
        let Replica {
            index, root, watcher, ..
        } = &mut *self.replica;
        let from = std::mem::take(&mut self.audited);
        // Most files share their directory with the previous one, and opening it takes two calls for each level.
        let (mut above, mut directory) = (None, None);
        for (number, (path, known)) in index.after(&from).take(count).enumerate() {
            if above.replace(parent(path)) != Some(parent(path)) {
                directory = root.open(parent(path)).ok().flatten();
            }
            if !known.entry.is_directory()
                && let Some((directory, name)) = directory.as_ref().zip(path.file_name())
                && let Ok(found) = directory.path().join(name).symlink_metadata()
                && !known.is_unchanged(&found)
            {
                watcher.open.insert(path.to_path_buf());
            }
            if number + 1 == count {
                self.audited = path.to_path_buf();
            }
        }
    }

    /// Takes one step with a large open file. Returns false if there is none.
    fn continue_background(&mut self) -> bool {
        let Some((path, mut upload)) = self.background.take() else {
            let Some(path) = self.large.pop_if(|_| self.refusal.is_none()) else {
                return false;
            };
            let opened = self
                .replica
                .find(&path)
                .ok()
                .flatten()
                // Only a round handles hard links and imports.
                .filter(|(place, found)| found.nlink() == 1 && !is_sqlite(place, found))
                .and_then(|(place, found)| place.read(&found).ok()?);
            match (self.replica.index.get(&path), opened) {
                // A file that has replaced the known one belongs into one round with that one's new name.
                (Some(known), Some((source, found))) if found.ino() == known.inode => {
                    let base = Base::new(self.replica, known.entry.content, &found);
                    self.background = Some((path, Upload::new(source, &found, Some(base), &self.writer)));
                }
                _ => mark(&mut self.replica.watcher.changed, path, Look::Content),
            }
            return true;
        };
        match upload.step(&mut self.writer) {
            Ok(true) => self.background = Some((path, upload)),
            Ok(false) => {
                self.store(Paths::new(), Some((&path, upload.result())), None);
                self.resting.insert(path, Instant::now() + upload.time_comparing * REST);
            }
            Err(Fault::Local(error)) => drop(self.unreadable.insert(path, error.to_string())),
            Err(Fault::Cluster(error)) => {
                mark(&mut self.replica.watcher.changed, path.clone(), Look::Content);
                self.refuse(path, &error, Duration::ZERO);
            }
        }
        true
    }
}
