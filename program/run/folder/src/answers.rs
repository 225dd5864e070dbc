//! Turns the messages of the preloaded library into requests, and their results into replies.

use std::fs::{self, File};
use std::os::unix::fs::lchown;
use std::sync::Arc;

use crate::client::Client;
use crate::folder::Folder;
use crate::guard::Guard;
use crate::host::lock;
use crate::lent::RecordLocks;
use crate::machine::Request;
use crate::plain::{is_sqlite, keep};
use crate::protocol::{self, Content, Message, Purpose};
use crate::refusal::{Answer, Refusal};
use crate::replacements::Replacements;
use crate::requests::{self, Local, Reply, perform, perform_at};
use crate::rule::is_relative;
use crate::snapshots::Snapshots;
use crate::steps::Task;
use crate::{directories, listing};

pub(crate) struct Answers {
    pub(crate) folder: Arc<Folder>,
    pub(crate) guard: Arc<Guard>,
    /// The extension's settings besides the database's name: keys and values in turn.
    pub(crate) settings: Vec<String>,
    pub(crate) snapshots: Snapshots,
    pub(crate) replacements: Replacements,
    pub(crate) record_locks: RecordLocks,
}

impl Answers {
    /// Returns the last reply, and logs a refusal. `Message::Descriptor` has been sent already.
    pub(crate) fn answer(&self, request: &Message, client: &mut Client<'_>) -> Message {
        let folder = &*self.folder;
        let send = |file: File| Ok(client.send_descriptor(file).map(|()| Message::Descriptor)?);
        let (what, path, answer) = match request {
            Message::Open { path, creates } => ("opening", path.as_str(), self.open(path, *creates, client)),
            Message::Look(path, purpose) => ("opening", path.as_str(), self.look(path, *purpose, client)),
            Message::Remove(path) => ("deleting", path.as_str(), self.remove(path, client)),
            Message::Alias(path) => ("changing", path.as_str(), self.alias(path)),
            Message::Rename {
                from,
                to,
                replaces,
                content,
            } => {
                let paths = [from.as_deref(), to.as_deref()];
                (
                    "renaming",
                    paths[0].map_or("a file", |path| if path.is_empty() { "the folder" } else { path }),
                    self.rename(paths, *replaces, *content, client),
                )
            }
            Message::Written { path, inode } => ("writing", path.as_str(), self.written(path, *inode)),
            Message::Directory { path, exists } => (
                "replicating",
                path.as_str(),
                directories::announce(folder, path, *exists).map(|()| Message::Pass),
            ),
            Message::Fill { id, end } => ("reading", "a database", self.snapshots.fill(*id, *end).and_then(send)),
            Message::Lock(id) => {
                self.snapshots.unlock_closed();
                let holder = self
                    .replacements
                    .lock_holder(*id)
                    .map_or_else(|| self.snapshots.lock_holder(*id), Ok);
                ("locking", "a database", holder.and_then(send))
            }
            Message::RecordLock(id) => {
                let path = self.replacements.path(*id).map_or_else(|| self.snapshots.path(*id), Ok);
                let file = path.and_then(|path| self.record_locks.lend(&folder.rule.directory, &path));
                ("locking", "a database", file.and_then(send))
            }
            Message::Replace(id) => (
                "writing",
                "a database",
                self.replacements.closed(folder, *id).map(|()| Message::Done),
            ),
            Message::List => ("listing", "the folder", listing::send(&folder.catalog, client.0)),
            _ => ("answering", "a program", Err(protocol::unexpected().into())),
        };
        answer.unwrap_or_else(|Refusal { errno, error }| {
            let mut message = error.message;
            if !message.is_empty() {
                message = format!("{what} {path}: {message}");
                log::warn!("{message}");
            }
            Message::Refused { errno, message }
        })
    }

    /// Handles all that an ended program has left behind.
    pub(crate) fn finish(&self) {
        self.replacements.settle(&self.folder, None);
        self.guard.finish();
    }

    /// Returns the path if it is replicated, after a closed copy has replaced its database.
    fn covered<'a>(&self, path: &'a str) -> Option<&'a str> {
        self.replacements.settle(&self.folder, Some(path));
        self.folder.covers(path).then_some(path)
    }

    fn message(&self, reply: Reply) -> Message {
        match reply {
            Reply::Pass => Message::Pass,
            Reply::Done => Message::Done,
            Reply::Database(database) => {
                let own = [
                    "database".to_owned(),
                    database.name,
                    "fence".to_owned(),
                    crate::fence::with_current(database.fence),
                ];
                Message::Database([&own, &self.settings[..]].concat())
            }
        }
    }

    fn open(&self, path: &str, creates: bool, client: &Client<'_>) -> Answer<Message> {
        let (folder, file) = (&*self.folder, self.folder.rule.path(path));
        self.replacements.await_closing(folder, path)?;
        let mut task = Task {
            paths: [self.covered(path), None],
            ..Task::new(Request::Open { creates }, path)
        };
        let is_missing = !file.exists();
        if !folder.knows(path) {
            task.mode = if is_missing {
                client.private_mode()
            } else {
                crate::placeholder::mode(&file)
            };
        }
        let reply = perform(folder, &mut task, &mut Local(&file))?;
        if task.has_created
            && is_missing
            && task.mode.is_some()
            && let Some((user, group)) = client.owner()
        {
            let _ = lchown(&file, Some(user), Some(group));
        }
        Ok(self.message(reply))
    }

    fn look(&self, path: &str, purpose: Purpose, client: &Client<'_>) -> Answer<Message> {
        let folder = &*self.folder;
        if self.covered(path).is_none() && is_relative(path) {
            return Ok(Message::Pass);
        }
        folder.refresh();
        folder.retry(path);
        let request = match purpose {
            Purpose::Name | Purpose::Create | Purpose::LocalSqlite => None,
            Purpose::Size => (!folder.is_cut_off()).then_some(Request::Look),
            // Without a leader, nobody knows whether another host has changed the database of a source.
            Purpose::Read => Some(Request::Look),
            Purpose::Write | Purpose::Overwrite | Purpose::Update => Some(Request::Write),
        };
        let reply = request
            .filter(|_| folder.knows(path))
            .map(|request| perform_at(folder, request, path));
        let Some(Reply::Database(database)) = reply.transpose()? else {
            self.guard.expect(path, purpose);
            return Ok(Message::Pass);
        };
        let send = |file| client.send_descriptor(file);
        match purpose {
            Purpose::Size => return self.snapshots.size(folder, path, &database.name),
            Purpose::Read | Purpose::Update => self.snapshots.serve(folder, path, &database.name, &send)?,
            _ => self.replacements.serve(folder, path, &database.name, &send)?,
        }
        Ok(Message::Descriptor)
    }

    /// Returns whether a request can do without the catalog. The library has had the folder refreshed before it.
    fn is_ordinary(&self, path: &str) -> bool {
        !self.folder.knows(path) && self.folder.is_cut_off()
    }

    fn remove(&self, path: &str, client: &mut Client<'_>) -> Answer<Message> {
        let paths = [self.covered(path).filter(|path| !self.is_ordinary(path)), None];
        Ok(self.message(perform(
            &self.folder,
            &mut Task {
                paths,
                ..Task::new(Request::Remove, path)
            },
            client,
        )?))
    }

    /// Refuses a second name for a database, an exchange of names, and a truncation.
    fn alias(&self, path: &str) -> Answer<Message> {
        let catalog = &self.folder.catalog;
        if catalog.find(path)?.is_none() && catalog.below(path)?.is_empty() {
            return Ok(Message::Pass);
        }
        let path = self.folder.display(path);
        Err(Refusal::new(
            libc::EPERM,
            format!("{path} is replicated, so it cannot get a hard link, be truncated or be exchanged"),
        ))
    }

    fn rename(
        &self,
        paths: [Option<&str>; 2],
        replaces: bool,
        content: Content,
        client: &mut Client<'_>,
    ) -> Answer<Message> {
        let folder = &*self.folder;
        if paths[0].is_some_and(|from| !is_relative(from) || folder.rule.directory.starts_with(folder.rule.path(from)))
        {
            return Err(Refusal::new(
                libc::EBUSY,
                "the replicated folder and the data directory cannot move while in use",
            ));
        }
        if content == Content::Directory {
            self.replacements.settle(folder, None);
            return Ok(self.message(directories::rename(folder, paths, replaces, client)?));
        }
        let paths = paths.map(|path| self.covered(path?));
        if content == Content::Other && paths.iter().flatten().all(|path| self.is_ordinary(path)) {
            return Ok(Message::Pass);
        }
        let mut task = Task {
            paths,
            ..Task::new(Request::Rename { replaces, content }, "")
        };
        Ok(self.message(perform(folder, &mut task, client)?))
    }

    fn written(&self, path: &str, inode: u64) -> Answer<Message> {
        let folder = &*self.folder;
        let file = folder.rule.path(path);
        if let Some(database) = protocol::journal_database(path).and_then(|it| self.covered(it))
            && protocol::is_hot_journal(&file)
        {
            // Before another host opens the database without the journal's changes.
            self.guard.catch_up();
            requests::import(folder, database)?;
            if folder.knows(database) && matches!(perform_at(folder, Request::Look, database)?, Reply::Database(_)) {
                // SQLite would apply it to the next file at that path.
                if file.exists() {
                    keep(&file)?;
                    fs::remove_file(&file)?;
                }
                return Err(Refusal::new(libc::EPERM, protocol::JOURNAL_REFUSAL));
            }
        }
        if folder.covers(path) && (folder.knows(path) || is_sqlite(&file)) {
            self.guard.catch_up();
            // The other hosts do not see the file, and may give its path to another database. The guard tries again.
            requests::import(folder, path)?;
        }
        match lock(&folder.displaced).remove(path) == Some(inode) {
            true => Err(Refusal::new(
                libc::EIO,
                "another host has used that path meanwhile, so the file was not imported",
            )),
            false => Ok(Message::Pass),
        }
    }
}
