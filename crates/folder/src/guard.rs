//! Watches the folder for data that stays local.
//!
//! A SQLite file with a journal, a WAL or a changing header is being written by a program that bypasses the library, and all
//! programs are stopped. Any other SQLite file was copied there, and is imported when nobody has it open.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, ReadFlags, WatchFlags};

use crate::error::{Error, Result};
use crate::folder::Folder;
use crate::host::lock;
use crate::placeholder::sqlite_header;
use crate::readers::{each_event, new_inotify};
use crate::rule::join;
use crate::rule::with_suffix;
use crate::upkeep::{Job, adopt};
use crate::users::refuse_others;

/// What to do about a program that `run` cannot cover.
pub const ADVICE: &str = "use a build of the program that links the system's libsqlite3 dynamically (Go with mattn/go-sqlite3: \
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
}

#[derive(Default)]
struct State {
    /// The directory of each watch.
    directories: BTreeMap<i32, String>,
    /// When the whole folder is examined again.
    rescan: Option<Instant>,
    has_warned_of_limit: bool,
    plain: BTreeMap<String, Seen>,
    warned: BTreeMap<String, Instant>,
}

/// A plain SQLite file.
struct Seen {
    inode: u64,
    /// SQLite raises this with each commit, and a copy writes it once.
    change_counter: [u8; 4],
    /// When it is imported. None after that has been tried.
    due: Option<Instant>,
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
        });
        guard.look(&mut lock(&guard.state));
        let watcher = Arc::clone(&guard);
        let thread = thread::Builder::new()
            .name("run-guard".to_owned())
            .spawn(move || watcher.watch());
        thread.map_err(|error| Error::new(format!("starting a thread: {error}")))?;
        Ok(guard)
    }

    /// Lets warnings be repeated, for a program that has not seen them.
    pub(crate) fn warn_again(&self) {
        lock(&self.state).warned.clear();
    }

    /// Handles all that has happened so far, and imports copied files at once. Call it when a program has ended.
    pub(crate) fn finish(&self) {
        let copied = {
            let mut state = lock(&self.state);
            state.rescan = state.rescan.map(|_| Instant::now());
            self.look(&mut state);
            self.take_due(&mut state, Instant::now() + QUIET)
        };
        for path in copied {
            adopt(&self.folder, &path);
        }
    }

    fn watch(&self) {
        while !self.folder.host.is_stopping() {
            let mut sources = [&self.inotify, &self.folder.readers.inotify].map(|it| PollFd::new(it, PollFlags::IN));
            let _ = poll(&mut sources, Timespec::try_from(RESCAN).ok().as_ref());
            let mut state = lock(&self.state);
            self.look(&mut state);
            for path in self.take_due(&mut state, Instant::now()) {
                let _ = self.jobs.send(Job::Import(path));
            }
            drop(state);
            thread::sleep(PAUSE);
        }
    }

    fn look(&self, state: &mut State) {
        let (mut files, mut directories, mut journaled) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
        each_event(&self.inotify, |watch, flags, name| {
            let directory = state.directories.get(&watch);
            let path = directory
                .zip(name.and_then(|it| it.to_str().ok()))
                .map(|(directory, name)| join(directory, name));
            // A moved directory keeps its watches, and a rescan gives them their new paths.
            let is_lost = flags.intersects(ReadFlags::QUEUE_OVERFLOW | ReadFlags::MOVE_SELF);
            if is_lost
                || (flags.contains(ReadFlags::IGNORED)
                    && state.directories.remove(&watch).is_some_and(|it| it.is_empty()))
            {
                state.rescan = Some(Instant::now());
            }
            match path {
                Some(path) if flags.contains(ReadFlags::ISDIR) => {
                    directories.extend(
                        flags
                            .intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO)
                            .then_some(path),
                    );
                }
                Some(path) => {
                    let database = SUFFIXES.iter().find_map(|suffix| path.strip_suffix(suffix));
                    journaled.extend(
                        database
                            .filter(|_| flags.intersects(ReadFlags::CREATE | ReadFlags::MODIFY))
                            .map(str::to_owned),
                    );
                    files.insert(path);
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
                    false => drop(files.insert(path.to_owned())),
                });
        }
        for path in files.union(&journaled).filter(|path| self.folder.covers(path)) {
            self.examine(state, path, journaled.contains(path));
        }
        self.warn_readers(state);
    }

    fn add_watch(&self, state: &mut State, directory: &str) {
        let events =
            WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MOVE_SELF;
        match inotify::add_watch(
            &self.inotify,
            self.folder.rule.path(directory),
            events | WatchFlags::DONT_FOLLOW,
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

    fn examine(&self, state: &mut State, relative: &str, had_journal: bool) {
        let (folder, path) = (&*self.folder, self.folder.rule.path(relative));
        let found = fs::symlink_metadata(&path).ok();
        let header = found.as_ref().and_then(|found| sqlite_header(&path, found));
        let (Some(found), Some(header)) = (&found, header) else {
            state.plain.remove(relative);
            // The first transaction of a new file has its journal before the file has a header.
            if had_journal && found.is_some_and(|it| it.is_file() && it.len() == 0) && folder.placed(relative).is_none()
            {
                self.stop(relative);
            } else if !folder.is_intact(relative) {
                let _ = self.jobs.send(Job::Check(relative.to_owned()));
            }
            return;
        };
        let seen = Seen {
            inode: found.ino(),
            change_counter: [header[24], header[25], header[26], header[27]],
            due: Some(Instant::now() + QUIET),
        };
        let before = state.plain.get(relative).filter(|before| before.inode == seen.inode);
        let has_committed = before.is_some_and(|before| before.change_counter != seen.change_counter);
        // A new directory gets its watch late, so the journal's event may be missing.
        if had_journal || has_committed || SUFFIXES.iter().any(|suffix| with_suffix(&path, suffix).exists()) {
            self.stop(relative);
        }
        let is_known = before.is_some()
            && found
                .modified()
                .ok()
                .and_then(|it| it.elapsed().ok())
                .is_some_and(|age| age > QUIET);
        if !is_known {
            state.plain.insert(relative.to_owned(), seen);
        }
    }

    fn stop(&self, relative: &str) {
        self.folder.alarms.stop(format!(
            "{} is a local SQLite file, and is NOT replicated: a process writes it without the library of `dqlitepy run`. The \
             program was killed, and the file is kept for the next start to import. What to do: {ADVICE}. --except keeps a file local",
            self.folder.display(relative)
        ));
    }

    /// Returns the copied files that are due at `time` and closed.
    fn take_due(&self, state: &mut State, time: Instant) -> Vec<String> {
        let mut closed = Vec::new();
        let is_stopped = self.folder.alarms.reason_to_stop().is_some();
        for (path, seen) in state
            .plain
            .iter_mut()
            .filter(|(_, it)| !is_stopped && it.due.is_some_and(|due| due <= time))
        {
            let file = self.folder.rule.path(path);
            let is_open = file.exists() && refuse_others(&file).is_err();
            seen.due = is_open.then(|| Instant::now() + QUIET);
            if !is_open {
                closed.push(path.clone());
            } else if state.warned.insert(path.clone(), Instant::now()).is_none() {
                self.folder.alarms.warn(format!(
                    "{} is a local SQLite file until nobody has it open",
                    file.display()
                ));
            }
        }
        closed
    }

    fn warn_readers(&self, state: &mut State) {
        for path in self.folder.readers.take() {
            state.warned.retain(|_, time| time.elapsed() < REPEAT);
            if !state.warned.contains_key(&path) {
                state.warned.insert(path.clone(), Instant::now());
                self.folder.alarms.warn(format!(
                    "a process has read {} as a file. It is a placeholder, so A COPY OF IT HOLDS NO DATA, and a SQLite that `run` \
                     does not reach says \"file is not a database\". What to do: back up with --backup, or with SQLite's .backup \
                     or VACUUM INTO; start other programs with `dqlitepy run --attach {} --`; link them to libsqlite3 dynamically. \
                     A look at the header alone is harmless",
                    self.folder.display(&path),
                    self.folder.rule.directory.display()
                ));
            }
        }
    }
}
