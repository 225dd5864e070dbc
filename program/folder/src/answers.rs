//! Turns the messages of the preloaded library into requests, and their results into replies.

use std::fs::{self, File};
use std::sync::{Arc, Mutex, OnceLock};

use crate::client::Client;
use crate::folder::Folder;
use crate::guard::Guard;
use crate::host::lock;
use crate::lent::RecordLocks;
use crate::machine::Request;
use crate::ordinary::{Barrier, around_rename};
use crate::outside::Outside;
use crate::plain::{self, is_sqlite, keep};
use crate::protocol::{self, Content, Message, Purpose};
use crate::pruned::Pruned;
use crate::refusal::{Answer, Refusal};
use crate::replacements::Replacements;
use crate::requests::{self, Caller, Local, Reply, perform, perform_at};
use crate::rule::is_relative;
use crate::snapshots::Snapshots;
use crate::steps::Task;
use crate::{directories, listing};

pub(crate) struct Answers {
    pub(crate) folder: Arc<Folder>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) outside: Arc<Outside>,
    /// The extension's settings besides the database's name: keys and values in turn.
    pub(crate) settings: Vec<String>,
    pub(crate) snapshots: Snapshots,
    pub(crate) replacements: Replacements,
    pub(crate) record_locks: RecordLocks,
    pub(crate) barrier: OnceLock<Arc<dyn Barrier>>,
    /// The stamp of each SQLite file when it was last closed.
    pub(crate) closed: Mutex<Pruned<String>>,
}

impl Answers {
    /// Returns the last reply, and logs a refusal. `Message::Descriptor` has been sent already.
    pub(crate) fn answer(&self, request: &Message, client: &mut Client<'_>) -> Message {
        let folder = &*self.folder;
        let send = |file: File| Ok(client.send_descriptor(file).map(|()| Message::Descriptor)?);
        let (what, path, answer) = match request {
            Message::Open { path, creates } => (
                "opening",
                path.as_str(),
                self.open(path, *creates, Some(client)).map(|it| self.message(it)),
            ),
            Message::Look(path, purpose) => ("opening", path.as_str(), self.look(path, *purpose, client)),
            Message::Remove(path) => (
                "deleting",
                path.as_str(),
                self.remove(path, client).map(|it| self.message(it)),
            ),
            Message::Alias(path) => ("changing", path.as_str(), self.alias(path).map(|()| Message::Pass)),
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
                    self.rename(paths, *replaces, *content, client)
                        .map(|it| self.message(it)),
                )
            }
            Message::Written { path, inode } => (
                "writing",
                path.as_str(),
                self.written(path, *inode).map(|()| Message::Pass),
            ),
            Message::Access(path) => ("changing", path.as_str(), self.access(path).map(|()| Message::Pass)),
            Message::Verify(name) => ("reading", name.as_str(), self.verify(name).map(|()| Message::Pass)),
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
        answer.unwrap_or_else(|refusal| Message::Refused {
            errno: refusal.errno,
            message: refusal.log(what, path),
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

    pub(crate) fn open(&self, path: &str, creates: bool, client: Option<&Client<'_>>) -> Answer<Reply> {
        let (folder, file) = (&*self.folder, self.folder.rule.path(path));
        self.replacements.await_closing(folder, path)?;
        let mut task = Task {
            paths: [self.covered(path), None],
            ..Task::new(Request::Open { creates }, path)
        };
        if !folder.knows(path) {
            task.mode = crate::placeholder::mode(&file).or_else(|| client?.private_mode());
            task.owner = task.mode.and(client).and_then(Client::owner);
        }
        let reply = perform(folder, &mut task, &mut Local(&file))?;
        if matches!(reply, Reply::Database(_)) {
            self.outside.note_use_of_folder();
        }
        Ok(reply)
    }

    /// Returns the database that a program gets in place of the file.
    pub(crate) fn find(&self, path: &str, purpose: Purpose) -> Answer<Option<String>> {
        let folder = &*self.folder;
        if self.covered(path).is_none() && is_relative(path) {
            return Ok(None);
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
            return Ok(None);
        };
        Ok(Some(database.name))
    }

    fn look(&self, path: &str, purpose: Purpose, client: &Client<'_>) -> Answer<Message> {
        let (folder, Some(name)) = (&*self.folder, self.find(path, purpose)?) else {
            return Ok(Message::Pass);
        };
        let send = |file| client.send_descriptor(file);
        match purpose {
            Purpose::Size => return self.snapshots.size(folder, path, &name),
            Purpose::Read | Purpose::Update => self.snapshots.serve(folder, path, &name, &send)?,
            _ => self.replacements.serve(folder, path, &name, &send)?,
        }
        Ok(Message::Descriptor)
    }

    /// Returns whether a request can do without the catalog. The library has had the folder refreshed before it.
    fn is_ordinary(&self, path: &str) -> bool {
        !self.folder.knows(path) && self.folder.is_cut_off()
    }

    pub(crate) fn remove(&self, path: &str, caller: &mut dyn Caller) -> Answer<Reply> {
        let paths = [self.covered(path).filter(|path| !self.is_ordinary(path)), None];
        perform(
            &self.folder,
            &mut Task {
                paths,
                ..Task::new(Request::Remove, path)
            },
            caller,
        )
    }

    /// Replicates a new mode or owner. Without a leader, the guard does that later.
    pub(crate) fn access(&self, path: &str) -> Answer<()> {
        if !self.folder.is_cut_off() {
            self.folder.publish_access(path)?;
        }
        Ok(())
    }

    /// Fails if a copy has overwritten the database. With a plain file, its connections would not see the former rows any more.
    pub(crate) fn verify(&self, name: &str) -> Answer<()> {
        match self.folder.catalog.is_overwritten(name)? {
            true => Err(Refusal::new(
                libc::ESTALE,
                "a copy has replaced this connection's database. What to do: open it again",
            )),
            false => Ok(()),
        }
    }

    /// Refuses a second name for a database, an exchange of names, and a truncation.
    pub(crate) fn alias(&self, path: &str) -> Answer<()> {
        let catalog = &self.folder.catalog;
        if catalog.find(path)?.is_none() && catalog.below(path)?.is_empty() {
            return Ok(());
        }
        let path = self.folder.display(path);
        Err(Refusal::new(
            libc::EPERM,
            format!("{path} is replicated, so it cannot get a hard link, be truncated or be exchanged"),
        ))
    }

    pub(crate) fn rename(
        &self,
        paths: [Option<&str>; 2],
        replaces: bool,
        content: Content,
        caller: &mut dyn Caller,
    ) -> Answer<Reply> {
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
            return around_rename(self.barrier.get(), folder, paths, || {
                directories::rename(folder, paths, replaces, caller)
            });
        }
        let paths = paths.map(|path| self.covered(path?));
        if content == Content::Other && paths.iter().flatten().all(|path| self.is_ordinary(path)) {
            return Ok(Reply::Pass);
        }
        let mut task = Task {
            paths,
            ..Task::new(Request::Rename { replaces, content }, "")
        };
        perform(folder, &mut task, caller)
    }

    /// Returns whether a file is closed once more, and has gaps. It is then restored in pieces, and the guard imports it when it rests.
    fn comes_in_pieces(&self, path: &str) -> bool {
        let rule = &self.folder.rule;
        let stamp = plain::stamp(&rule.path(path));
        let earlier = lock(&self.closed).insert(path, stamp.clone(), |other| rule.path(other).exists());
        earlier.is_some_and(|it| protocol::is_same_file(&it, &stamp)) && plain::has_gaps(&rule.path(path))
    }

    pub(crate) fn written(&self, path: &str, inode: u64) -> Answer<()> {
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
        if folder.covers(path) && (folder.knows(path) || is_sqlite(&file)) && !self.comes_in_pieces(path) {
            self.guard.catch_up();
            // The other hosts do not see the file, and may give its path to another database. The guard tries again.
            requests::import(folder, path)?;
        }
        match lock(&folder.displaced).remove(path) == Some(inode) {
            true => Err(Refusal::new(
                libc::EIO,
                "another host has used that path meanwhile, so the file was not imported",
            )),
            false => Ok(()),
        }
    }
}
