//! Watches the folder for data that stays local.
//!
//! If a SQLite that bypasses the library commits to a file, all programs are stopped. Any other SQLite file was copied there, and is
//! imported when it has been closed.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, ReadFlags, WatchFlags};

use crate::folder::Folder;
use crate::host::lock;
use crate::journal::{LOCK_BYTE, word};
use crate::plain;
use crate::protocol::Purpose;
use crate::pruned::Pruned;
use crate::readers::{each_event, new_inotify};
use crate::requests::import;
use crate::rule::join;
use crate::upkeep::Job;
use crate::users::lock_start;
use crate::writers::{Activity, Sample, Writing};

/// What to do about a program that `run` cannot cover.
pub const ADVICE: &str = "add --mount, which reaches every program; or use a build of the program that links the system's \
    libsqlite3 dynamically (Go with mattn/go-sqlite3: \
    -tags libsqlite3), and let its processes keep LD_PRELOAD and DQLITEPY_RUN_*; or make it load the extension, and use markers \
    in place of `dqlitepy run`";

/// The pause between two looks at the events, which limits the cost of busy files.
const PAUSE: Duration = Duration::from_millis(10);
/// How long a copied file must be unchanged before it is imported. The program may be about to rename it.
const QUIET: Duration = Duration::from_secs(2);
/// How often the whole folder is examined while a part of it cannot be watched.
const RESCAN: Duration = Duration::from_secs(1);
/// How often the warning about one placeholder's readers is repeated.
const REPEAT: Duration = Duration::from_secs(3600);
const SUFFIXES: [&str; 2] = ["-journal", "-wal"];

pub(crate) struct Guard {
    folder: Arc<Folder>,
    jobs: Sender<Job>,
    inotify: OwnedFd,
    state: Mutex<State>,
    /// When each placeholder's readers were last warned of. `--attach` must not wait for a rescan, which holds `state`.
    warned: Mutex<BTreeMap<String, Instant>>,
}

#[derive(Default)]
struct State {
    /// The directory of each watch.
    directories: BTreeMap<i32, String>,
    /// When the whole folder is examined again.
    rescan: Option<Instant>,
    has_warned_of_limit: bool,
    writing: BTreeMap<String, Writing>,
    /// When each changed SQLite file is imported.
    due: BTreeMap<String, Instant>,
    /// The stamp with which each SQLite file was last seen.
    stamps: Pruned<String>,
}

impl Guard {
    pub(crate) fn start(folder: Arc<Folder>, jobs: Sender<Job>) -> Result<Arc<Self>> {
        let state = State {
            rescan: Some(Instant::now()),
            ..State::default()
        };
        let guard = Arc::new(Self {
            folder,
            jobs,
            inotify: new_inotify()?,
            state: Mutex::new(state),
            warned: Mutex::default(),
        });
        guard.look(&mut lock(&guard.state));
        // The start has handled these files.
        lock(&guard.state).due.retain(|path, _| !guard.folder.knows(path));
        let watcher = Arc::clone(&guard);
        let thread = thread::Builder::new()
            .name("run-guard".to_owned())
            .spawn(move || watcher.watch());
        thread.map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
        Ok(guard)
    }

    /// Lets warnings be repeated, for a program that has not seen them.
    pub(crate) fn warn_again(&self) {
        lock(&self.warned).clear();
    }

    /// Repeats what the former fence may have prevented: imports, and on a waiting host the repairs of changed sources.
    pub(crate) fn repeat_jobs(&self) {
        let mut paths = std::mem::take(&mut *lock(&self.folder.postponed));
        paths.extend(lock(&self.folder.troubled).iter().cloned());
        for path in paths {
            let _ = self.jobs.send(Job::Import(path));
        }
    }

    /// Handles the events up to now.
    pub(crate) fn catch_up(&self) {
        self.look(&mut lock(&self.state));
    }

    /// Notes who is about to open a file for writing.
    pub(crate) fn expect(&self, path: &str, purpose: Purpose) {
        let activity = match purpose {
            Purpose::LocalSqlite => Activity::SqliteOpens,
            Purpose::Write | Purpose::Overwrite | Purpose::Create => Activity::ProgramOpens,
            _ => return,
        };
        if self
            .folder
            .rule
            .path(path)
            .parent()
            .is_some_and(|parent| parent.is_dir())
        {
            let mut state = lock(&self.state);
            self.look(&mut state);
            state.writing.entry(path.to_owned()).or_default().record(activity);
        }
    }

    /// Handles all that has happened so far, and imports copied files at once. Call it when a program has ended.
    pub(crate) fn finish(&self) {
        let copied = {
            let mut state = lock(&self.state);
            state.rescan = state.rescan.map(|_| Instant::now());
            self.look(&mut state);
            state.take_due(Instant::now() + QUIET)
        };
        if copied.iter().try_for_each(|path| import(&self.folder, path)).is_err() {
            copied
                .into_iter()
                .for_each(|path| drop(self.jobs.send(Job::Import(path))));
        }
    }

    fn watch(&self) {
        while !self.folder.host.is_stopping() {
            let mut sources = [&self.inotify, &self.folder.readers.inotify].map(|it| PollFd::new(it, PollFlags::IN));
            let _ = poll(&mut sources, Timespec::try_from(RESCAN).ok().as_ref());
            let mut state = lock(&self.state);
            self.look(&mut state);
            for path in state.take_due(Instant::now()) {
                let _ = self.jobs.send(Job::Import(path));
            }
            drop(state);
            thread::sleep(PAUSE);
        }
    }

    fn look(&self, state: &mut State) {
        let (mut files, mut directories) = (BTreeSet::new(), Vec::new());
        each_event(&self.inotify, |watch, flags, name| {
            let directory = state.directories.get(&watch);
            let path = directory
                .zip(name.and_then(|it| it.to_str().ok()))
                .map(|(directory, name)| join(directory, name));
            let has_moved = flags.contains(ReadFlags::MOVE_SELF);
            let is_lost =
                flags.contains(ReadFlags::QUEUE_OVERFLOW) || (has_moved && directory.is_some_and(String::is_empty));
            // A moved directory keeps its watches, and the walk of its target gives them their new paths.
            if has_moved {
                let _ = self.jobs.send(Job::CheckAll);
            }
            if is_lost || has_moved {
                // The end of a copy may be among the lost events.
                state.writing.clear();
            }
            if is_lost
                || (flags.contains(ReadFlags::IGNORED)
                    && state.directories.remove(&watch).is_some_and(|it| it.is_empty()))
            {
                state.rescan = Some(Instant::now());
            }
            match path {
                Some(path) if flags.contains(ReadFlags::ATTRIB) => {
                    let has_changed = self.folder.unpublished(&path).is_some();
                    if has_changed {
                        let _ = self.jobs.send(Job::Access(path));
                    }
                }
                Some(path) if flags.contains(ReadFlags::ISDIR) => {
                    directories.extend(
                        flags
                            .intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO)
                            .then_some(path),
                    );
                }
                Some(path) => {
                    let activities = match flags.contains(ReadFlags::MODIFY) {
                        true => [Activity::Modified, Activity::JournalModified],
                        false => [Activity::Ended, Activity::JournalEnded],
                    };
                    let database = SUFFIXES.iter().find_map(|suffix| path.strip_suffix(suffix));
                    for (path, activity) in std::iter::once(path.as_str()).chain(database).zip(activities) {
                        if self.folder.covers(path) {
                            // The library has announced the opener before the creation.
                            if !flags.contains(ReadFlags::CREATE) {
                                state.writing.entry(path.to_owned()).or_default().record(activity);
                            }
                            state.stamps.remove(path);
                            files.insert(path.to_owned());
                        }
                    }
                }
                None => {}
            }
        });
        if state.rescan.take_if(|due| *due <= Instant::now()).is_some() {
            directories = vec![String::new()];
            let _ = self.jobs.send(Job::CheckAll);
        }
        for directory in directories
            .iter()
            .filter(|it| it.is_empty() || self.folder.rule.covers(it))
        {
            self.add_watch(state, directory);
            self.folder
                .rule
                .walk(directory, &mut |path, found| match found.is_dir() {
                    true => self.add_watch(state, path),
                    // A rescan would otherwise read every upload. A database has whole pages.
                    false if directory.is_empty() && !found.len().is_multiple_of(512) && !self.folder.knows(path) => {}
                    false => drop(files.insert(path.to_owned())),
                });
        }
        for path in &files {
            self.examine(state, path);
        }
        self.warn_readers();
    }

    fn add_watch(&self, state: &mut State, directory: &str) {
        let events =
            WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MOVE_SELF;
        match inotify::add_watch(
            &self.inotify,
            self.folder.rule.path(directory),
            events | WatchFlags::ATTRIB | WatchFlags::CLOSE_WRITE | WatchFlags::EXCL_UNLINK | WatchFlags::DONT_FOLLOW,
        ) {
            Ok(watch) => drop(state.directories.insert(watch, directory.to_owned())),
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::ACCESS) if !directory.is_empty() => {}
            Err(error) => {
                state.rescan.get_or_insert(Instant::now() + RESCAN);
                if error == rustix::io::Errno::NOSPC && !std::mem::replace(&mut state.has_warned_of_limit, true) {
                    self.folder.alarms.warn(
                        "the folder has too many directories to watch, so it is searched every second. What to do: raise \
                         fs.inotify.max_user_watches, or leave directories without databases out with --except"
                            .to_owned(),
                    );
                }
            }
        }
    }

    fn examine(&self, state: &mut State, relative: &str) {
        let (folder, path) = (&*self.folder, self.folder.rule.path(relative));
        let header = plain::header(&path);
        if let Some(mut writing) = state.writing.remove(relative) {
            let sample = header.map(|header| Sample {
                counter: word(&header, 24),
                is_locked: lock_start(&path).is_some_and(|start| start >= LOCK_BYTE),
                has_journal: plain::parts(&path).count() > 1,
            });
            if writing.has_committed(sample) {
                self.stop(relative);
            }
            state
                .writing
                .extend(writing.is_active().then(|| (relative.to_owned(), writing)));
        }
        if header.is_some() {
            let stamp = plain::stamp(&path);
            // The files of a moved directory leave without an event.
            let exists = |other: &str| folder.rule.path(other).exists();
            if state.stamps.insert(relative, stamp.clone(), exists) != Some(stamp) {
                state.due.insert(relative.to_owned(), Instant::now() + QUIET);
            }
        } else {
            state.due.remove(relative);
            if folder.knows(relative) && !folder.is_intact(relative) {
                let _ = self.jobs.send(Job::Check(relative.to_owned()));
            }
        }
    }

    fn stop(&self, relative: &str) {
        self.folder.alarms.stop(format!(
            "{} is a local SQLite file, and is NOT replicated: a process writes it without the library of `dqlitepy run`. The \
             program was killed, and the file is kept for the next start to import. What to do: {ADVICE}. --except keeps a file local",
            self.folder.display(relative)
        ));
    }

    fn warn_readers(&self) {
        let mut warned = lock(&self.warned);
        for path in self.folder.readers.take() {
            warned.retain(|_, time| time.elapsed() < REPEAT);
            if !warned.contains_key(&path) {
                warned.insert(path.clone(), Instant::now());
                self.folder.alarms.warn(format!(
                    "a process has read {} as a file without the library. It is a placeholder, so A COPY OF IT HOLDS NO DATA, and a SQLite that `run` \
                     does not reach says \"file is not a database\". What to do: back up with --backup, or with SQLite's .backup \
                     or VACUUM INTO; start other programs with `dqlitepy run --attach {} --`; or add --mount. \
                     A look at the header alone is harmless",
                    self.folder.display(&path),
                    self.folder.rule.directory.display()
                ));
            }
        }
    }
}

impl State {
    /// Returns the files that are due at `time`. One that is still open becomes due again when it is closed.
    fn take_due(&mut self, time: Instant) -> Vec<String> {
        let (due, later) = std::mem::take(&mut self.due)
            .into_iter()
            .partition(|(_, due)| *due <= time);
        self.due = later;
        due.into_keys().collect()
    }
}
