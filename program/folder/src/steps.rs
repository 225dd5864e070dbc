//! Carries out the plans of the state machine.

use std::fs;
use std::os::unix::fs::MetadataExt;

use dqlitepy_base::failure::{Failure, file_failed};

use crate::catalog::{Access, Commit, Database, Occasion, Receipt, Uploaded};
use crate::fence;
use crate::folder::{Change, Folder};
use crate::host::lock;
use crate::machine::{self, Edit, File, Outcome, Place, Request, State, Step, Upload};
use crate::plain;
use crate::refusal::{Answer, Refusal};

/// How often a request is decided again. A few rounds are needed, and one more whenever another host comes first.
pub(crate) const ROUNDS: usize = 200;

/// A request, and how far it has come.
pub(crate) struct Task<'a> {
    pub(crate) request: Request,
    /// The request's path and a rename's target, if they are replicated.
    pub(crate) paths: [Option<&'a str>; 2],
    /// The permissions and the owner of a new database, unless its file or its directory decides them.
    pub(crate) mode: Option<u32>,
    pub(crate) owner: Option<[u32; 2]>,
    /// The result of the upload, until it is published.
    pub(crate) uploaded: Option<Result<Uploaded, Failure>>,
    /// The rename finishes a copy, so the target keeps its locks.
    pub(crate) is_copy: bool,
}

impl<'a> Task<'a> {
    pub(crate) fn new(request: Request, path: &'a str) -> Self {
        Self {
            request,
            paths: [Some(path), None],
            mode: None,
            uploaded: None,
            owner: None,
            is_copy: false,
        }
    }

    /// Returns the access of the database that this request brings to `path`.
    fn access(&self, folder: &Folder, path: &str) -> Answer<Access> {
        let inherited = folder.inherited_access(path)?;
        let file = self.paths[usize::from(self.is_copy)].and_then(|it| folder.local_access(it));
        let uploaded = self.uploaded.as_ref().and_then(|it| Some(it.as_ref().ok()?.mode));
        Ok(Access {
            mode: file
                .map(|it| it.mode)
                .or(uploaded)
                .or(self.mode)
                .unwrap_or(inherited.mode),
            owner: file.map(|it| it.owner).or(self.owner).unwrap_or(inherited.owner),
            ..inherited
        })
    }
}

pub(crate) struct Decided {
    /// `Again` means that another host came first.
    pub(crate) outcome: Outcome,
    pub(crate) state: State,
    /// The database at the request's path.
    pub(crate) database: Option<Database>,
}

impl Change<'_> {
    /// Observes, decides and acts until the machine has an outcome. `call` makes the program's own call.
    pub(crate) fn advance(&mut self, task: &mut Task<'_>, call: &mut dyn FnMut() -> Answer<()>) -> Answer<Decided> {
        let needs_file = matches!(task.request, Request::Open { .. } | Request::Import);
        for _ in 0..ROUNDS {
            let mut observe = |path: Option<&str>| path.map(|path| self.observe(path, needs_file)).transpose();
            let (place, database) = observe(task.paths[0])?.unzip();
            let target = observe(task.paths[1])?.map(|(place, _)| place);
            if let (true, Some(Ok(uploaded)), Some(path)) = (needs_file, &task.uploaded, task.paths[0])
                && uploaded.stamp != plain::stamp(&self.folder.rule.path(path))
            {
                task.uploaded = None;
            }
            let upload = match &task.uploaded {
                None => Upload::Wanted,
                Some(Ok(_)) => Upload::Ready,
                Some(Err(_)) => Upload::Rejected,
            };
            let state = State { place, target, upload };
            let plan = machine::decide(task.request, &state);
            let is_done = self.carry_out(&plan.steps, &state, task, call)?;
            if !is_done || plan.outcome != Outcome::Again {
                let outcome = if is_done { plan.outcome } else { Outcome::Again };
                return Ok(Decided {
                    outcome,
                    state,
                    database: database.flatten(),
                });
            }
        }
        Err(Refusal::restless())
    }

    /// Makes this host's file at the path agree with the catalog. Fails only if the cluster does, and warns of other trouble once.
    pub(crate) fn repair(&mut self, path: &str) -> Result<(), Failure> {
        let trouble = match self.advance(&mut Task::new(Request::Look, path), &mut || Ok(())) {
            Ok(Decided {
                state:
                    State {
                        place:
                            Some(Place {
                                entry: Some(_),
                                file: File::Directory | File::Obstacle,
                                ..
                            }),
                        ..
                    },
                ..
            }) => {
                format!("{} is another file", self.folder.display(path))
            }
            Ok(_) => {
                lock(&self.folder.troubled).remove(path);
                return Ok(());
            }
            Err(refusal) if refusal.error.is_transient() => return Err(refusal.error),
            Err(refusal) => refusal.error.message,
        };
        let is_new = lock(&self.folder.troubled).insert(path.to_owned());
        if is_new && self.folder.catalog.find(path)?.is_some() {
            lock(&self.folder.unplaced).insert(path.to_owned());
            self.folder.alarms.warn(format!(
                "the replicated database {path} cannot be shown on this host: {trouble}. What to do: remove the obstacle, or give \
                 the database another path with `dqlitepy folder undelete DIR PATH --as NEW`"
            ));
        }
        Ok(())
    }

    /// Returns false if another host came first. Nothing has changed then.
    fn carry_out(
        &mut self,
        steps: &[Step],
        state: &State,
        task: &mut Task<'_>,
        call: &mut dyn FnMut() -> Answer<()>,
    ) -> Answer<bool> {
        let folder = self.folder;
        let places: Vec<&Place> = state.place.iter().chain(&state.target).collect();
        let [Step::Commit(edits), rest @ ..] = steps else {
            return steps
                .iter()
                .try_for_each(|step| self.take(step, &places, call))
                .map(|()| true);
        };
        // A repair runs while the log is applied, and `Use` does not depend on a path.
        let seen = if matches!(edits[..], [Edit::Use(_)]) {
            i64::MAX
        } else {
            self.notes.directories_seen
        };
        let uploaded = task.uploaded.as_ref().and_then(|it| it.as_ref().ok());
        let is_arrival = |edit: &Edit| !matches!(edit, Edit::Delete(_) | Edit::Use(_));
        let arrival = places
            .last()
            .filter(|_| edits.iter().any(is_arrival))
            .map(|place| place.path.as_str());
        let commit = Commit {
            access: arrival.map(|path| task.access(folder, path)).transpose()?,
            is_copy: task.is_copy,
            edits,
            places: places.clone(),
            seen,
            uploaded,
            mode: task.mode,
        };
        // A former instance may have written the file that an import or a repair follows.
        let fence = match fence::current() {
            own if own.is_empty() && !matches!(edits[..], [Edit::Use(_)]) => lock(&folder.fence).clone(),
            own => own,
        };
        fence::scope(&fence, || self.share_directories(arrival.unwrap_or_default()))?;
        let Some(receipt) = fence::scope(&fence, || folder.catalog.commit(&commit, || true))? else {
            return Ok(false);
        };
        let taken = rest.iter().try_for_each(|step| self.take(step, &places, call));
        taken.map_err(|refusal| folder.revert(&receipt, refusal))?;
        if matches!(rest, [Step::Call]) && !task.is_copy {
            folder.flocks.rename(task.paths[0], task.paths[1]);
        }
        // Only now is the owner of a file from outside known. If this fails, the other hosts take that of the directory.
        if let (None, Some(uploaded), Some(found)) =
            (task.paths[0], uploaded, arrival.and_then(|it| folder.local_access(it)))
            && commit.access != Some(found)
        {
            let _ = folder
                .catalog
                .record_access(&[(uploaded.name.clone(), found, Occasion::Created)]);
        }
        arrival.inspect(|path| folder.note_access(path));
        // The WAL of a replaced source must not be applied to the new file. The deleted database has its content.
        if let (Some(target), [Step::Call]) = (&state.target, rest)
            && target.file == File::Source
            && target.is_installed()
        {
            plain::remove_parts(&folder.rule.path(&target.path), true)?;
        }
        for edit in edits {
            match edit {
                Edit::Publish { .. } => task.uploaded = None,
                _ => places
                    .iter()
                    .filter(|it| it.deletion().contains(edit))
                    .for_each(|it| folder.log_deletion(&it.path)),
            }
        }
        Ok(true)
    }

    fn take(&mut self, step: &Step, places: &[&Place], call: &mut dyn FnMut() -> Answer<()>) -> Answer<()> {
        let folder = self.folder;
        match step {
            Step::Commit(_) => return Err(Failure::new("a plan may commit only at its beginning").into()),
            Step::Call => {
                call()?;
                places.iter().for_each(|place| self.forget(&place.path));
            }
            Step::Place(path) => {
                let file = places
                    .iter()
                    .find(|place| place.path == *path)
                    .map_or(&File::Missing, |place| &place.file);
                match folder.catalog.entry(path)? {
                    Some(database) => self.place(path, &database, file)?,
                    // Another host has just deleted it.
                    None if *file != File::Missing => self.take(&Step::Unlink(path.clone()), places, call)?,
                    None => {}
                }
                if matches!(file, File::Source | File::FormerSource { .. } | File::Sqlite) {
                    plain::remove_parts(&folder.rule.path(path), true)?;
                }
            }
            Step::Unlink(path) => {
                self.forget(path);
                folder.flocks.rename(Some(path), None);
                let was_source = places
                    .iter()
                    .any(|it| it.path == *path && matches!(it.file, File::FormerSource { .. }));
                let path = folder.rule.path(path);
                fs::remove_file(&path).map_err(file_failed(&path))?;
                // SQLite would apply its WAL to the next file at this path.
                if was_source {
                    plain::remove_parts(&path, true)?;
                }
            }
            Step::Keep(path) => {
                let (original, path) = (plain::keep(&folder.rule.path(path))?, folder.display(path));
                log::info!(
                    "{path} is replicated, and the local file is kept as {}",
                    original.display()
                );
            }
            Step::SetAside(path) => {
                let original = plain::keep(&folder.rule.path(path))?;
                lock(&folder.displaced).insert(path.clone(), fs::metadata(folder.rule.path(path))?.ino());
                folder.alarms.warn(format!(
                    "{} is NOT imported, because the cluster has a database for that path. The local file is kept as {}",
                    folder.display(path),
                    original.display()
                ));
            }
            Step::Forget(name) => folder.catalog.forget_source(name)?,
        }
        Ok(())
    }
}

impl Folder {
    /// Reverts a commit after a later step has failed, and returns the error for the program.
    pub(crate) fn revert(&self, receipt: &Receipt, refusal: Refusal) -> Refusal {
        // The program may have made its call, or another host may be using the new database. The next repair finishes the work.
        if refusal.error.is_transient() || self.catalog.revert(receipt).unwrap_or(false) {
            return refusal;
        }
        Refusal::unreverted(refusal.errno)
    }

    pub(crate) fn log_deletion(&self, path: &str) {
        let directory = self.rule.directory.display();
        log::info!(
            "the database {path} was deleted; `dqlitepy folder undelete {directory} {path}` brings it back, with `--as NEW` if the path is in use"
        );
    }
}
