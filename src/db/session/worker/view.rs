//! Shows one state of a database to SQLite, from the pool's pages and the node's. [protocol 5.8]

use std::time::{Duration, Instant};

use dqlitepy_core::variation::keeps;

use super::Effort;
use super::credits::Extras;
use super::pool::{self, Kept};
use crate::client::{Conn, Published, SharedMemory};
use crate::db::session::connection::Connection;
use crate::db::session::failure::{Failed, ended, not_run, refused, unexpected};
use crate::db::shared_state;
use crate::db::sql::Statement;
use crate::engine::reader::{Answer, Limit, Pages, Query, Reader};
use crate::page_cache::{ReadAhead, State};
use crate::pages::{self, ANY_APPLIED, DatabaseKey, Field, HEADER_SIZE, PAGE_SIZE, Page, Pending};
use crate::wire::{Request, Response};

/// After this time a session asks for the version even if nothing was applied. Shared memory does not show that the node has ended
/// the session. Until then the session reads only current pages that its process already has, because all others need a request.
const LONGEST_TRUST: Duration = Duration::from_secs(1);

/// The processor time for a statement, or for parsing a schema.
const LONGEST: Duration = Duration::from_millis(10);
/// In the node's process, a statement ends after this many pages, or after `LONGEST_IN_NODE`. The node runs longer ones without its
/// loop lock anyway, and copies no pages for them.
const MOST_READS_IN_NODE: u32 = 24;
const LONGEST_IN_NODE: Duration = Duration::from_millis(1);

/// How long a read waits for the node to end its turn. A request would wait for that turn too, and for pending entries.
const PATIENCE: Duration = Duration::from_micros(500);
/// The wait for a state without pending entries, which is cheaper to read.
const BRIEF_PATIENCE: Duration = Duration::from_micros(50);

/// How the node's shared memory has to show that its state is fresh enough.
#[derive(Clone, Copy)]
pub(super) enum Freshness {
    /// By the leader's lease. Otherwise the leader's answer to VERSION has the proof of any read.
    OfLeader,
    /// By a follower's read lease, or for a bounded read by this age.
    OfCopy(Option<Duration>),
}

/// What shared memory has shown after the read began.
#[derive(Clone, Copy)]
pub(super) struct Basis {
    /// The index that the attempt's state must have. None if only an answer to VERSION can tell.
    applied: Option<u64>,
    /// Set if that state is only fresh enough for pages that no pending entry touches (docs/internals/adr/0026).
    pending: Option<Pending>,
}

impl Basis {
    pub(super) fn has_pending(self) -> bool {
        self.pending.is_some()
    }

    /// Returns None without a lease, or if a pending entry touches every page.
    fn beside_pending(memory: &dyn SharedMemory, database: &str, patience: Duration) -> Option<Self> {
        let pending = memory.pending(DatabaseKey::of(database.as_bytes()), patience)?;
        memory.spares(pending, pending.applied, &[]).then_some(Self {
            applied: Some(pending.applied),
            pending: Some(pending),
        })
    }
}

impl Freshness {
    /// Returns None if a follower's copy may be too old.
    #[inline]
    pub(super) fn basis(self, conn: &Conn, database: &str, effort: Effort) -> Option<Basis> {
        let (brief, patience) = match effort {
            Effort::Usual { .. } => (BRIEF_PATIENCE, PATIENCE),
            Effort::AtOnce { .. } => (Duration::ZERO, Duration::ZERO),
        };
        let memory = conn.shared_memory();
        let index = |wanted| memory?.index(wanted, brief);
        let applied = match self {
            Self::OfLeader | Self::OfCopy(None) => index(Published::Current),
            Self::OfCopy(Some(age)) => {
                index(Published::Within(age))?;
                index(Published::Applied)
            }
        };
        let unchecked = Basis { applied, pending: None };
        let beside_pending = || Basis::beside_pending(memory?, database, patience);
        match (self, applied) {
            (Self::OfLeader, None) => beside_pending().or(Some(unchecked)),
            (Self::OfCopy(None), None) => beside_pending(),
            _ => Some(unchecked),
        }
    }
}

/// The session's connection, for a limited number of requests.
pub(super) struct Node<'a> {
    connection: &'a mut Connection,
    effort: Effort,
    is_in_process: bool,
    allowed: u32,
    pub(super) extras: Extras,
    /// Whether the attempt has stopped for a reason that does not lie in its statement.
    pub(super) lacks_pages: bool,
    pub(super) failure: Option<Failed>,
}

impl<'a> Node<'a> {
    #[inline]
    pub(super) fn new(connection: &'a mut Connection, effort: Effort, allowed: u32) -> Self {
        let is_in_process = connection.conn().is_ok_and(|conn| conn.is_in_process());
        Self {
            connection,
            effort,
            is_in_process,
            allowed,
            extras: Extras::default(),
            lacks_pages: false,
            failure: None,
        }
    }

    /// Sends `request`. `take` returns None for an answer of the wrong kind.
    fn ask<T>(&mut self, request: &Request<'_>, take: impl FnOnce(&Response<'_>) -> Option<T>) -> Option<T> {
        let (Effort::Usual { deadline }, true) = (self.effort, self.extras.requests < self.allowed) else {
            self.lacks_pages = true;
            return None;
        };
        self.extras.requests += 1;
        let taken = self.connection.conn().and_then(|conn| {
            conn.mark_next_as_workers();
            match conn.call(request, deadline) {
                Ok(Response::Failure { code, message }) => Err(refused(&Statement::READ, code, message)),
                Ok(answer) => take(&answer).ok_or_else(|| unexpected(&Statement::READ, request.name(), &answer)),
                Err(broken) => Err(ended(&Statement::READ, broken)),
            }
        });
        taken.map_err(|failed| self.failure = Some(failed)).ok()
    }

    /// Returns a state that is fresh enough, and has all that the node has applied. `known` is the seat's last state.
    #[inline]
    fn current_state(&mut self, database: u64, known: State, basis: Basis, now: Instant) -> Option<State> {
        // Indexes are comparable only within one change history, which ends with its node or its database.
        let lineage = (self.connection.worker().lineage).filter(|(_, at)| now < *at + LONGEST_TRUST);
        let is_current = |state: &State| {
            lineage.is_some_and(|(it, _)| it == state.position.lineage)
                && (basis.applied.is_some_and(|it| it <= state.position.index) || !keeps("worker_proof"))
        };
        if is_current(&known) {
            return Some(known);
        }
        let known = pool::with(database, self.effort, |it| it.cache.state())?;
        match is_current(&known) {
            true => Some(known),
            false => self.ask_for_state(database, known, basis),
        }
    }

    fn ask_for_state(&mut self, database: u64, known: State, basis: Basis) -> Option<State> {
        let request = Request::Version {
            lineage: known.position.lineage,
            index: known.position.index,
            // Ask for no proof beside pending entries, because a leader's proof could wait for them.
            term: basis.pending.map_or(0, |_| ANY_APPLIED),
        };
        let (position, state) = self.ask(&request, |answer| match answer {
            Response::Version(update) => Some((update.position, pool::fill(database, |it| it.learn(&known, update)))),
            _ => None,
        })?;
        self.extras.has_asked_version = true;
        self.connection.worker().lineage = Some((position.lineage, Instant::now()));
        self.connection.conn().ok()?.note_version(position.index);
        let Effort::Usual { deadline } = self.effort else {
            return None;
        };
        let cluster = self.connection.conn().and_then(|conn| {
            // A new cluster may have got its id after the session has connected.
            let cluster = shared_state::watch(conn, deadline).and_then(|()| conn.cluster(1, deadline));
            cluster.map_err(|broken| not_run(&broken))
        });
        self.connection.worker().cluster = cluster.map_err(|failed| self.failure = Some(failed)).ok()?;
        state
    }
}

pub(super) struct View<'a, 'b> {
    node: &'a mut Node<'b>,
    database: u64,
    state: State,
    pending: Option<Pending>,
    /// The header as SQLite sees it, and the size in pages.
    header: [u8; HEADER_SIZE],
    size: u32,
    read_ahead: ReadAhead,
    is_loading_schema: bool,
    /// The number of pages that the statement has read.
    reads: u32,
}

impl<'a, 'b> View<'a, 'b> {
    /// Returns None if the state is unknown, and no request may ask for it.
    #[inline]
    pub(super) fn current(node: &'a mut Node<'b>, kept: &mut Kept, basis: Basis, now: Instant) -> Option<Self> {
        kept.known = node.current_state(kept.database, kept.known, basis, now)?;
        Some(Self {
            state: kept.known,
            pending: basis.pending,
            node,
            database: kept.database,
            header: [0; HEADER_SIZE],
            size: 1,
            read_ahead: ReadAhead::default(),
            is_loading_schema: false,
            reads: 0,
        })
    }

    pub(super) fn query(mut self, kept: &mut Kept, sql: &str, request: &[u8], describes: bool) -> Option<Answer> {
        match kept.shown {
            Some((state, header, size)) if state.has_content_of(&self.state) => {
                (self.header, self.size) = (header, size);
            }
            shown => {
                // A new counter makes SQLite drop its own pages.
                kept.counter = kept.counter.wrapping_add(1);
                let first = self.read_header(kept.counter)?;
                let changes = pool::with(self.database, self.node.effort, |it| it.schema_changes)?;
                // The cookie of a deleted database starts again, but its history differs.
                let has_schema = shown.is_some_and(|(state, header, _)| {
                    state.has_history_of(&self.state) && cookie(&header) == cookie(&self.header)
                });
                if !has_schema || changes != kept.schema_changes || kept.schema_root != first[HEADER_SIZE..] {
                    if matches!(self.node.effort, Effort::AtOnce { .. }) {
                        return None;
                    }
                    (kept.reader, kept.schema_root) = (None, first[HEADER_SIZE..].to_vec());
                }
                (kept.shown, kept.schema_changes) = (Some((self.state, self.header, self.size)), changes);
            }
        }
        let (limit, may_compile) = match self.node.effort {
            Effort::Usual { .. } if self.node.is_in_process => (Limit::Processor(LONGEST_IN_NODE), true),
            Effort::Usual { .. } => (Limit::Processor(LONGEST), true),
            Effort::AtOnce { until } => (Limit::Until(until), false),
        };
        if kept.reader.is_none() && may_compile {
            self.is_loading_schema = true;
            kept.reader = Reader::open(&mut self, Limit::Processor(LONGEST));
            self.is_loading_schema = false;
        }
        let reader = kept.reader.as_mut()?;
        let before = reader.bytes();
        let query = Query {
            sql,
            request,
            describes,
            limit,
            may_compile,
        };
        let answer = match self.pending {
            Some(_) => reader.query_traced(&mut self, query),
            None => reader.query(&mut self, query),
        };
        self.node.extras.has_compiled = reader.bytes() != before;
        answer.filter(|it| self.is_fresh(&it.pages))
    }

    /// Returns false if a pending entry may touch one of these pages.
    fn is_fresh(&mut self, pages: &[u32]) -> bool {
        let Some(pending) = self.pending else { return true };
        let memory = self.node.connection.conn().ok().and_then(|conn| conn.shared_memory());
        let is_fresh = memory.is_some_and(|it| it.spares(pending, self.state.position.index, pages));
        self.node.lacks_pages |= !is_fresh;
        is_fresh
    }

    /// Returns page 1.
    fn read_header(&mut self, counter: u32) -> Option<Page> {
        let mut first = [0; PAGE_SIZE];
        self.read_page(1, &mut first)?;
        // Page 1 of a deleted database says 0.
        self.size = Some(Field::Size.get(&first)).filter(|size| *size > 0)?;
        self.header.copy_from_slice(&first[..HEADER_SIZE]);
        let cookie = Field::SchemaVersion.get(&first);
        pages::show_as_file(&mut self.header, 0, counter, self.size, cookie);
        Some(first)
    }

    fn read_page(&mut self, number: u32, into: &mut Page) -> Option<()> {
        let (database, state) = (self.database, self.state);
        if self.is_loading_schema && number != 1 {
            pool::fill(database, |it| it.schema_pages.insert(number))?;
        }
        let is_cached = pool::with(database, self.node.effort, |it| {
            it.cache.get(number, &state).map(|page| *into = *page).is_some()
        })?;
        if is_cached {
            return Some(());
        }
        let count = self.read_ahead.next(number, self.size);
        let request = Request::Fetch {
            lineage: state.position.lineage,
            index: state.position.index,
            term: 0,
            first: number.into(),
            count: count.into(),
            checksum: 0,
        };
        let was_kept = self.node.ask(&request, |answer| match answer {
            Response::Pages { numbers, bytes } if numbers.len() == count as usize => {
                let pages: &[Page] = bytes.as_chunks().0;
                *into = *pages.first()?;
                Some(pool::fill(database, |it| it.cache.put(number, pages, &state)))
            }
            _ => None,
        })??;
        if !was_kept {
            self.read_ahead = ReadAhead::default();
        }
        Some(())
    }
}

fn cookie(header: &[u8; HEADER_SIZE]) -> &[u8] {
    &header[Field::SchemaVersion as usize..][..4]
}

impl Pages for View<'_, '_> {
    fn size(&self) -> u64 {
        u64::from(self.size) * PAGE_SIZE as u64
    }

    /// SQLite reads either a whole page or a part of the header.
    fn read(&mut self, position: u64, into: &mut [u8]) -> bool {
        let Ok(page) = <&mut Page>::try_from(&mut *into) else {
            let part = self.header.get(position as usize..position as usize + into.len());
            return part.map(|part| into.copy_from_slice(part)).is_some();
        };
        match self.is_loading_schema {
            true => self.node.extras.parsed += 1,
            false => self.reads += 1,
        }
        if self.node.is_in_process && self.reads > MOST_READS_IN_NODE {
            return false;
        }
        let number = (position / PAGE_SIZE as u64 + 1) as u32;
        // Give up at the first pending page. `query` checks all pages anyway, but this saves the rest of a scan, and its requests.
        let is_in_vain = !self.is_loading_schema && !self.is_fresh(&[number]);
        if is_in_vain || position >= self.size() || self.read_page(number, page).is_none() {
            return false;
        }
        if number == 1 {
            page[..HEADER_SIZE].copy_from_slice(&self.header);
        }
        true
    }
}
