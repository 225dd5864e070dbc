//! Prepares the folder before the program starts: imports the plain SQLite files in it, and places all placeholders.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::Node;
use dqlitepy_base::failure::{Failure, Result, file_failed};

use crate::agreement::{self, Verdict};
use crate::catalog::{Catalog, Database};
use crate::folder::Folder;
use crate::host::{Event, Host, Options};
use crate::machine::{Entry, File, Request};
use crate::plain::{self, PlainFile};
use crate::{placeholder, requests, tail};

const POLL: Duration = Duration::from_millis(100);
/// How long a wait lasts before it is logged, and how often that is repeated.
const FIRST_NOTICE: Duration = Duration::from_secs(2);
const REPEAT: Duration = Duration::from_secs(30);
/// So long it is normal to have no leader after a start of all hosts, and is not logged.
const ELECTION: Duration = Duration::from_secs(8);
/// How long a refused host stays, so that the others still have a majority to learn the reason from.
const LINGER: Duration = Duration::from_secs(20);

/// Logs what the start waits for, and ends the wait when a signal comes.
pub struct Waiting<'a> {
    host: &'a dyn Host,
    next_notice: Instant,
}

impl<'a> Waiting<'a> {
    pub fn new(host: &'a dyn Host) -> Self {
        let next_notice = Instant::now() + FIRST_NOTICE;
        Self { host, next_notice }
    }

    pub fn pause(&mut self, reason: &str) -> Result<()> {
        if Instant::now() >= self.next_notice {
            self.next_notice = Instant::now() + REPEAT;
            self.host.report(Event::Waiting(reason));
        }
        thread::sleep(POLL);
        if self.host.is_stopping() {
            Err(Failure::interrupted())
        } else {
            Ok(())
        }
    }

    /// Repeats `step`, which must be idempotent, while it fails for lack of a leader.
    pub fn until_done<T>(&mut self, mut step: impl FnMut() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        loop {
            match self.host.leader().and_then(|_| step()) {
                Err(error) if error.is_transient() && began.elapsed() < ELECTION => {
                    self.next_notice = self.next_notice.max(Instant::now() + POLL);
                    self.pause("for an election")?;
                }
                Err(error) if error.is_transient() => {
                    self.pause(&format!("for a majority of the members: {error}"))?;
                }
                done => return done,
            }
        }
    }
}

/// Opens the catalog, and waits for a leader to do so.
pub(crate) fn open_catalog(host: &dyn Host, node: &Arc<Node>, creates: bool) -> Result<Catalog> {
    Waiting::new(host).until_done(|| {
        let node = Arc::clone(node);
        let catalog = Catalog::open(Box::new(move |name| Ok(node.open(name)?)), creates)?;
        catalog.extend().map(|()| catalog)
    })
}

pub(crate) fn prepare(folder: &Folder, options: &Options) -> Result<()> {
    folder.host.report(Event::Examining);
    plain::remove_scratch(&folder.rule.directory);
    placeholder::remove_drafts(&folder.rule.directory);
    let (catalog, mut waiting) = (&folder.catalog, Waiting::new(&*folder.host));
    waiting.until_done(|| catalog.abandon_imports(&folder.address))?;
    waiting.until_done(|| folder.change().resume())?;
    let (files, placeholders) = survey(folder)?;
    waiting.until_done(|| check_exceptions(folder))?;
    if !waiting.until_done(|| catalog.read(agreement::is_settled))? {
        let offers = files
            .iter()
            .filter(|path| !folder.files.matches(path.as_ref()) || tail::start(&folder.rule.path(path)).is_none())
            .map(|path| PlainFile::examine(path, &folder.rule.path(path)));
        agree(folder, options, &offers.collect::<Result<Vec<_>>>()?, &mut waiting)?;
    }
    for path in &files {
        waiting.until_done(|| check_conflict(folder, options, path))?;
    }
    for path in &files {
        waiting.until_done(|| requests::import(folder, path))?;
    }
    let live = waiting.until_done(|| catalog.live())?;
    for relative in &placeholders {
        let path = folder.rule.path(relative);
        // A repair reports what fails here.
        let _ = plain::remove_parts(&path, false);
        // The mount knows an inode by its last lookup, so it would take the database for the ordinary file at another name.
        let is_mounted = folder.rule.root != folder.rule.shown;
        // The survey was before the wait for the other hosts.
        let is_placeholder = || matches!(placeholder::examine(&path, relative, &catalog.id), Ok(File::Outdated));
        if is_mounted && path.metadata().is_ok_and(|it| it.nlink() > 1) && is_placeholder() {
            let _ = placeholder::draft(&folder.rule.root, relative, &catalog.id, None).map(|it| it.persist(&path));
        }
        let _ = live
            .get(relative)
            .map(|name| folder.change().remember(relative, name, &path));
    }
    waiting.until_done(|| folder.change().repair_all(placeholders.clone()))?;
    waiting.until_done(|| folder.change().compare_access())?;
    folder.is_starting.store(false, Ordering::Release);
    Ok(())
}

/// Refuses an exception for a database, unless that is unused and its file is still there.
fn check_exceptions(folder: &Folder) -> Result<()> {
    let Folder { catalog, rule, .. } = folder;
    for path in catalog.live()?.keys().filter(|path| rule.is_excepted(path)) {
        match catalog.entry(path)? {
            Some(Database {
                name,
                digest: Some(digest),
                ..
            }) if plain::is_sqlite(&rule.path(path)) && plain::digest(&catalog.session(&name)?)? == digest => {
                catalog.forget_source(&name)?;
                catalog.delete(path)?;
                folder.log_deletion(path);
            }
            Some(_) => {
                return Err(Failure::new(format!(
                    "--except matches {path}, which is replicated, and the program would find an empty file. What to do: start \
                     without that pattern, and move the database out of the folder with `dqlitepy run --attach DIR -- mv`"
                )));
            }
            None => {}
        }
    }
    Ok(())
}

/// Fails if the operator has to choose between a local SQLite file and the cluster's database for its path.
fn check_conflict(folder: &Folder, options: &Options, path: &str) -> Result<()> {
    let (place, _) = folder.change().observe(path, false)?;
    // A former instance may have left an upload whose name its successor has used again. The repair sets it aside.
    let is_settled = |entry: Entry| entry.follows_file || (folder.is_waiting() && !entry.is_used);
    if place.file != File::Sqlite || place.entry.is_none_or(is_settled) || options.keep_cluster {
        return Ok(());
    }
    // An upload that was incomplete when this host stopped has become a database elsewhere.
    if options
        .was_ordinary_file
        .is_some_and(|was| was(&folder.rule.directory, path))
    {
        return Ok(());
    }
    // The operator's choice covers a host that comes after the import.
    let is_chosen = |host: &String| Some(host) == options.import_from.as_ref() && *host != folder.address;
    match folder.catalog.import_of(path, &plain::hash(&folder.rule.path(path))?)? {
        Some((host, is_settled)) if is_settled || is_chosen(&host) => Ok(()),
        _ => Err(Failure::new(format!(
            "{} is a local SQLite file, and the cluster has another database for that path. Both are unchanged. What to do: to \
             use the cluster's, start once with --keep-cluster. To use the file, move it out of the folder, start again, and move \
             it back with `dqlitepy run --attach {} -- mv`",
            folder.display(path),
            folder.rule.directory.display()
        ))),
    }
}

/// Returns the plain SQLite files in the folder, and the paths of its placeholders.
fn survey(folder: &Folder) -> Result<(Vec<String>, BTreeSet<String>)> {
    let (rule, mut all) = (&folder.rule, Vec::new());
    placeholder::remove_drafts(&rule.root);
    let mut faults = rule.walk("", &mut |relative, found| {
        if found.is_dir() {
            placeholder::remove_drafts(&rule.path(relative));
        }
        all.push((relative.to_owned(), found.is_symlink()));
    });
    let (mut files, mut placeholders) = (Vec::new(), BTreeSet::new());
    for (relative, is_link) in all {
        let path = rule.path(&relative);
        let leads_to_data = |target: &std::path::PathBuf| {
            let found = fs::metadata(target);
            !target.starts_with(&rule.shown)
                && found.is_ok_and(|it| it.is_dir() || placeholder::sqlite_header(target, &it).is_some())
        };
        if is_link && fs::canonicalize(&path).is_ok_and(|target| leads_to_data(&target)) {
            faults.push(format!(
                "{} is a symbolic link that leads out of the folder",
                path.display()
            ));
        }
        match placeholder::examine(&path, &relative, &folder.catalog.id).map_err(file_failed(&path)) {
            Ok(File::Sqlite) => files.push(relative),
            Ok(File::Outdated) => drop(placeholders.insert(relative)),
            Ok(File::Foreign) => {
                return Err(Failure::new(format!(
                    "{} stands for a database of another cluster than the one in {}, so the program would find no data. What to \
                     do: correct --dir and --cluster; or remove this new data directory and use --restore-from; or delete the \
                     placeholder to begin without that database",
                    path.display(),
                    rule.directory.display()
                )));
            }
            Ok(_) => {}
            Err(error) => faults.push(error.message),
        }
    }
    for fault in faults {
        log::warn!("{fault}. Databases there are NOT replicated; --except silences this");
    }
    Ok((files, placeholders))
}

/// Returns when the first start of the cluster is complete, after importing the files that fall to this host.
fn agree(folder: &Folder, options: &Options, files: &[PlainFile], waiting: &mut Waiting<'_>) -> Result<()> {
    let (catalog, address) = (&folder.catalog, &folder.address);
    waiting.until_done(|| agreement::report(catalog, address, options.import_from.as_deref(), files))?;
    loop {
        match waiting.until_done(|| agreement::verdict(catalog, address, &options.listed))? {
            Verdict::Settled => return Ok(()),
            Verdict::Wait(hosts) => waiting.pause(&format!(
                "for `dqlitepy run` on {}, which may have files to import. --import-from ADDRESS waits only for that host",
                hosts.join(", ")
            ))?,
            Verdict::Import(importers) => {
                for file in files.iter().filter(|file| importers.get(&file.relative) == Some(address)) {
                    waiting.until_done(|| {
                        requests::perform_at(folder, Request::Import, &file.relative).map_err(|it| it.error)?;
                        let changed = format!("{} has changed meanwhile. What to do: stop the programs that use it", file.relative);
                        catalog.find(&file.relative)?.ok_or_else(|| Failure::new(changed))
                    })?;
                }
                if let Some((path, host)) = importers.iter().find(|(_, host)| *host != address) {
                    waiting.pause(&format!("for {host} to import {path}"))?;
                }
            }
            Verdict::Refuse(reason) => {
                let began = Instant::now();
                while began.elapsed() < LINGER
                    && !folder.host.is_stopping()
                    && folder.host.leader().is_ok()
                    && agreement::leave(catalog, address).is_ok_and(|all_know| !all_know)
                {
                    thread::sleep(POLL);
                }
                return Err(Failure::new(reason));
            }
        }
    }
}
