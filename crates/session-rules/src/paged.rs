//! Reads and commits database pages when a program's own SQLite has loaded this library as an extension. See
//! docs/internals/protocol.md, "Versions".

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::{Error, Kind, Result};
use crate::failure::{Attempt, Failed, ended, not_run, refused, unexpected, was_stopped};
use crate::memory;
use crate::page_cache::Source;
use crate::pages::{NEVER_KEPT, PAGE_SIZE, Page, PageSource, Position};
use crate::transport::{Connection, Transport};
use crate::variation::keeps;
use crate::wire::{Request, Response, Update};

/// The flag of a COMMIT_PAGES request that asks the leader to return the database's Raft log position after the commit.
const WANTS_VERSION: u64 = 2;
/// The flag of a COMMIT_FENCED request that makes the leader only check the commit and reserve its room.
const PREPARES: u64 = 3;
/// Added to these flags if deltas take the place of the pages.
const HAS_DELTAS: u64 = 4;
/// The error code with which the leader asks for whole pages instead. The write lock stays.
const NEEDS_PAGES: i32 = 20;
/// The flag of LOCK that leaves the changed pages out of the answer.
const HAS_OWN_COPY: u64 = 1;
/// The flag of LOCK for `LockKind::Guessed`.
const IS_GUESS: u64 = 2;
/// The maximum number of pages per request (1 MiB).
const PAGES_OF_REQUEST: usize = 256;
/// The error code of a FETCH request for a database version whose pages the node no longer has.
const FORGOTTEN: i32 = 4;

/// The time that a writer has already waited for the write lock, and the timeout of its next attempt.
#[derive(Clone, Copy, Default)]
pub struct Wait {
    /// The time already spent waiting in earlier attempts. The leader uses it to order the writers that wait for the lock.
    pub so_far: Duration,
    pub more: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LockKind {
    Plain,
    /// The leader may grant the lock while earlier commits are pending. The update then has their pages.
    Behind,
    /// The transaction may only read. Until `PagedSession::claim`, the leader may pass the lock on to a waiting writer.
    Guessed,
    /// The transaction has had the lock, and lost it with the leader. On a new leader, other writers let this transaction go first.
    Lost,
}

/// A callback that receives the database's newest version and its changed pages. The `Source` argument tells whether the leader or
/// the local replica reported them.
pub type Learn<'a> = &'a mut dyn FnMut(Source, &Update<'_>);

pub struct PagedSession<Session: Transport> {
    session: Session,
    /// A dummy SELECT that represents a page read. The session needs a statement to decide on retries and to track the transaction.
    /// Likewise, the field `begin` represents taking the write lock, and the field `commit` represents committing pages.
    read: Session::Statement,
    begin: Session::Statement,
    commit: Session::Statement,
    connector: Arc<Session::Connector>,
    /// The fences of this session's commits, as text.
    pub fences: String,
    /// The fences of named leases, until the first lock announces them. The leader can then end the lock of a frozen former holder.
    pub leases: Option<String>,
    /// Whether the leader has received the commit's pages under the present write lock.
    is_prepared: bool,
    /// Whether the leader that has granted the last lock is on another host.
    pub(crate) sends_deltas: bool,
    /// Whether this host's node has answered the last FETCH.
    has_own_copy: bool,
    /// Whether the leader may revoke the last lock.
    is_revocable: bool,
}

impl<Session: Transport> PagedSession<Session> {
    /// Creates the client without connecting. The first request opens the connection.
    pub fn new(connector: Arc<Session::Connector>, database: &str, reads: &Arc<Session::Reads>) -> Result<Self> {
        let statement = |sql| Session::statement(sql).ok_or_else(|| Error::internal("a statement is missing"));
        Ok(Self {
            session: Session::new(Arc::clone(&connector), database, reads),
            read: statement("SELECT 1")?,
            begin: statement("BEGIN IMMEDIATE")?,
            commit: statement("COMMIT")?,
            connector,
            fences: String::new(),
            leases: None,
            is_prepared: false,
            sends_deltas: false,
            has_own_copy: false,
            is_revocable: false,
        })
    }

    pub fn has_lock(&self) -> bool {
        self.session.is_inside()
    }

    /// Asks for the database's current Raft log position, and for the pages that have changed since the position `known`. Passes
    /// both to `learn`. The answer may be as stale as the session's read mode allows.
    ///
    /// If the node runs on this host, its shared memory may show that `known` is still current. In that case, no request is sent
    /// and `learn` is not called.
    pub fn version(&mut self, known: Position, learn: Learn<'_>, deadline: Instant) -> Result<()> {
        let read = &self.read;
        // An earlier user may have lost the write lock with the connection.
        self.session.roll_back(deadline);
        self.session.run(read, deadline, |session| {
            let (needs_lease, cluster) = (!session.is_on_copy(), cluster_of(session, &known, deadline)?);
            Session::watch(session.conn()?, deadline).map_err(|broken| not_run(&broken))?;
            match session.conn()?.unchanged_version(needs_lease) {
                Some(applied) if applied <= known.index && cluster == known.cluster => Ok(()),
                _ => ask(
                    session,
                    &version_request(&known, cluster),
                    cluster,
                    read,
                    learn,
                    deadline,
                ),
            }
        })
    }

    /// Takes the database's write lock. Calls `learn` with the database's newest Raft log position and the pages changed since
    /// the position `known`. Fails with SQLITE_BUSY if another writer keeps the lock for too long.
    pub fn lock(
        &mut self,
        known: Position,
        wait: Wait,
        kind: LockKind,
        learn: Learn<'_>,
        deadline: Instant,
    ) -> Result<()> {
        let [wait_ms, waited_ms] =
            [wait.more, wait.so_far].map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        let (begin, deadline) = (&self.begin, deadline + wait.more);
        self.is_prepared = false;
        self.session.roll_back(deadline);
        if let Some(leases) = self.leases.take() {
            self.session.announce_leases(leases);
        }
        self.session.run(begin, deadline, |session| {
            let cluster = cluster_of(session, &known, deadline)?;
            if kind != LockKind::Lost {
                session.let_interrupted_writer_pass(deadline)?;
            }
            let [lineage, index, term] = known.words_for(cluster);
            self.sends_deltas = session.conn()?.wants_deltas();
            let flags = if self.has_own_copy && self.sends_deltas {
                HAS_OWN_COPY
            } else {
                0
            };
            self.is_revocable = kind == LockKind::Guessed;
            let flags = flags | if self.is_revocable { IS_GUESS } else { 0 };
            let request = match kind == LockKind::Behind {
                true => Request::LockBehind {
                    lineage,
                    index,
                    term,
                    wait_ms,
                    waited_ms,
                    flags,
                },
                false => Request::Lock {
                    lineage,
                    index,
                    term,
                    wait_ms,
                    waited_ms,
                    flags,
                },
            };
            ask(session, &request, cluster, begin, learn, deadline)?;
            // The node keeps `known` as well as the granted version, until the next read asks for its own.
            session.conn()?.note_version(0);
            Ok(())
        })
    }

    /// Makes a guessed lock a plain one. After an error the session has no lock.
    ///
    /// The claim cannot travel with the commit, because SQLite lets only a request for a lock fail with SQLITE_BUSY_SNAPSHOT.
    pub fn claim(&mut self, deadline: Instant) -> Result<()> {
        if !std::mem::take(&mut self.is_revocable) {
            return Ok(());
        }
        let (read, request) = (
            &self.read,
            Request::Stage {
                numbers: &[],
                pages: &[],
            },
        );
        let claimed = self
            .session
            .attempts(read, deadline, |session| stage(session, &request, read, deadline));
        claimed.inspect_err(|_| self.unlock(deadline))
    }

    pub fn unlock(&mut self, deadline: Instant) {
        self.session.roll_back(deadline);
    }

    /// Reads `count` pages, starting at page `first`, from the database version `position`, and passes them to `take`. If the
    /// connection to the leader breaks during the call, the session loses any write lock that it holds.
    pub fn fetch(
        &mut self,
        position: Position,
        first: u32,
        count: u32,
        take: &mut dyn FnMut(&[Page]),
        deadline: Instant,
    ) -> Result<()> {
        let read = &self.read;
        let mut cause: Option<String> = None;
        let mut attempt = |session: &mut Session| {
            let cluster = cluster_of(session, &position, deadline)?;
            let [lineage, index, term] = position.words_for(cluster);
            let request = Request::Fetch {
                lineage,
                index,
                term,
                first: first.into(),
                count: count.into(),
                checksum: position.checksum,
            };
            match session
                .conn()?
                .call(&request, deadline)
                .map_err(|broken| ended(read, broken))?
            {
                Response::Pages { numbers, bytes } if numbers.len() == count as usize => take(bytes.as_chunks().0),
                Response::Failure { code, message } => {
                    let is_vague = cause.as_ref().is_none_or(|it| it.as_bytes() == NEVER_KEPT.to_bytes());
                    if is_vague && i32::try_from(code) == Ok(FORGOTTEN) {
                        cause = Some(match cluster == position.cluster {
                            true => String::from_utf8_lossy(message).into_owned(),
                            false => "the cluster was replaced".to_owned(),
                        });
                    }
                    return Err(refused(read, code, message));
                }
                other => return Err(unexpected(read, "FETCH", &other)),
            }
            Ok(())
        };
        self.has_own_copy = self.session.try_own_copy(read, deadline, &mut attempt);
        if self.has_own_copy {
            return Ok(());
        }
        let mut fetched = self
            .session
            .attempts(read, deadline, &mut attempt)
            .map_err(final_if_ended);
        if fetched
            .as_ref()
            .is_err_and(|error| error.kind() == Kind::TransactionLost)
        {
            self.session.roll_back(deadline);
            if self.session.try_own_copy(read, deadline, &mut attempt) {
                return Ok(());
            }
            fetched = self.session.attempts(read, deadline, &mut attempt);
        }
        fetched.map_err(|error| match (error.sqlite_code(), cause) {
            (FORGOTTEN, Some(cause)) => Error::new(
                Kind::Stale,
                format!("the state that this transaction reads is gone: {cause}. Close its cursors and begin again"),
            ),
            _ => error,
        })
    }

    /// Sends the pages of the next `commit` in advance. The leader makes its checks, and reserves room until the write lock ends.
    pub fn prepare(
        &mut self,
        pages: &[(u32, &impl PageSource)],
        deltas: Option<&[u8]>,
        deadline: Instant,
    ) -> Result<()> {
        let read = &self.read;
        let prepared = self.session.attempts(read, deadline, |session| {
            send_pages(
                session,
                pages,
                deltas,
                read,
                deadline,
                |session, flags, numbers, pages| {
                    let request = Request::CommitFenced {
                        flags: flags | PREPARES,
                        fences: self.fences.as_bytes(),
                        numbers,
                        pages,
                    };
                    stage(session, &request, read, deadline)
                },
            )
        });
        self.is_prepared = prepared.is_ok();
        prepared.inspect_err(|_| self.unlock(deadline)).map_err(final_if_ended)
    }

    /// Commits `pages`, which must be in ascending order, and releases the write lock. Passes the database's new Raft log
    /// position to `learn`, unless the leader's response was lost. The error `Kind::TransactionLost` means that nothing was
    /// committed, and `Kind::Unknown` means that the commit may have succeeded.
    ///
    /// `deltas` holds the same pages as deltas against the state under the lock.
    pub fn commit(
        &mut self,
        pages: &[(u32, &impl PageSource)],
        deltas: Option<&[u8]>,
        learn: Learn<'_>,
        deadline: Instant,
    ) -> Result<()> {
        let (commit, is_prepared) = (&self.commit, std::mem::take(&mut self.is_prepared));
        let (pages, deltas) = if is_prepared { (&[][..], None) } else { (pages, deltas) };
        let committed = self.session.run(commit, deadline, |session| {
            let cluster = cluster_of(session, &Position::default(), deadline)?;
            send_pages(
                session,
                pages,
                deltas,
                commit,
                deadline,
                |session, flags, numbers, pages| {
                    let (flags, fences) = (flags | WANTS_VERSION, self.fences.as_bytes());
                    let request = if !fences.is_empty() {
                        Request::CommitFenced {
                            flags,
                            fences,
                            numbers,
                            pages,
                        }
                    } else {
                        Request::CommitPages { flags, numbers, pages }
                    };
                    ask(session, &request, cluster, commit, learn, deadline)
                },
            )
        });
        self.unlock(deadline);
        committed.map_err(final_if_ended)
    }

    /// Ends a write transaction that has changed nothing, and releases the write lock. Sends a read request to verify that the
    /// leader still holds the lock for this session, and fails with `Kind::TransactionLost` if not.
    pub fn commit_nothing(&mut self, known: Position, deadline: Instant) -> Result<()> {
        let proven = self.confirm(known, deadline);
        self.unlock(deadline);
        proven
    }

    /// Verifies that the session has the write lock, and waits until the commits before its transaction are applied.
    pub fn confirm(&mut self, known: Position, deadline: Instant) -> Result<()> {
        let read = &self.read;
        let proven = self.session.attempts(read, deadline, |session| {
            let cluster = cluster_of(session, &known, deadline)?;
            ask(
                session,
                &version_request(&known, cluster),
                cluster,
                read,
                &mut |_, _| {},
                deadline,
            )
        });
        proven.map_err(final_if_ended)
    }

    pub fn connector(&self) -> &Session::Connector {
        &self.connector
    }
}

/// Changes `Kind::TransactionLost` to `Kind::Interrupted` if the node has ended the session on purpose. Otherwise the SQLite
/// extension would retry the commit, as it does after any lost transaction.
fn final_if_ended(error: Error) -> Error {
    match error.kind() {
        Kind::TransactionLost if was_stopped(&error) => Error::new(Kind::Interrupted, error.message()),
        _ => error,
    }
}

/// Sends the pages of a commit, as `deltas` if the leader takes them. `last` sends the last request, and gets its further flags,
/// its page numbers and their content.
fn send_pages<Session: Transport>(
    session: &mut Session,
    pages: &[(u32, &impl PageSource)],
    deltas: Option<&[u8]>,
    statement: &Session::Statement,
    deadline: Instant,
    mut last: impl FnMut(&mut Session, u64, &[u8], &[u8]) -> Attempt<()>,
) -> Attempt<()> {
    let (mut numbers, mut bytes) = (Vec::new(), Vec::new());
    if let Some(deltas) = deltas
        && session.conn()?.wants_deltas()
    {
        numbers.extend(pages.iter().flat_map(|(number, _)| u64::from(*number).to_le_bytes()));
        match last(session, HAS_DELTAS, &numbers, deltas) {
            Err(Failed::Refused(error)) if error.sqlite_code() == NEEDS_PAGES => {}
            sent => return sent,
        }
    }
    let mut parts = pages.chunks(PAGES_OF_REQUEST).peekable();
    while let Some(part) = parts.next() {
        join(part, &mut numbers, &mut bytes).map_err(Failed::Refused)?;
        if parts.peek().is_some() {
            let (numbers, pages) = (&numbers, &bytes);
            stage(session, &Request::Stage { numbers, pages }, statement, deadline)?;
        }
    }
    last(session, 0, &numbers, &bytes)
}

fn join(pages: &[(u32, &impl PageSource)], numbers: &mut Vec<u8>, bytes: &mut Vec<u8>) -> Result<()> {
    numbers.clear();
    bytes.clear();
    memory::reserve(bytes, pages.len() * PAGE_SIZE, "the pages of a commit")?;
    for (number, page) in pages {
        numbers.extend(u64::from(*number).to_le_bytes());
        if let Some(page) = page.in_memory() {
            bytes.extend_from_slice(page);
        } else {
            let mut copy = [0; PAGE_SIZE];
            page.copy_to(&mut copy)?;
            bytes.extend_from_slice(&copy);
        }
    }
    Ok(())
}

fn stage<Session: Transport>(
    session: &mut Session,
    request: &Request<'_>,
    commit: &Session::Statement,
    deadline: Instant,
) -> Attempt<()> {
    match session
        .conn()?
        .call(request, deadline)
        .map_err(|broken| not_run(&broken))?
    {
        Response::Empty => Ok(()),
        Response::Failure { code, message } => Err(refused(&Session::as_read(commit), code, message)),
        other => Err(unexpected(&Session::as_read(commit), request.name(), &other)),
    }
}

#[inline]
fn version_request(known: &Position, cluster: u64) -> Request<'static> {
    let [lineage, index, term] = known.words_for(cluster);
    Request::Version { lineage, index, term }
}

/// Sends `request`, and passes the response to `learn`. The response holds the database's log position and its changed pages. The
/// node sends the position without a cluster id, so this function fills in `cluster`.
fn ask<Session: Transport>(
    session: &mut Session,
    request: &Request<'_>,
    cluster: u64,
    statement: &Session::Statement,
    learn: Learn<'_>,
    deadline: Instant,
) -> Attempt<()> {
    let source = if session.is_on_copy() {
        Source::OwnCopy
    } else {
        Source::Leader
    };
    let conn = session.conn()?;
    let mut update = match conn
        .call(request, deadline)
        .map_err(|broken| ended(statement, broken))?
    {
        Response::Version(update) => update,
        Response::Failure { code, message } => return Err(refused(statement, code, message)),
        other => return Err(unexpected(statement, request.name(), &other)),
    };
    update.position.cluster = cluster;
    // The checksum would hide this planted bug from the simulator, because it also tells two clusters' pages apart.
    if !keeps("other_cluster") {
        update.position.checksum = 0;
    }
    learn(source, &update);
    let index = update.position.index;
    conn.note_version(index);
    session.note_applied(index);
    Ok(())
}

/// Returns the 64-bit id of the session's cluster. Fails if the connected node does not support page requests.
fn cluster_of<Session: Transport>(session: &mut Session, known: &Position, deadline: Instant) -> Attempt<u64> {
    if session.is_on_copy() || session.keeps_receipts() {
        let cluster = session.conn()?.cluster(known.cluster, deadline);
        return cluster.map_err(|broken| not_run(&broken));
    }
    // Ending the connection lets the next statement find a later leader.
    Err(Failed::Ended(Error::invalid(
        "the leader runs go-dqlite, and cannot serve the SQLite extension: upgrade it, or transfer the leadership to a \
         member that runs libdqlitepy",
    )))
}
