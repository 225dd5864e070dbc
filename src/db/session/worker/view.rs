//! Shows one state of a database to SQLite, from the pool's pages and the node's. [protocol 5.8]

use std::time::{Duration, Instant};

use dqlitepy_core::variation::keeps;

use super::pool::{self, Lent};
use crate::client::Published;
use crate::db::session::Place;
use crate::db::session::connection::Connection;
use crate::db::session::failure::{Failed, ended, not_run, refused, unexpected};
use crate::db::shared_state;
use crate::db::sql::Statement;
use crate::engine::reader::{Answer, Pages, Reader};
use crate::page_cache::{ReadAhead, State};
use crate::pages::{self, Field, HEADER_SIZE, PAGE_SIZE, Page};
use crate::wire::{Request, Response};

/// After this time a session asks for the version even if nothing was applied. Shared memory does not show that the node has closed
/// the session's database.
const LONGEST_TRUST: Duration = Duration::from_secs(1);

/// The session's connection, for a limited number of requests.
pub(super) struct Node<'a> {
    connection: &'a mut Connection,
    allowed: u32,
    deadline: Instant,
    pub(super) requests: u32,
    /// The short id of the node's cluster, or 0 if the node knows none.
    pub(super) cluster: u64,
    /// The number of pages from which SQLite has parsed the schema.
    pub(super) parsed: u32,
    pub(super) is_out_of_credit: bool,
    pub(super) failure: Option<Failed>,
}

impl<'a> Node<'a> {
    pub(super) fn new(connection: &'a mut Connection, allowed: u32, deadline: Instant) -> Self {
        Self {
            connection,
            allowed,
            deadline,
            requests: 0,
            cluster: 0,
            parsed: 0,
            is_out_of_credit: false,
            failure: None,
        }
    }

    /// Sends `request`. `take` returns None for an answer of the wrong kind.
    fn ask<T>(&mut self, request: &Request<'_>, take: impl FnOnce(&Response<'_>) -> Option<T>) -> Option<T> {
        self.is_out_of_credit = self.requests == self.allowed;
        let conn = self.connection.conn().ok().filter(|_| !self.is_out_of_credit)?;
        self.requests += 1;
        conn.mark_next_as_workers();
        let taken = match conn.call(request, self.deadline) {
            Ok(Response::Failure { code, message }) => Err(refused(&Statement::READ, code, message)),
            Ok(answer) => take(&answer).ok_or_else(|| unexpected(&Statement::READ, request.name(), &answer)),
            Err(broken) => Err(ended(&Statement::READ, broken)),
        };
        taken.map_err(|failed| self.failure = Some(failed)).ok()
    }

    /// Returns a state that has all that the node has applied. On a copy, the session has just proven that this is fresh enough.
    /// A leader's shared memory counts only under its lease, and its answer to VERSION has the proof of any read.
    fn current_state(&mut self, database: u64, known: State, place: Place) -> Option<State> {
        // Indexes are comparable only within one change history, which ends with its node or its database.
        let is_comparable = (self.connection.worker().lineage)
            .is_some_and(|(lineage, at)| lineage == known.position.lineage && at.elapsed() < LONGEST_TRUST);
        let conn = self.connection.conn().ok()?;
        // A new cluster may have got its id after the session has connected. The session asks again only together with VERSION.
        let cluster = shared_state::watch(conn, self.deadline)
            .and_then(|()| conn.cluster((!is_comparable).into(), self.deadline));
        self.cluster = cluster.map_err(|broken| self.failure = Some(not_run(&broken))).ok()?;
        let applied = conn.published(match place {
            Place::Leader => Published::Current,
            Place::Copy => Published::Applied,
        });
        if is_comparable && (applied.is_some_and(|it| it <= known.position.index) || !keeps("worker_proof")) {
            return Some(known);
        }
        let request = Request::Version {
            lineage: known.position.lineage,
            index: known.position.index,
            term: 0,
        };
        let (position, state) = self.ask(&request, |answer| match answer {
            Response::Version(update) => Some((update.position, pool::fill(database, |it| it.learn(&known, update)))),
            _ => None,
        })?;
        self.connection.worker().lineage = Some((position.lineage, Instant::now()));
        self.connection.conn().ok()?.note_version(position.index);
        state
    }
}

pub(super) struct View<'a, 'b> {
    node: &'a mut Node<'b>,
    database: u64,
    state: State,
    /// The header as SQLite sees it, and the size in pages.
    header: [u8; HEADER_SIZE],
    size: u32,
    read_ahead: ReadAhead,
    is_loading_schema: bool,
}

impl<'a, 'b> View<'a, 'b> {
    pub(super) fn current(node: &'a mut Node<'b>, database: u64, known: State, place: Place) -> Option<Self> {
        Some(Self {
            state: node.current_state(database, known, place)?,
            node,
            database,
            header: [0; HEADER_SIZE],
            size: 1,
            read_ahead: ReadAhead::default(),
            is_loading_schema: false,
        })
    }

    pub(super) fn query(mut self, mut lent: Lent, sql: &str, request: &[u8], describes: bool) -> Option<Answer> {
        let kept = lent.0.as_mut()?;
        match kept.shown {
            Some((state, header, size)) if state.has_content_of(&self.state) => {
                (self.header, self.size) = (header, size);
            }
            shown => {
                // A new counter makes SQLite drop its own pages.
                kept.counter = kept.counter.wrapping_add(1);
                let first = self.read_header(kept.counter)?;
                let changes = pool::with(self.database, |it| it.schema_changes)?;
                // The cookie of a deleted database starts again, but its history differs.
                let has_schema = shown.is_some_and(|(state, header, _)| {
                    state.has_history_of(&self.state) && cookie(&header) == cookie(&self.header)
                });
                if !has_schema || changes != kept.schema_changes || kept.schema_root != first[HEADER_SIZE..] {
                    (kept.reader, kept.schema_root) = (None, first[HEADER_SIZE..].to_vec());
                }
                (kept.shown, kept.schema_changes) = (Some((self.state, self.header, self.size)), changes);
            }
        }
        if kept.reader.is_none() {
            self.is_loading_schema = true;
            kept.reader = Reader::open(&mut self);
            self.is_loading_schema = false;
        }
        kept.reader.as_mut()?.query(&mut self, sql, request, describes)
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
        let is_cached = pool::with(database, |it| {
            if self.is_loading_schema && number != 1 {
                it.schema_pages.insert(number);
            }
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
        self.node.parsed += u32::from(self.is_loading_schema);
        let number = (position / PAGE_SIZE as u64 + 1) as u32;
        if position >= self.size() || self.read_page(number, page).is_none() {
            return false;
        }
        if number == 1 {
            page[..HEADER_SIZE].copy_from_slice(&self.header);
        }
        true
    }
}
