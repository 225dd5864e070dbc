//! Reads and commits pages for the SQLite extension. [protocol 5.8]

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::Connector;
use crate::db::backup::older_member;
use crate::db::session::failure::{Failed, ended, not_run, refused, senseless};
use crate::db::session::local_reads::Reads;
use crate::db::session::{Attempt, Session};
use crate::db::sql::{Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::memory;
use crate::pages::{PAGE_SIZE, Page, Position};
use crate::wire::{Request, Response, Update};

/// The flag of COMMIT_PAGES that asks for the new version.
const WANTS_VERSION: u64 = 2;
/// Pages in one request: a megabyte.
const PAGES_OF_REQUEST: usize = 256;
/// The answer to FETCH of a node that has given up the version.
const FORGOTTEN: i32 = 4;

/// The node that has answered.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Leader,
    OwnCopy,
}

/// One step of a wait for the write lock.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wait {
    /// The time of the earlier steps, which decides the place in the leader's queue.
    pub(crate) so_far: Duration,
    pub(crate) more: Duration,
}

/// Takes a node's description of the newest state.
pub(crate) type Learn<'a> = &'a mut dyn FnMut(Source, &Update<'_>);

pub(crate) struct PagedSession {
    session: Session,
    /// The statements that the requests stand for. They decide what a session repeats, and track its transaction.
    read: Statement<'static>,
    begin: Statement<'static>,
    commit: Statement<'static>,
}

impl PagedSession {
    /// Connects at the first request.
    pub(crate) fn new(connector: Arc<Connector>, database: &str, reads: &Arc<Reads>) -> Result<Self> {
        let statement = |sql| {
            statements(sql)
                .next()
                .ok_or_else(|| Error::internal("a statement is missing"))
        };
        let mut session = Session::new(connector, database.to_owned(), Arc::default());
        session.set_reads(reads);
        Ok(Self {
            session,
            read: statement("SELECT 1")?,
            begin: statement("BEGIN IMMEDIATE")?,
            commit: statement("COMMIT")?,
        })
    }

    pub(crate) fn has_lock(&self) -> bool {
        self.session.is_inside()
    }

    /// Asks for a state that is as new as the read mode demands, and for its differences from `known`. `learn` is not called if
    /// the node runs in this process and `known` is as new as its answer would be.
    pub(crate) fn version(&mut self, known: Position, learn: Learn<'_>, deadline: Instant) -> Result<()> {
        let Position { lineage, index, term } = known;
        let (request, read) = (Request::Version { lineage, index, term }, &self.read);
        // An earlier user may have lost the write lock with the connection.
        self.session.take_back(deadline);
        self.session.run(read, deadline, |session| {
            let needs_lease = !session.is_on_copy();
            match session.conn()?.unchanged_version(needs_lease) {
                Some(applied) if applied <= index => Ok(()),
                _ => ask(session, &request, read, learn, deadline),
            }
        })
    }

    /// The same for the newest state, with the write lock. Fails with SQLITE_BUSY if another writer keeps it for too long.
    pub(crate) fn lock(&mut self, known: Position, wait: Wait, learn: Learn<'_>, deadline: Instant) -> Result<()> {
        let Position { lineage, index, term } = known;
        let [wait_ms, waited_ms] =
            [wait.more, wait.so_far].map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        let (request, begin) = (
            Request::Lock {
                lineage,
                index,
                term,
                wait_ms,
                waited_ms,
            },
            &self.begin,
        );
        let deadline = deadline + wait.more;
        self.session.take_back(deadline);
        self.session.run(begin, deadline, |session| {
            ask(session, &request, begin, learn, deadline)
        })
    }

    pub(crate) fn unlock(&mut self, deadline: Instant) {
        self.session.take_back(deadline);
    }

    /// Reads `count` pages from `first` on as they were at `position`. The write lock may be lost on the way.
    pub(crate) fn fetch(
        &mut self,
        position: Position,
        first: u32,
        count: u32,
        take: &mut dyn FnMut(&[Page]),
        deadline: Instant,
    ) -> Result<()> {
        let Position { lineage, index, term } = position;
        let request = Request::Fetch {
            lineage,
            index,
            term,
            first: first.into(),
            count: count.into(),
        };
        let read = &self.read;
        let mut attempt = |session: &mut Session| {
            check_leader(session)?;
            match session
                .conn()?
                .call(&request, deadline)
                .map_err(|broken| ended(read, broken))?
            {
                Response::Pages { numbers, bytes } if numbers.len() == count as usize => take(bytes.as_chunks().0),
                Response::Failure { code, message } => return Err(refused(read, code, message)),
                other => return Err(senseless(read, "FETCH", &other)),
            }
            Ok(())
        };
        if self.session.try_own_copy(read, deadline, &mut attempt) {
            return Ok(());
        }
        let mut fetched = self.session.attempts(read, deadline, &mut attempt);
        if fetched
            .as_ref()
            .is_err_and(|error| error.kind() == Kind::TransactionLost)
        {
            self.session.take_back(deadline);
            fetched = self.session.attempts(read, deadline, &mut attempt);
        }
        fetched.map_err(|error| match error.sqlite_code() {
            FORGOTTEN => Error::new(
                Kind::Stale,
                "the state that this transaction reads is gone: more than 64 MiB of pages have changed since, or another node \
                 leads and the database has changed. Close its cursors and begin again",
            ),
            _ => error,
        })
    }

    /// Commits pages, whose numbers rise, and releases the write lock. `learn` is not called if the answer was lost.
    /// `Kind::TransactionLost` means that nothing was committed, and `Kind::Unknown` that nobody can tell.
    pub(crate) fn commit(&mut self, pages: &[(u32, &Page)], learn: Learn<'_>, deadline: Instant) -> Result<()> {
        let commit = &self.commit;
        let committed = self.session.run(commit, deadline, |session| {
            let (mut numbers, mut bytes) = (Vec::new(), Vec::new());
            let mut parts = pages.chunks(PAGES_OF_REQUEST).peekable();
            while let Some(part) = parts.next() {
                join(part, &mut numbers, &mut bytes).map_err(Failed::Refused)?;
                if parts.peek().is_some() {
                    stage(
                        session,
                        &Request::Stage {
                            numbers: &numbers,
                            pages: &bytes,
                        },
                        commit,
                        deadline,
                    )?;
                }
            }
            let request = Request::CommitPages {
                flags: WANTS_VERSION,
                numbers: &numbers,
                pages: &bytes,
            };
            ask(session, &request, commit, learn, deadline)
                .or_else(|failed| session.resolve(commit, failed, deadline).map(drop))
        });
        self.unlock(deadline);
        committed
    }

    /// Returns the address of a member that runs go-dqlite or an earlier release.
    pub(crate) fn older_member(&self, deadline: Instant) -> Result<Option<String>> {
        older_member(self.session.connector(), deadline)
    }
}

fn join(pages: &[(u32, &Page)], numbers: &mut Vec<u8>, bytes: &mut Vec<u8>) -> Result<()> {
    numbers.clear();
    bytes.clear();
    memory::reserve(bytes, pages.len() * PAGE_SIZE, "the pages of a commit")?;
    for (number, page) in pages {
        numbers.extend(u64::from(*number).to_le_bytes());
        bytes.extend_from_slice(*page);
    }
    Ok(())
}

fn stage(session: &mut Session, request: &Request<'_>, commit: &Statement<'_>, deadline: Instant) -> Attempt<()> {
    match session
        .conn()?
        .call(request, deadline)
        .map_err(|broken| not_run(&broken))?
    {
        Response::Empty => Ok(()),
        Response::Failure { code, message } => Err(refused(&commit.as_read(), code, message)),
        other => Err(senseless(&commit.as_read(), "STAGE", &other)),
    }
}

/// Sends a request whose answer is a version.
fn ask(
    session: &mut Session,
    request: &Request<'_>,
    statement: &Statement<'_>,
    learn: Learn<'_>,
    deadline: Instant,
) -> Attempt<()> {
    check_leader(session)?;
    let source = if session.is_on_copy() {
        Source::OwnCopy
    } else {
        Source::Leader
    };
    let conn = session.conn()?;
    let update = match conn
        .call(request, deadline)
        .map_err(|broken| ended(statement, broken))?
    {
        Response::Version(update) => update,
        Response::Failure { code, message } => return Err(refused(statement, code, message)),
        other => return Err(senseless(statement, request.name(), &other)),
    };
    learn(source, &update);
    let index = update.position.index;
    conn.note_version(index);
    Ok(())
}

fn check_leader(session: &Session) -> Attempt<()> {
    if session.is_on_copy() || session.has_current_leader() {
        return Ok(());
    }
    // Ending the connection lets the next statement find a later leader.
    Err(Failed::Ended(Error::invalid(
        "the leader runs go-dqlite or an earlier release, which cannot serve the SQLite extension: upgrade it, or transfer the \
         leadership to a member of this release",
    )))
}
