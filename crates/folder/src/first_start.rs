//! Prepares the folder before the program starts: imports the plain SQLite files in it, and places all placeholders.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::{ErrorKind, Node};

use crate::agreement::{self, Verdict};
use crate::catalog::Catalog;
use crate::error::{Error, Result, file_failed};
use crate::folder::Folder;
use crate::host::{Event, Host, Options};
use crate::placeholder::{self, Found};
use crate::plain::{self, PlainFile};

const POLL: Duration = Duration::from_millis(100);
/// How long a wait lasts before it is logged, and how often that is repeated.
const FIRST_NOTICE: Duration = Duration::from_secs(2);
const REPEAT: Duration = Duration::from_secs(30);
/// How long a refused host stays, so that the others still have a majority to learn the reason from.
const LINGER: Duration = Duration::from_secs(20);

/// Logs what the start waits for, and ends the wait when a signal comes.
pub(crate) struct Waiting<'a> {
    host: &'a dyn Host,
    next_notice: Instant,
}

impl<'a> Waiting<'a> {
    pub(crate) fn new(host: &'a dyn Host) -> Self {
        let next_notice = Instant::now() + FIRST_NOTICE;
        Self { host, next_notice }
    }

    fn pause(&mut self, reason: &str) -> Result<()> {
        if Instant::now() >= self.next_notice {
            self.next_notice = Instant::now() + REPEAT;
            self.host.report(Event::Waiting(reason));
        }
        thread::sleep(POLL);
        if self.host.is_stopping() {
            Err(Error::interrupted())
        } else {
            Ok(())
        }
    }

    /// Repeats `step`, which must be idempotent, while it fails for lack of a leader.
    pub(crate) fn until_done<T>(&mut self, mut step: impl FnMut() -> Result<T>) -> Result<T> {
        use ErrorKind::{NoLeader, Retry, Sqlite, Timeout, TransactionLost, Unknown};
        const BUSY: i32 = 5;
        loop {
            match self.host.leader().and_then(|_| step()) {
                Err(error)
                    if matches!(
                        error.kind,
                        NoLeader | Timeout | Retry | Unknown | TransactionLost | Sqlite(BUSY)
                    ) =>
                {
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
        Catalog::open(Box::new(move |name| Ok(node.open(name)?)), creates)
    })
}

pub(crate) fn prepare(folder: &Folder, options: &Options) -> Result<()> {
    folder.host.report(Event::Examining);
    plain::remove_scratch(&folder.rule.directory);
    let (files, placeholders) = survey(folder)?;
    let (catalog, mut waiting) = (&folder.catalog, Waiting::new(&*folder.host));
    waiting.until_done(|| catalog.abandon_imports(&folder.address))?;
    if let Some(path) = waiting
        .until_done(|| catalog.live())?
        .keys()
        .find(|path| !folder.rule.covers(path))
    {
        return Err(Error::new(format!(
            "--except matches {path}, which is replicated, and the program would find an empty file. What to do: start without \
             that pattern, and move the database out of the folder with `dqlitepy run --attach DIR -- mv`"
        )));
    }
    agree(folder, options, &files, &mut waiting)?;

    // The operator's choice covers a host that comes after the import.
    let may_set_aside = |file: &PlainFile| -> Result<bool> {
        let import = catalog.import_of(&file.relative, &file.hash)?;
        let is_chosen = |host: &String| Some(host) == options.import_from.as_ref() && *host != folder.address;
        Ok(options.keep_cluster || import.is_some_and(|(host, is_settled)| is_settled || is_chosen(&host)))
    };
    for file in &files {
        if !waiting.until_done(|| Ok(catalog.find(&file.relative)?.is_none() || may_set_aside(file)?))? {
            return Err(Error::new(folder.conflict(&file.relative)));
        }
    }
    for file in &files {
        if !waiting.until_done(|| folder.change().import_plain(file))? {
            if !waiting.until_done(|| may_set_aside(file))? {
                return Err(Error::new(folder.conflict(&file.relative)));
            }
            folder.host.warn(&format!(
                "{} is NOT imported, because the cluster's database was chosen",
                file.path.display()
            ));
        }
        waiting.until_done(|| folder.change().set_aside(file))?;
    }
    for path in &placeholders {
        plain::remove_parts(&folder.rule.path(path), false)?;
    }
    let live = waiting.until_done(|| folder.change().sync(&placeholders))?;
    // The program would take a missing file for a new installation.
    match live.iter().find(|path| folder.placed(path).is_none()) {
        Some(path) => Err(Error::new(format!(
            "{} cannot be placed; the reason is above",
            folder.display(path)
        ))),
        None => Ok(()),
    }
}

/// Returns the plain SQLite files in the folder, and the paths of its placeholders.
fn survey(folder: &Folder) -> Result<(Vec<PlainFile>, BTreeSet<String>)> {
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
            !target.starts_with(&rule.root)
                && found.is_ok_and(|it| it.is_dir() || placeholder::sqlite_header(target, &it).is_some())
        };
        if is_link && fs::canonicalize(&path).is_ok_and(|target| leads_to_data(&target)) {
            faults.push(format!(
                "{} is a symbolic link that leads out of the folder",
                path.display()
            ));
        }
        match placeholder::examine(&path, &relative, &folder.catalog.id).map_err(file_failed(&path)) {
            Ok(Found::Sqlite) => files.push(PlainFile::examine(&relative, path)?),
            Ok(Found::Own) => drop(placeholders.insert(relative)),
            Ok(Found::Foreign) => {
                return Err(Error::new(format!(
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
        folder.host.warn(&format!(
            "{fault}. Databases there are NOT replicated; --except silences this"
        ));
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
                    waiting.until_done(|| folder.change().import_plain(file))?;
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
                return Err(Error::new(reason));
            }
        }
    }
}
