//! Changes a host between waiting and being active. One thread at a time owns the replica.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlitepy::{InterruptHandle, Node, params};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_folder::{Barrier, Databases, Event, Host, Patterns, Rule, Waiting, lock};

use crate::file::kinds::{accompanies_database, is_placeholder, is_sqlite};
use crate::file::node_files;
use crate::file::selection::{Selection, is_wanted};
use crate::file::tree::Directory;
use crate::first_start::{FirstStart, forget_choices};
use crate::follow::aside::Aside;
use crate::follow::mirror::{Copies, follow, rescue, update};
use crate::local::replica::Replica;
use crate::ordering::busy::{ORDERED, WATCHED};
use crate::ordering::gate::{Gate, INACTIVE};
use crate::ordering::recorder::Recorder;
use crate::ordering::turns::{Flow, Turns};
use crate::publish::active::Active;
use crate::publish::retention::TermWithoutBackups;
use crate::publish::tidy::Tidy;
use crate::publish::writer::Writer;
use crate::stored::store::{self, open_session};

/// How long a halted thread may wait for the cluster before its call is interrupted.
const GRACE: Duration = Duration::from_millis(200);
const STILL_WRITTEN: &str =
    "the files have changed meanwhile. What to do: stop the program on all hosts, and repeat this";

/// The replicated files of one host.
pub struct Files {
    pub recorder: Recorder,
    pub aside: Arc<Aside>,
    ask_leader: TermWithoutBackups,
    gate: Arc<Gate>,
    replica: Arc<Mutex<Replica>>,
    /// The progress of `rescue`, until it has succeeded once.
    pending_rescue: Mutex<Option<Copies>>,
    worker: Mutex<Option<(JoinHandle<()>, Vec<InterruptHandle>)>>,
}

impl Files {
    /// Takes part in the first start, brings the folder up to date, and keeps it so.
    pub fn start(
        host: &Arc<dyn Host>,
        node: &Arc<Node>,
        selection: Selection,
        databases: Databases,
        first_start: &FirstStart<'_>,
        ask_leader: TermWithoutBackups,
    ) -> Result<Self> {
        host.report(Event::Examining);
        let session = Waiting::new(&**host).until_done(|| Ok(open_session(node)?))?;
        let mut replica = Replica::new(Arc::clone(host), node, session, databases.rule(), selection)?;
        replica.databases = Some(databases);
        Self::join(replica, first_start, ask_leader)
    }

    fn join(mut replica: Replica, first_start: &FirstStart<'_>, ask_leader: TermWithoutBackups) -> Result<Self> {
        let host = Arc::clone(&replica.gate.host);
        let mut waiting = Waiting::new(&*host);
        adopt_options(&mut replica);
        waiting.until_done(|| forget_choices(&replica))?;
        while let Some(other) = waiting.until_done(|| first_start.advance(&mut replica))? {
            waiting.pause(&format!(
                "for {other} to start with --files and add its files; --import-from names a single host"
            ))?;
        }
        match waiting.until_done(|| update(&mut replica).map(drop)) {
            // The cluster needs the node, also if this host cannot run the program.
            Err(error) if error.cause == Cause::Internal => log::warn!("{error}"),
            done => done?,
        }
        let (gate, node) = (Arc::downgrade(&replica.gate), Arc::clone(&replica.node));
        spawn("run-files-news", move || listen(&node, &gate))?;
        let files = Self {
            recorder: Recorder {
                gate: Arc::clone(&replica.gate),
                files: replica.selection.files.clone(),
                except: replica.selection.except.clone(),
            },
            aside: Arc::new(Aside {
                beneath: replica.root_path.clone(),
                shown: replica.selection.root.clone(),
            }),
            ask_leader,
            gate: Arc::clone(&replica.gate),
            replica: Arc::new(Mutex::new(replica)),
            pending_rescue: Mutex::new(Some(Copies::new())),
            worker: Mutex::default(),
        };
        files.wait().map(|()| files)
    }

    pub fn barrier(&self) -> Arc<dyn Barrier> {
        self.gate.clone()
    }

    /// Completes the folder, and from then on stores its changes under this fence. After a failure, `wait` has to follow.
    pub fn activate(&self, fence: &str) -> Result<()> {
        self.halt();
        let writer = self.take_over(&mut lock(&self.replica), fence)?;
        self.gate.is_finishing.store(false, Ordering::SeqCst);
        self.gate.set_open(true);
        let tidy = Tidy::new(Arc::clone(&self.ask_leader));
        self.work(writer.interrupt_handles(), move |replica| {
            Active::new(replica, writer).run(tidy);
        })?;
        if self.gate.order.is_on() {
            // The program may take what it finds for durable. After a failure it starts anyway, since it may make room.
            let is_failing = self.gate.queue().is_err();
            lock(&self.gate.order.busy).set_failing(is_failing);
        }
        Ok(())
    }

    fn take_over(&self, replica: &mut Replica, fence: &str) -> Result<Writer> {
        replica.state()?;
        // Before the claim, so that the last active host stays that. A new folder has no suspended paths.
        if !replica.has_lost_root() {
            replica.require_volumes()?;
        }
        let (mut writer, before) = Writer::claim(&replica.node, &self.gate, fence)?;
        // This host stays the last active one, also if one of the next steps fails.
        if replica.index.writer == before.writer {
            replica.index.writer = writer.state.writer;
            replica.index.save();
        }
        complete_rename(replica, &mut writer)?;
        forget_node_files(replica, &mut writer)?;
        update(replica)?;
        let mut pending = lock(&self.pending_rescue);
        if let Some(copies) = &mut *pending {
            rescue(replica, writer.state.writer, copies)?;
        }
        *pending = None;
        let (role, cluster) = (if replica.is_ordered() { ORDERED } else { WATCHED }, replica.cluster());
        let begun = lock(&self.gate.order.busy).begin(role, cluster, replica.index.inodes());
        begun.map_err(|error| replica.failed(Path::new(""), &error))?;
        if replica.is_ordered() {
            self.gate.order.set_flow(Flow::Storing);
        }
        (replica.index.writer, replica.index.is_intact) = (writer.state.writer, true);
        replica.index.is_finished = false;
        replica.record_volumes();
        replica.index.set_patterns(&replica.selection.files.texts);
        replica.index.save();
        // Without this record, the host would set all edits aside after a power loss.
        let _ = replica.index.sync();
        Ok(writer)
    }

    /// Stops storing without waiting for the cluster. Fails if the ended program has left changes.
    pub fn abandon(&self) -> std::result::Result<(), String> {
        self.halt();
        let replica = &mut *lock(&self.replica);
        replica.drain();
        let mut paths = replica.watcher.changed.keys().chain(&replica.watcher.open);
        let is_file = |path: &Path| replica.index.get(path).is_some() || matches!(replica.find(path), Ok(Some(_)));
        match paths.find(|path| replica.index.is_intact && replica.covers(path) && is_file(path)) {
            Some(path) => Err(format!(
                "the lease has ended before the last change of {} was stored",
                replica.display(path)
            )),
            None => Ok(()),
        }
    }

    /// Stores all that the ended program has left. Does nothing unless the host is active.
    pub fn finish(&self) -> std::result::Result<(), String> {
        lock(&self.gate.order.busy).note_program_end();
        self.gate.is_finishing.store(true, Ordering::SeqCst);
        match self.gate.queue() {
            Err(problem) if problem == INACTIVE => Ok(()),
            done => done,
        }
    }

    /// Stores nothing more, and follows the active host.
    pub fn wait(&self) -> Result<()> {
        self.halt();
        self.gate.order.set_flow(Flow::Off);
        lock(&self.gate.order.edited).forget_files();
        lock(&self.gate.order.busy).end();
        let interrupt = lock(&self.replica).session.get_interrupt_handle();
        self.work(vec![interrupt], follow)
    }

    /// Returns true if the program has to start again, because its files were replaced. `Event::MustStop` announces it.
    pub fn is_superseded(&self) -> bool {
        self.gate.is_superseded.load(Ordering::SeqCst)
    }

    /// Returns which file this host cannot store or write, and why.
    pub fn problem(&self) -> Option<String> {
        self.gate.problem()
    }

    /// Returns how many files this host cannot copy safely.
    pub fn count_unsafe(&self) -> usize {
        self.gate.unsafe_files.load(Ordering::SeqCst)
    }

    fn work(&self, interrupts: Vec<InterruptHandle>, body: impl FnOnce(&mut Replica) + Send + 'static) -> Result<()> {
        /// No commit may wait for a thread that has panicked, or has never started.
        struct Closing(Arc<Gate>);
        impl Drop for Closing {
            fn drop(&mut self) {
                self.0.set_open(false);
                self.0.order.update(Turns::refuse);
            }
        }
        let (replica, closing) = (Arc::clone(&self.replica), Closing(Arc::clone(&self.gate)));
        let thread = spawn("run-files", move || {
            body(&mut lock(&replica));
            drop(closing);
        })?;
        *lock(&self.worker) = Some((thread, interrupts));
        Ok(())
    }

    fn halt(&self) {
        let began = Instant::now();
        self.gate.is_halted.store(true, Ordering::SeqCst);
        if let Some((thread, interrupts)) = lock(&self.worker).take() {
            while !thread.is_finished() {
                self.gate.wake();
                if began.elapsed() > GRACE {
                    interrupts.iter().for_each(InterruptHandle::interrupt);
                }
                thread::sleep(Duration::from_millis(2));
            }
        }
        self.gate.is_halted.store(false, Ordering::SeqCst);
        self.gate.is_superseded.store(false, Ordering::SeqCst);
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        self.halt();
        let Replica {
            root,
            selection,
            index,
            checkpoints,
            ..
        } = &mut *lock(&self.replica);
        if index.is_intact
            && index.is_finished
            && let Err(error) = checkpoints.conclude(root, index, &self.gate.order.busy)
        {
            log::warn!("{} was not flushed to its disk: {error}", selection.root.display());
        }
    }
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(body);
    thread.map_err(|error| Failure::new(format!("starting a thread: {error}")))
}

/// Lets the files of a directory follow its databases, if the last active host was lost in between.
fn complete_rename(replica: &mut Replica, writer: &mut Writer) -> Result<()> {
    let (Some(paths), Some(databases)) = (store::moving(&writer.session)?, &replica.databases) else {
        return Ok(());
    };
    let has_moved = !databases.are_below(&paths[0])? && databases.are_below(&paths[1])?;
    if has_moved {
        expect_rename(replica, &paths[0]);
    }
    writer.write(&|session| {
        if has_moved {
            store::rename(session, &paths)?;
        }
        store::set_moving(session, None)
    })
}

/// Completes an interrupted rename of a directory for an export, which has no lease. `databases` are the paths that the export
/// has written.
fn complete_exported_rename(replica: &mut Replica, databases: &[String]) -> Result<()> {
    let before = replica.state()?;
    let are_below = |directory: &str| databases.iter().any(|it| it.starts_with(&format!("{directory}/")));
    let Some(paths) = store::moving(&replica.session)?.filter(|[from, to]| !are_below(from) && are_below(to)) else {
        return Ok(());
    };
    expect_rename(replica, &paths[0]);
    replica.index.save();
    let writer = replica.session.run_transaction(|session| {
        // As after a takeover, the lost host must not continue with its own folder.
        let claim = "UPDATE state SET stamp = random(), writer = random() WHERE stamp = ?";
        if session.execute(claim, params![before.stamp])? == 0 {
            return Ok(None);
        }
        store::rename(session, &paths)?;
        store::set_moving(session, None)?;
        Ok(Some(store::state(session)?.writer))
    })?;
    let writer = writer.ok_or_else(|| Failure::new(STILL_WRITTEN))?;
    if replica.index.writer == before.writer {
        replica.index.writer = writer;
        replica.index.save();
    }
    Ok(())
}

/// If the folder still has the directory `from`, it has missed the rename. It then has to follow the stored files.
fn expect_rename(replica: &mut Replica, from: &str) {
    if replica.root.open(from.as_ref()).is_ok_and(|it| it.is_some()) {
        replica.index.is_intact = false;
    }
}

/// Takes the copies of data directories out of the stored files. The hosts keep theirs.
fn forget_node_files(replica: &mut Replica, writer: &mut Writer) -> Result<()> {
    let paths = node_files::stored(|parts| store::paths_containing(&writer.session, parts))?;
    if let Some(first) = paths.first() {
        writer.write(&|session| paths.iter().try_for_each(|path| store::forget(session, path)))?;
        paths.iter().for_each(|path| replica.index.set(path, None));
        log::warn!(
            "{} belongs to a copy of a data directory, and is no longer replicated. Readers of the cluster and of its backups \
             could get the keys in it. What to do: rotate the secret, and delete the copy on the hosts that do not need it",
            replica.display(first)
        );
    }
    Ok(())
}

/// Forgets the paths that are left out now, so that their files stay as they are.
fn adopt_options(replica: &mut Replica) {
    let Replica { index, selection, .. } = replica;
    index.except.clone_from(&selection.except.texts);
    if index.files.is_empty() {
        index.set_patterns(&selection.files.texts);
    }
    index.forget(|path| selection.excludes(path));
}

/// Tells the gate of each change of the database.
fn listen(node: &Node, gate: &Weak<Gate>) {
    let watch = || -> Result<()> {
        let session = open_session(node)?;
        let (mut version, mut is_new) = (session.database_version()?, true);
        while let Some(gate) = gate.upgrade() {
            gate.has_news.fetch_or(is_new, Ordering::SeqCst);
            gate.wake();
            thread::sleep(Duration::from_millis(100));
            let next = session.await_change(version)?;
            (version, is_new) = (next.unwrap_or(version), next.is_some());
        }
        Ok(())
    };
    while watch().is_err() {
        let Some(gate) = gate.upgrade() else { return };
        // While the watch fails, a change could go unnoticed. So the host checks the stored files itself, and reports a failure.
        gate.has_news.store(true, Ordering::SeqCst);
        drop(gate);
        thread::sleep(Duration::from_millis(500));
    }
}

/// Writes the stored files into the folder, durably. Other files stay where they are.
pub fn export(
    host: Arc<dyn Host>,
    node: &Arc<Node>,
    rule: &Rule,
    selection: Selection,
    databases: &[String],
) -> Result<()> {
    let session = open_session(node)?;
    if !store::is_in_use(&session)? {
        return Ok(());
    }
    let mut replica = Replica::new(host, node, session, rule, selection)?;
    replica.selection.except = Patterns::new("--except", &replica.selection.root, &replica.index.except)?;
    adopt_options(&mut replica);
    complete_exported_rename(&mut replica, databases)?;
    let state = update(&mut replica)?;
    if replica.state()?.position != state.position {
        return Err(Failure::new(STILL_WRITTEN));
    }
    rustix::fs::syncfs(&replica.root.0).map_err(|error| replica.failed(Path::new(""), &error.into()))
}

/// Returns up to `most` of the ordinary files that a selection would replicate, the outermost first.
pub fn local_files(selection: &Selection, databases: &Databases, most: usize) -> Vec<PathBuf> {
    let Ok(root) = File::open(&databases.rule().root).map(Directory) else {
        return Vec::new();
    };
    let is_ordinary = |path: &Path| {
        root.find(path).ok().flatten().is_some_and(|(place, found)| {
            found.is_file()
                && !is_placeholder(Some(databases), path, &place, &found)
                && !is_sqlite(&place, &found)
                && !accompanies_database(&root, Some(databases), path, &|_, _| false)
        })
    };
    let (mut directories, mut files) = (std::collections::VecDeque::from([PathBuf::new()]), Vec::new());
    while let Some(path) = directories.pop_front().filter(|_| files.len() < most) {
        let mut children = root.children(&path).unwrap_or_default();
        children.sort();
        for (path, is_directory) in children {
            if files.len() == most || selection.excludes(&path) {
                continue;
            } else if is_directory {
                directories.push_back(path);
            } else if is_wanted(&selection.files, &root, &path) && is_ordinary(&path) {
                files.push(path);
            }
        }
    }
    files
}

#[cfg(test)]
mod tests;
