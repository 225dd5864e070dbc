//! Keeps streams between their requests, and reuses the sessions of closed ones.
//!
//! A stream holds a permit while it runs, and while it has a transaction, temporary state or stored texts. So the holder of the
//! write lock never waits for a session. Sessions without a permit are closed when others need their place.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use dqlitepy::{Connection, ErrorKind, ForeignKeys, Node, REPLAY_LIMIT, ReadMode, Restriction};
use dqlitepy_base::lock;
use dqlitepy_hrana_requests::Request;
use ring::rand::{SystemRandom, generate};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{timeout, timeout_at};

use super::dialect::{have_query, only_read};
use super::texts::Texts;
use crate::baton::{Baton, Home};
use crate::budget::Budget;
use crate::fault::{Fault, Result};
use crate::limits::{IDLE_SESSION, IDLE_TRANSACTION, MESSAGE_BYTES, READ_BYTES, REQUEST, SESSION_WAIT, SESSIONS};
use crate::metrics;
use crate::token::Rights;

pub(crate) struct Pool {
    node: Weak<Node>,
    pub(crate) member: u64,
    budget: Arc<Budget>,
    permits: Arc<Semaphore>,
    /// Limits the requests that only read. Writers take no turn, because they would keep it while they wait for the lock.
    turns: Arc<Semaphore>,
    /// Limits the permits of readers that wait for a turn outside a transaction, so that writers still get one.
    waiting_readers: Semaphore,
    /// Each running request that leaves its stream open holds a clone.
    pub(crate) continuing: Arc<()>,
    is_stopping: AtomicBool,
    /// The streams that do not run, from the oldest to the newest. Those without a home are reset, and free for reuse.
    idle: Mutex<Vec<(Instant, Stream)>>,
}

pub(crate) struct Stream {
    pub(super) session: Connection,
    pub(super) texts: Texts,
    pub(super) is_closed: bool,
    /// The last statement was a deferred BEGIN that succeeded.
    pub(super) has_only_begun: Cell<bool>,
    /// Matters only inside a transaction.
    pub(crate) may_hold_lock: bool,
    rights: Rights,
    home: Option<Home>,
    in_transaction: bool,
    permit: Option<OwnedSemaphorePermit>,
}

/// A request's right to run.
pub(crate) enum Admission {
    Continued(Stream),
    New(OwnedSemaphorePermit),
}

/// A request's share of the memory, until it is dropped.
pub(crate) struct Turn {
    /// The stream neither holds the write lock, nor takes it with this request.
    pub(crate) only_reads: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Pool {
    pub(crate) fn new(node: &Arc<Node>, member: u64, budget: Arc<Budget>, memory_limit: usize) -> Self {
        Self {
            node: Arc::downgrade(node),
            member,
            budget,
            permits: Arc::new(Semaphore::new(SESSIONS)),
            turns: Arc::new(Semaphore::new((memory_limit / READ_BYTES).clamp(2, SESSIONS))),
            waiting_readers: Semaphore::new(SESSIONS / 4),
            continuing: Arc::default(),
            is_stopping: AtomicBool::new(false),
            idle: Mutex::default(),
        }
    }

    /// Waits until a request has a permit, and the memory to run. After the deadline it needs no memory, because its statements fail.
    pub(crate) async fn admit(
        &self,
        baton: Option<&Baton>,
        rights: &Rights,
        requests: &[Request],
        deadline: Instant,
    ) -> Result<(Admission, Turn)> {
        let reads = |texts: Option<&Texts>| rights.is_read_only || only_read(requests, texts);
        let is_new_reader = baton.is_none_or(|it| !it.in_transaction) && reads(None) && have_query(requests, None);
        let _place = match is_new_reader {
            true => timeout_at(deadline.into(), self.waiting_readers.acquire()).await.ok(),
            false => None,
        };
        let admission = self.stream_or_permit(baton).await?;
        let (texts, may_hold_lock) = match &admission {
            Admission::Continued(it) => (Some(&it.texts), it.in_transaction && it.may_hold_lock),
            Admission::New(_) => (None, false),
        };
        let only_reads = !may_hold_lock && reads(texts);
        // A writer's BEGIN and its descriptions only read too, but need no memory.
        let permit = match only_reads && have_query(requests, texts) {
            true => timeout_at(deadline.into(), Arc::clone(&self.turns).acquire_owned())
                .await
                .ok(),
            false => None,
        };
        let turn = Turn {
            only_reads,
            _permit: permit.and_then(std::result::Result::ok),
        };
        Ok((admission, turn))
    }

    async fn stream_or_permit(&self, baton: Option<&Baton>) -> Result<Admission> {
        if let Some(stream) = self.take_continued(baton, true) {
            return Ok(Admission::Continued(stream));
        }
        let permit = timeout(SESSION_WAIT, Arc::clone(&self.permits).acquire_owned()).await;
        let permit = permit.ok().and_then(std::result::Result::ok).ok_or_else(|| {
            let message = format!("the request did not run, because the member's {SESSIONS} sessions stayed in use");
            Fault::new("TOO_MANY_STREAMS", message)
        })?;
        Ok(match self.take_continued(baton, false) {
            Some(mut stream) => {
                stream.permit = Some(permit);
                Admission::Continued(stream)
            }
            None => Admission::New(permit),
        })
    }

    /// An outdated baton ends its stream, which frees the write lock at once.
    fn take_continued(&self, baton: Option<&Baton>, has_permit: bool) -> Option<Stream> {
        let (rights, home) = (&baton?.rights, baton?.home?);
        let is_named = |it: &Stream| it.home.is_some_and(|it| it.stream == home.stream) && it.rights == *rights;
        let stream = self.take(|it| is_named(it) && it.permit.is_some() == has_permit);
        stream.filter(|it| it.home == Some(home))
    }

    fn take(&self, is_wanted: impl Fn(&Stream) -> bool) -> Option<Stream> {
        let mut idle = lock(&self.idle);
        let index = idle.iter().rposition(|(_, stream)| is_wanted(stream))?;
        Some(idle.remove(index).1)
    }

    /// Returns the stream for a request. If its session is gone, the library reports the loss to its statements. Blocks.
    pub(crate) fn open(&self, admission: Admission, rights: &Rights, baton: Option<&Baton>) -> Result<Stream> {
        let permit = match admission {
            Admission::Continued(stream) => return Ok(stream),
            Admission::New(permit) => permit,
        };
        let session = match self.take(|it| it.home.is_none() && it.rights == *rights) {
            Some(free) => free.session,
            None => self.connect(rights)?,
        };
        if let Some(baton) = baton {
            session.resume(&baton.state).map_err(|error| match error.kind() {
                ErrorKind::Invalid => Baton::invalid(),
                _ => Fault::unavailable(error),
            })?;
        }
        Ok(Stream {
            session,
            texts: Texts::new(self.budget.reservation(false)),
            is_closed: false,
            may_hold_lock: false,
            has_only_begun: Cell::new(false),
            rights: rights.clone(),
            home: None,
            in_transaction: false,
            permit: Some(permit),
        })
    }

    fn connect(&self, rights: &Rights) -> Result<Connection> {
        if self.sessions() > SESSIONS {
            let oldest = lock(&self.idle).extract_if(.., |(_, it)| it.permit.is_none()).next();
            drop(oldest);
        }
        let node = self
            .node
            .upgrade()
            .ok_or_else(|| Fault::unavailable("the node has stopped"))?;
        let session = new_session(&node, rights).map_err(|error| match error.kind() {
            ErrorKind::Sqlite(_) | ErrorKind::Misuse => error.into(),
            _ => Fault::unavailable(Fault::from(error).message),
        })?;
        metrics::OPENED.add(1);
        Ok(session)
    }

    /// Ends a request. Returns the next baton, and the stream for `keep` unless its session is unusable. Blocks.
    pub(crate) fn settle(&self, mut stream: Stream) -> Result<(Option<Baton>, Option<Stream>)> {
        let mut baton = None;
        if !stream.is_closed {
            let state = stream.session.state().map_err(Fault::unknown)?;
            let needs_session = state.in_transaction || state.has_temporary_state || !stream.texts.is_empty();
            let home = (needs_session || (state.has_counters && !self.is_stopping()))
                .then(|| self.next_home(stream.home))
                .flatten();
            baton = Some(Baton {
                rights: stream.rights.clone(),
                home,
                in_transaction: state.in_transaction,
                state: state.saved,
            });
            if home.is_some() {
                (stream.home, stream.in_transaction) = (home, state.in_transaction);
                stream.permit.take_if(|_| !needs_session);
                return Ok((baton, Some(stream)));
            }
        }
        let is_reset = stream
            .session
            .set_timeout(REQUEST)
            .and_then(|()| stream.session.reset())
            .is_ok();
        stream.texts = Texts::new(self.budget.reservation(false));
        (stream.home, stream.in_transaction) = (None, false);
        Ok((baton, is_reset.then_some(stream)))
    }

    fn next_home(&self, last: Option<Home>) -> Option<Home> {
        let (stream, turn) = match last {
            Some(home) => (home.stream, home.turn + 1),
            None => (u128::from_le_bytes(generate(&SystemRandom::new()).ok()?.expose()), 0),
        };
        let member = self.member;
        Some(Home { member, stream, turn })
    }

    pub(crate) fn keep(&self, mut stream: Stream) {
        // The next request gets the permit only when it can find the session.
        let _released = stream.permit.take_if(|_| stream.home.is_none());
        lock(&self.idle).push((Instant::now(), stream));
    }

    /// Closes the sessions that were idle for too long, which rolls their transactions back.
    pub(crate) fn expire(&self) {
        let limit = |it: &Stream| {
            if it.in_transaction {
                IDLE_TRANSACTION
            } else {
                IDLE_SESSION
            }
        };
        let expired: Vec<_> = lock(&self.idle)
            .extract_if(.., |(since, it)| since.elapsed() > limit(it))
            .collect();
        for (_, stream) in expired {
            metrics::EXPIRED.add(stream.in_transaction.into());
        }
    }

    /// From now on, a stream stays on this member only if it needs its session.
    pub(crate) fn begin_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns true while a transaction may need another request.
    pub(crate) fn has_transactions(&self) -> bool {
        let idle = lock(&self.idle);
        Arc::strong_count(&self.continuing) > 1 || idle.iter().any(|(_, it)| it.in_transaction)
    }

    /// Returns true while a request or its answer has a buffer.
    pub(crate) fn has_buffers(&self) -> bool {
        self.budget.used() > lock(&self.idle).iter().map(|(_, it)| it.texts.bytes).sum()
    }

    pub(crate) fn sessions(&self) -> usize {
        let spare = lock(&self.idle).iter().filter(|(_, it)| it.permit.is_none()).count();
        spare + SESSIONS - self.permits.available_permits()
    }
}

fn new_session(node: &Node, rights: &Rights) -> dqlitepy::Result<Connection> {
    let session = node.open(&rights.database)?;
    // `expire` cannot free the lock while this process is frozen.
    session.set_idle_lock_timeout(IDLE_TRANSACTION)?;
    session.restrict(if rights.is_read_only {
        Restriction::ReadOnly
    } else {
        Restriction::OwnDatabase
    })?;
    session.set_read_mode(ReadMode::Linearizable)?;
    session.set_replay(Some(REPLAY_LIMIT))?;
    // A writer has to outlast the transaction of a client that has disappeared.
    session.set_busy_timeout(2 * IDLE_TRANSACTION)?;
    // Migration tools expect SQLite's default, in which DROP TABLE does not cascade.
    session.set_foreign_keys(ForeignKeys::KeepRows)?;
    session.set_column_info(true)?;
    session.set_deferred_prepare(true)?;
    session.set_max_result(MESSAGE_BYTES as u64)?;
    Ok(session)
}
