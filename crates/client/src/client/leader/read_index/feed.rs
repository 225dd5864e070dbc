//! Follows the changes of one database on one connection to the leader. [protocol 5.18]
//!
//! The leader answers CHANGES when the database has changed. A leader of 0.10 or of go-dqlite lacks that request, and has to be
//! polled with `PRAGMA data_version`, whose value changes whenever another connection commits.

use std::time::{Duration, Instant};

use super::UNKNOWN_REQUEST;
use crate::client::connection::queries::unexpected;
use crate::client::connection::{Broken, Conn};
use crate::error::{Error, Result};
use crate::wire::{Changes, Params, Request, Response, Value};

/// The pages that changes of a database have overwritten or cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Touched {
    /// In ascending order. Page 1 is left out if only its size, its free list or its counters have changed.
    Pages(Vec<u32>),
    /// Any page may have changed.
    All,
}

/// Reports the changes of one database. It must not be used after an error.
pub struct ChangeFeed {
    conn: Conn,
    source: Source,
}

enum Source {
    Pushed(Pushed),
    /// The last `data_version`. Those values are comparable only within one connection.
    Polled(Option<i64>),
}

/// The arguments of CHANGES, and what the leader has last answered to it.
#[derive(Default)]
struct Pushed {
    database: String,
    flags: u64,
    /// None before the first answer.
    index: Option<u64>,
    version: u64,
    lineage: u64,
    first_page: u64,
    /// Whether the last answer has reported a change, which only a leader with a majority can make.
    is_active: bool,
}

impl ChangeFeed {
    /// How long the leader delays its answer if nothing changes. The client then checks that this node still leads.
    pub const WAIT: Duration = Duration::from_secs(1);
    /// The time limit for a question, including that wait or the search for the leader.
    pub const QUESTION: Duration = Duration::from_secs(3);
    /// The pause between two questions to a leader that has to be polled, and after a failure.
    pub const PAUSE: Duration = Duration::from_millis(50);

    /// `conn` leads to the leader. Without `wants_pages`, each change touches all pages.
    pub fn open(mut conn: Conn, database: &str, wants_pages: bool, deadline: Instant) -> Result<Self> {
        if conn.reports_changes(deadline).map_err(Broken::into_error)? {
            let source = Source::Pushed(Pushed {
                database: database.to_owned(),
                flags: if wants_pages { Changes::WANTS_PAGES } else { 0 },
                ..Pushed::default()
            });
            return Ok(Self { conn, source });
        }
        let request = Request::Open {
            name: database.as_bytes(),
            flags: 0,
            vfs: b"volatile",
        };
        let source = Source::Polled(None);
        match conn.call(&request, deadline).map_err(Broken::into_error)? {
            Response::Db { .. } => Ok(Self { conn, source }),
            other => Err(unexpected("OPEN", &other)),
        }
    }

    /// Returns true if `next` never waits, so that the caller has to pause.
    pub fn is_polled(&self) -> bool {
        matches!(self.source, Source::Polled(_))
    }

    /// Returns what has changed since the last call, or None if nothing has within `wait`. The first call returns `Touched::All`
    /// at once. Without a wait, the result covers every write that was acknowledged before the call.
    pub fn next(&mut self, wait: Duration, deadline: Instant) -> Result<Option<Touched>> {
        match &mut self.source {
            Source::Pushed(pushed) => pushed.ask(&mut self.conn, wait, deadline),
            Source::Polled(seen) => {
                let current = data_version(&mut self.conn, deadline)?;
                Ok((seen.replace(current) != Some(current)).then_some(Touched::All))
            }
        }
    }

    /// Returns a log index at or after the last change that `next` has reported.
    pub(super) fn version(&mut self, deadline: Instant) -> Result<u64> {
        if let Source::Pushed(pushed) = &self.source {
            return Ok(pushed.version);
        }
        match self.conn.call(&Request::Status, deadline).map_err(Broken::into_error)? {
            Response::Status(status) => Ok(status.applied_index),
            Response::Failure {
                code: UNKNOWN_REQUEST, ..
            } => Err(Error::misuse(
                "the leader runs go-dqlite, and tells changes only to voters and stand-bys: \
                 open the session on such a node, or upgrade the leader",
            )),
            other => Err(unexpected("STATUS", &other)),
        }
    }
}

impl Pushed {
    fn ask(&mut self, conn: &mut Conn, wait: Duration, deadline: Instant) -> Result<Option<Touched>> {
        let wait = self.index.map_or(Duration::ZERO, |_| wait);
        if wait.is_zero() || !self.is_active {
            prove_leadership(conn, deadline)?;
        }
        let request = Request::Changes {
            name: self.database.as_bytes(),
            lineage: self.lineage,
            index: self.index.unwrap_or(0),
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            flags: self.flags,
        };
        match conn.call(&request, deadline).map_err(Broken::into_error)? {
            Response::Changes(changes) => Ok(self.learn(&changes)),
            other => Err(unexpected("CHANGES", &other)),
        }
    }

    fn learn(&mut self, changes: &Changes<'_>) -> Option<Touched> {
        let earlier = self.index.replace(changes.index);
        // The hash 0 means that the leader could not read the page.
        let keeps_first = changes.first_page != 0 && changes.first_page == self.first_page;
        (self.version, self.lineage, self.first_page) = (changes.version, changes.lineage, changes.first_page);
        self.is_active = earlier.is_none_or(|index| changes.version > index);
        let listed = changes.pages.filter(|_| earlier.is_some()).map(|words| {
            let numbers = words.iter().map(|word| u64::from_le_bytes(*word) as u32);
            Touched::Pages(numbers.filter(|number| *number != 1 || !keeps_first).collect())
        });
        self.is_active.then(|| listed.unwrap_or(Touched::All))
    }
}

/// Sends INDEX, which a leader answers only with a majority. A leader that is cut off would otherwise report "no change" for ever.
fn prove_leadership(conn: &mut Conn, deadline: Instant) -> Result<()> {
    let request = Request::Index {
        member: 0,
        applied: 0,
        listen_ms: 0,
    };
    match conn.call(&request, deadline).map_err(Broken::into_error)? {
        Response::Index { .. } => Ok(()),
        other => Err(unexpected("INDEX", &other)),
    }
}

fn data_version(conn: &mut Conn, deadline: Instant) -> Result<i64> {
    let request = Request::QuerySql {
        db: 0,
        sql: b"PRAGMA data_version",
        params: Params::NONE,
    };
    match conn.query(&request, deadline).map_err(Broken::into_error)? {
        Response::Rows(mut rows) => match rows.next_row().map(|found| found.then(|| rows.next_value())) {
            Ok(Some(Ok(Value::Integer(version)))) => Ok(version),
            _ => Err(Error::internal("PRAGMA data_version returned no number")),
        },
        other => Err(unexpected("QUERY_SQL", &other)),
    }
}
