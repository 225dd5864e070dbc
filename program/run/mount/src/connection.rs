//! Connects a view to the kernel's caches, to its process, to the gate and to a clock.

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::SystemTime;

use dqlitepy_common::threads::SpawnDetached;
use dqlitepy_folder::Direct;
use dqlitepy_view::{Failure, LOCK_BYTES, Lock, Notice, Result, TICK};
use fuser::{INodeNo, Notifier};
use parking_lot::Mutex;

use crate::beneath::{Place, fail};
use crate::gate::{Gate, Stage};
use crate::measured::Measured;
use crate::processes::{self, process_of};
use crate::replica::{Cluster, Replica, Shared};
use crate::spool::Buffer;
use crate::warden::{Ward, Warden};

type View = dqlitepy_view::View<Replica, Buffer>;

/// The inodes of a view's `-wal` and `-shm` files are its own with these bits.
pub(crate) const WAL: u64 = 1 << 62;
pub(crate) const INDEX: u64 = 1 << 63;
/// Not EIO: after a read, SQLite reports that as a malformed database.
pub(crate) const FAILED: i32 = libc::ENOLINK;
/// After so many ticks, an exclusive connection looks for the commits of sessions.
const PROBE_TICKS: u64 = 20;

/// What all connections share.
pub(crate) struct Context {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) folder: Arc<Direct>,
    pub(crate) measured: Measured,
    pub(crate) gate: Gate,
    pub(crate) warden: Arc<Warden>,
    pub(crate) kernel: OnceLock<Notifier>,
}

impl Context {
    /// Logs a failure, and returns the error for the program.
    pub(crate) fn explain(&self, path: &str, failure: &Failure) -> io::Error {
        let (errno, text) = match failure {
            Failure::Busy | Failure::Outdated => (libc::EAGAIN, None),
            Failure::NoSnapshot => (FAILED, None),
            Failure::Full(text) => (libc::ENOSPC, Some(text)),
            Failure::Refused(text) => (libc::EPERM, Some(text)),
            Failure::Failed(text) | Failure::Fatal(text) => (FAILED, Some(text)),
        };
        if let Some(text) = text {
            self.folder.warn(format!("{path}: {text}"));
        }
        io::Error::from_raw_os_error(errno)
    }

    pub(crate) fn refuse<T>(&self, path: &str, text: &str) -> io::Result<T> {
        Err(self.explain(path, &Failure::Refused(text.to_owned())))
    }

    pub(crate) fn drop_attributes(&self, node: u64) -> io::Result<()> {
        self.kernel.wait().inval_inode(INodeNo(node), -1, 0)
    }

    pub(crate) fn drop_cache(&self, node: u64) -> io::Result<()> {
        self.kernel.wait().inval_inode(INodeNo(node), 0, 0)
    }
}

/// The maker of a request.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) thread: u32,
    /// Stands for the process in record locks.
    pub(crate) owner: u64,
}

/// The file that a connection has opened.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) node: u64,
    pub(crate) place: Place,
    pub(crate) path: String,
    pub(crate) is_writable: bool,
}

pub(crate) struct Connection {
    context: Arc<Context>,
    pub(crate) target: Target,
    pub(crate) database: Arc<Shared>,
    /// False for a program that reads the database as a file.
    pub(crate) is_sqlite: bool,
    pub(crate) modified: SystemTime,
    /// The view's pages and its size in bytes. `stat` must not wait for a commit.
    shown: Mutex<(u32, u64)>,
    /// The thread that has read the first header of a read-only connection, until its next lock.
    prober: Mutex<Option<u32>>,
    state: Mutex<State>,
}

struct State {
    view: View,
    /// The process that uses the connection, and its owner of locks. A forked child takes over between transactions.
    process: u32,
    owner: Option<u64>,
    wards: Vec<(u32, Ward)>,
    /// SQLite keeps its lock after `locking_mode=EXCLUSIVE` was refused, and must not block the gate meanwhile.
    is_refused: bool,
    has_clock: bool,
    /// The kernel repeats a failed read.
    logged: Option<Failure>,
}

impl Connection {
    /// Only SQLite's connections have `fences`.
    pub(crate) fn open(
        context: &Arc<Context>,
        target: Target,
        name: &str,
        fences: Option<&str>,
        thread: u32,
    ) -> io::Result<Arc<Self>> {
        let (cluster, explain) = (&context.cluster, |failure| context.explain(&target.path, &failure));
        let database = cluster.shared(name).map_err(explain)?;
        let open = |replica| View::open(replica, Buffer::new(&cluster.directory)).map_err(explain);
        let measured = context
            .measured
            .claim(&database, thread)
            .filter(|_| fences.is_none() && !target.is_writable);
        let mut view = open(Replica::open(cluster, &database, fences.map(|it| [&*target.path, it])).map_err(explain)?)?;
        if let Some((replica, _)) = measured.filter(|(_, pages)| *pages != view.pages()) {
            view = open(replica)?;
        }
        if target.is_writable {
            view.share_guesses(&database.guesses);
        }
        Ok(Arc::new(Self {
            context: Arc::clone(context),
            target,
            modified: database.seen().1,
            database,
            is_sqlite: fences.is_some(),
            shown: Mutex::new((view.pages(), view.size())),
            prober: Mutex::default(),
            state: Mutex::new(State {
                view,
                process: process_of(thread),
                owner: None,
                wards: Vec::new(),
                is_refused: false,
                has_clock: false,
                logged: None,
            }),
        }))
    }

    /// Returns whether no file is left at the path by which the database was opened.
    pub(crate) fn has_lost_name(&self) -> bool {
        let (folder, path) = (&self.context.folder, &self.target.path);
        !folder.knows(path) && folder.rule().root.join(path).symlink_metadata().is_err()
    }

    pub(crate) fn may_delete_index(&self, thread: u32) -> bool {
        let state = self.state.lock();
        state.view.may_delete_index() && state.process == process_of(thread)
    }

    pub(crate) fn shown(&self) -> (u32, u64) {
        *self.shown.lock()
    }

    /// Makes a call during which the kernel has a page locked, so that it cannot take notices.
    pub(crate) fn access<T>(&self, call: impl FnOnce(&mut View) -> Result<T>) -> io::Result<T> {
        let state = &mut *self.state.lock();
        match call(&mut state.view) {
            Err(failure @ Failure::Failed(_)) if state.logged.as_ref() == Some(&failure) => fail(FAILED),
            result => result.map_err(|failure| self.report(state, failure)),
        }
    }

    /// Reads the database's file.
    pub(crate) fn read(&self, at: u64, length: usize, thread: u32) -> io::Result<Vec<u8>> {
        let (bytes, is_probing) = self.access(|view| Ok((view.read(at, length)?, view.is_probing())))?;
        // Without a name each transaction probes, and from the second one on, SQLite's usual `fstat` follows a read.
        if is_probing && at == 0 && !self.has_lost_name() {
            *self.prober.lock() = Some(thread);
            self.context.drop_attributes(self.target.node)?;
        }
        Ok(bytes)
    }

    /// Follows a request for the file's attributes, which may reveal `locking_mode=EXCLUSIVE` (the view's `prelude.rs`).
    pub(crate) fn note_stat(self: &Arc<Self>, thread: u32) -> io::Result<()> {
        let is_prober = *self.prober.lock() == Some(thread);
        match is_prober {
            true => self.change(|state| state.view.keep_read_lock()),
            false => Ok(()),
        }
    }

    /// Makes a call, and brings the kernel up to date.
    fn change(self: &Arc<Self>, call: impl FnOnce(&mut State) -> Result<()>) -> io::Result<()> {
        let mut state = self.state.lock();
        state.logged = None;
        let result = call(&mut state).and(self.start_clock(&mut state));
        let result = result.map_err(|failure| self.report(&mut state, failure));
        *self.shown.lock() = (state.view.pages(), state.view.size());
        let notices = state.view.take_notices();
        // The kernel waits for pages that it is reading ahead, and those reads need the view.
        drop(state);
        let told = notices.iter().try_for_each(|notice| match notice {
            Notice::DropCache => self.context.drop_cache(self.target.node),
            Notice::Store { at, bytes } => {
                self.context
                    .kernel
                    .wait()
                    .store(INodeNo(self.target.node | INDEX), *at, bytes)
            }
        });
        let fatal = |error| Failure::Fatal(format!("the kernel's cache cannot be updated: {error}"));
        told.map_err(|error| self.report(&mut self.state.lock(), fatal(error)))
            .and(result)
    }

    fn report(&self, state: &mut State, mut failure: Failure) -> io::Error {
        if let Failure::Fatal(text) = &mut failure {
            processes::kill(state.process);
            *text += &format!(". Process {} was killed", state.process);
        }
        self.context.explain(&self.target.path, state.logged.insert(failure))
    }

    /// Makes the caller the connection's user.
    fn admit(&self, state: &mut State, caller: Caller) -> Result<()> {
        let process = process_of(caller.thread);
        if !state.wards.iter().any(|(known, _)| *known == process) {
            let ward = processes::may_kill(process)
                .then(|| self.context.warden.guard(process).ok())
                .flatten();
            let text = "this process could not be killed if the mount ended, and would then read outdated rows. What to do: start \
                it as the user of `dqlitepy run`, and in its PID namespace or one below that";
            state.wards.retain(|(known, _)| processes::may_kill(*known));
            state
                .wards
                .push((process, ward.ok_or_else(|| Failure::Refused(text.to_owned()))?));
        }
        (state.process, state.owner) = (process, Some(caller.owner));
        Ok(())
    }

    /// Returns whether a lock concerns the view. A forked child that closes an inherited connection must not disturb its parent.
    fn is_user(&self, state: &mut State, caller: Caller, lock: Lock, is_free: bool) -> Result<bool> {
        match lock {
            _ if state.owner == Some(caller.owner) => Ok(true),
            _ if state.owner.is_some() && process_of(caller.thread) == state.process => Ok(true),
            Lock::None => Ok(false),
            _ if is_free => self.admit(state, caller).map(|()| true),
            _ => Err(Failure::Busy),
        }
    }

    pub(crate) fn lock(self: &Arc<Self>, caller: Caller, start: u64, lock: Lock) -> io::Result<()> {
        if start != 0 && start != *LOCK_BYTES.end() {
            return Ok(());
        }
        *self.prober.lock() = None;
        let locked = self.change(|state| {
            if !self.is_user(state, caller, lock, !state.view.is_locked())? {
                return Ok(());
            }
            if lock == Lock::Shared && state.view.pages() > 0 && self.has_lost_name() {
                state.view.begin_without_wal();
            }
            let locked = state.view.lock(start, lock);
            state.is_refused =
                (locked.is_err() || (state.is_refused && lock == Lock::Shared)) && state.view.awaits_files();
            locked
        });
        locked.and(self.pass_gate(caller.thread))
    }

    pub(crate) fn lock_index(self: &Arc<Self>, caller: Caller, start: u64, lock: Lock) -> io::Result<()> {
        self.change(|state| match self.is_user(state, caller, lock, state.view.is_idle())? {
            true => state.view.lock_index(start, lock),
            false => Ok(()),
        })
    }

    /// Opens the file `WAL` or `INDEX`.
    pub(crate) fn open_side(self: &Arc<Self>, side: u64, thread: u32) -> io::Result<()> {
        if self.context.gate.find(process_of(thread), &self.target.place) != Some((true, self.target.node)) {
            return fail(libc::ENOENT);
        }
        let opened = self.change(|state| {
            let opened = if side == WAL {
                state.view.open_wal()
            } else {
                state.view.open_index()
            };
            state.is_refused = opened.is_err();
            opened
        });
        opened.and(self.pass_gate(thread))
    }

    pub(crate) fn write_wal(self: &Arc<Self>, at: u64, bytes: &[u8]) -> io::Result<()> {
        match self.target.is_writable {
            true => self.change(|state| state.view.write_wal(at, bytes)),
            false => fail(libc::EBADF),
        }
    }

    pub(crate) fn close_wal(self: &Arc<Self>, caller: Caller) -> io::Result<()> {
        if self.is_user(&mut self.state.lock(), caller, Lock::None, false) != Ok(true) {
            return Ok(());
        }
        self.change(|state| state.view.close_wal())
            .and(self.pass_gate(caller.thread))
    }

    /// Gives the cluster's write lock up. A connection that is busy for long waits for the cluster, and fails by itself.
    pub(crate) fn surrender(&self) {
        if let Some(mut state) = self.state.try_lock_for(10 * TICK) {
            let _ = state
                .view
                .surrender()
                .map_err(|failure| self.report(&mut state, failure));
        }
    }

    /// Returns whether SQLite has to find the `-wal` file empty.
    pub(crate) fn hides_wal(&self) -> bool {
        self.state.lock().view.hides_wal()
    }

    /// Ends the connection after its last descriptor was closed.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        let _ = state.view.lock(0, Lock::None);
        state.wards.clear();
        self.context.gate.leave(self.target.node);
    }

    /// Enters or leaves the gate, as the view needs it.
    fn pass_gate(&self, thread: u32) -> io::Result<()> {
        let (gate, Target { node, place, path, .. }) = (&self.context.gate, &self.target);
        let mut state = self.state.lock();
        let process = state.process;
        match (state.view.awaits_files() && !state.is_refused, state.view.has_wal()) {
            (true, _) => {
                drop(state);
                if !gate.enter(*node, process, place, thread) {
                    let text = "another connection of the process has locked the database, and does not open its WAL";
                    return Err(self.context.explain(path, &Failure::Failed(text.to_owned())));
                }
            }
            (false, false) if state.view.is_locked() => gate.approach(*node, process, place, Stage::Outside),
            (false, false) => {
                // Without a lock, SQLite trusts no cache.
                state.wards.clear();
                state.owner = None;
                gate.leave(*node);
            }
            (false, true) => gate.leave(*node),
        }
        Ok(())
    }

    fn start_clock(self: &Arc<Self>, state: &mut State) -> Result<()> {
        if !state.has_clock && (state.view.needs_ticks() || state.view.is_exclusive()) {
            let connection = Arc::downgrade(self);
            let thread = thread::Builder::new()
                .name("mount-clock".to_owned())
                .spawn_detached(move || tick(&connection));
            thread.map_err(|error| Failure::Fatal(format!("starting a thread: {error}")))?;
            state.has_clock = true;
        }
        Ok(())
    }
}

fn tick(connection: &Weak<Connection>) {
    let mut seen = None;
    for count in 1..u64::MAX {
        thread::sleep(TICK);
        let Some(connection) = connection.upgrade() else {
            return;
        };
        let state = &mut *connection.state.lock();
        state.view.tick();
        if state.view.is_exclusive() && count.is_multiple_of(PROBE_TICKS) {
            connection.database.probe();
            if seen.replace(connection.database.seen()) != seen {
                let _ = state
                    .view
                    .renew_exclusive()
                    .map_err(|failure| connection.report(state, failure));
            }
        }
        state.has_clock = state.view.needs_ticks() || state.view.is_exclusive();
        if !state.has_clock {
            return;
        }
    }
}
