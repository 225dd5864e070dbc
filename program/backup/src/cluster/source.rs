//! What a backup reads from a cluster: the list of its databases, and their pages.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use dqlitepy::{Connection as Session, ErrorKind, PageRun, Version};
use dqlitepy_base::failure::{Cause, Failure, Result};

use super::connection::{Connection, text_rows};
use super::databases::{self, Listed};
use crate::format::names::{ClusterId, PAGE};
use crate::format::paths::CATALOG;
use crate::moment::Moment;
use crate::progress::Progress;
use crate::temporary::TemporaryFile;

pub const CLAIM_DATABASE: &str = dqlitepy_common::reserved::RESTORE_CLAIM;

/// The error of a leader that cannot send pages.
const NO_PAGES: ErrorKind = ErrorKind::Sqlite(12);
const CORRUPT: Cause = Cause::Library(ErrorKind::Sqlite(11));

/// What the leader says about the whole cluster, in one request however many databases there are.
#[derive(Clone)]
pub struct Survey {
    /// The survey reflects every write that was acknowledged before this moment.
    pub asked: Moment,
    pub cluster: ClusterId,
    /// The leader's address.
    pub leader: String,
    /// The leader's term; 0 from go-dqlite.
    pub term: u64,
    /// The last entry of the raft log that the leader has applied. This and `databases` are None from go-dqlite.
    pub index: Option<u64>,
    pub databases: Option<BTreeMap<String, Listed>>,
}

impl Survey {
    pub fn find(&self, database: &str) -> Option<&Listed> {
        self.databases.as_ref()?.get(database)
    }

    /// Whether the leader has listed its databases, and this one is not among them.
    pub fn lacks(&self, database: &str) -> bool {
        self.databases.is_some() && self.find(database).is_none()
    }

    pub fn has_tables(&self) -> bool {
        self.databases.iter().flat_map(BTreeMap::values).any(Listed::has_tables)
    }

    /// Returns a log index after which no entry has changed a database with tables.
    pub fn last_write(&self) -> Option<u64> {
        let listed = self.databases.as_ref()?.values().filter(|it| it.has_tables());
        listed.map(|it| it.version).max()
    }

    /// Whether the database is certainly the same as after the log entry `index`.
    pub fn shows_no_change(&self, database: &str, index: u64) -> bool {
        let (Some(applied), Some(listed)) = (self.index, self.find(database)) else {
            return false;
        };
        (listed.version..=applied).contains(&index)
    }
}

/// The last entry of a raft log.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    pub index: u64,
    /// None if a release before 0.11 has made the recovery, or has passed the cluster's identity on.
    pub term: Option<u64>,
}

/// What a read of one database found.
#[derive(Clone, Copy)]
pub struct Reading {
    /// None from go-dqlite, which sends only dumps.
    pub version: Option<Version>,
    /// The database's size in pages.
    pub pages: u32,
    /// All pages were passed, not only the changed ones.
    pub is_complete: bool,
    /// The database has no content, like one that was only opened or was deleted.
    pub is_empty: bool,
    /// The state has every write that was acknowledged before this moment.
    pub asked: Moment,
    /// The state has no write that began after this moment.
    pub answered: Moment,
}

/// The state of all databases at one index of the log, which the leader keeps until this is dropped.
pub struct Hold {
    pub index: u64,
    /// As in `Reading`.
    pub asked: Moment,
    pub answered: Moment,
    is_abandoned: AtomicBool,
    _session: Mutex<Option<Session>>,
}

impl Hold {
    pub fn new(index: u64, asked: Moment, session: Option<Session>) -> Self {
        Self {
            index,
            asked,
            answered: Moment::now(),
            is_abandoned: AtomicBool::new(false),
            _session: Mutex::new(session),
        }
    }

    /// Gives a read at this hold the times of the hold. After a failure the leader may no longer have it.
    pub fn date(&self, read: Result<Reading>) -> Result<Reading> {
        Ok(Reading {
            asked: self.asked,
            answered: self.answered,
            ..read.inspect_err(|_| self.abandon())?
        })
    }

    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
    }

    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::SeqCst)
    }
}

/// Receives a page's number and content, in rising order.
pub type Take<'a> = &'a mut dyn FnMut(u32, &[u8]) -> Result<()>;

/// A cluster that is backed up. The model test has a simulated one.
pub trait Source: Send + Sync {
    fn survey(&self) -> Result<Survey>;

    /// Like `survey`, but opens no database, so it works while a node holds its clients back. The list of databases and the index
    /// may be outdated.
    fn glance(&self) -> Result<Survey> {
        self.survey()
    }

    /// Returns the current leader's address.
    fn leader(&self) -> Result<String>;

    /// Returns the addresses of all members.
    fn members(&self) -> Result<Vec<String>>;

    /// Returns the clusters that this one was recovered from, each with the end of the log that it got, if that is known.
    fn recovered_from(&self) -> Result<BTreeMap<ClusterId, Option<LogEnd>>>;

    /// Makes the leader keep the present state of all databases.
    fn hold(&self, cluster: ClusterId) -> Result<Hold>;

    /// Reads one consistent state: the pages changed after `since`, or all pages. Fails if another cluster than
    /// `cluster` answers, unless that is `UNKNOWN`. `at` is the index of a hold, or None for the present state.
    fn read(
        &self,
        cluster: ClusterId,
        database: &str,
        since: Option<Version>,
        at: Option<u64>,
        take: Take<'_>,
        progress: Progress<'_>,
    ) -> Result<Reading>;
}

/// A real cluster. Between calls it keeps at most one connection.
pub struct Remote {
    connection: Connection,
    /// What the last survey has left for the next one.
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    /// The name of any database of the cluster, and a session on it.
    session: Option<(String, Session)>,
    index: Option<u64>,
}

impl Remote {
    pub fn new(connection: Connection) -> Self {
        Self {
            connection,
            memory: Mutex::default(),
        }
    }

    fn open(&self, cluster: ClusterId, database: &str) -> Result<Session> {
        let pin = cluster.known().map(|cluster| format!(",cluster_id={cluster}"));
        let connection = Connection {
            addresses: format!("{}{}", self.connection.addresses, pin.unwrap_or_default()),
            ..self.connection
        };
        databases::open(&connection, database)
    }

    fn ask(&self, leader: String, asked: Moment) -> Result<Survey> {
        let status = self.connection.client()?.status(&leader)?;
        let listed = databases::listed_in(&status).map(|listed| {
            let listed = listed.into_iter().filter(|database| database.name != CLAIM_DATABASE);
            listed.map(|database| (database.name.clone(), database)).collect()
        });
        let cluster = status["cluster_id"].as_str().and_then(|id| ClusterId::parse(id).ok());
        Ok(Survey {
            asked,
            cluster: cluster.unwrap_or(ClusterId::UNKNOWN),
            leader,
            term: status["term"].as_u64().unwrap_or(0),
            index: status["applied_index"].as_u64(),
            databases: listed,
        })
    }

    /// A node reports its status even if it has just lost its leadership, or has not applied all of the log yet. A query
    /// rules both out, but it needs a database, and opening a new name would create one.
    fn survey_with(&self, memory: &mut Memory) -> Result<Survey> {
        let asked = Moment::now();
        let (name, session) = match memory.session.take() {
            Some(session) => session,
            None => {
                let survey = self.ask(self.leader()?, asked)?;
                let listed = survey.databases.iter().flat_map(BTreeMap::values);
                let Some(name) = listed.max_by_key(|it| it.has_tables()).map(|it| it.name.clone()) else {
                    return Ok(survey);
                };
                let session = databases::open(&self.connection, &name)?;
                (name, session)
            }
        };
        match text_rows(&session, "SELECT 1") {
            Err(failure) if failure.cause != CORRUPT => return Err(failure),
            _ => {}
        }
        let survey = self.ask(session.leader()?, asked)?;
        // The members may have changed without a write. The library remembers them when it connects, and the survey holds anyway.
        if std::mem::replace(&mut memory.index, survey.index) != survey.index {
            let _ = self.leader();
        }
        // An open session would keep traces of a deleted database.
        if survey.find(&name).is_some_and(Listed::has_tables) {
            memory.session = Some((name, session));
        }
        Ok(survey)
    }
}

impl Source for Remote {
    fn glance(&self) -> Result<Survey> {
        let asked = Moment::now();
        self.ask(self.leader()?, asked)
    }

    fn survey(&self) -> Result<Survey> {
        let mut memory = self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        self.survey_with(&mut memory)
            .inspect_err(|_| *memory = Memory::default())
    }

    fn leader(&self) -> Result<String> {
        Ok(self.connection.client()?.leader()?)
    }

    fn members(&self) -> Result<Vec<String>> {
        let members = self.connection.client()?.members()?;
        Ok(members.into_iter().map(|member| member.address).collect())
    }

    fn recovered_from(&self) -> Result<BTreeMap<ClusterId, Option<LogEnd>>> {
        let client = self.connection.client()?;
        let status = client.status(&client.leader()?)?;
        let ids = status["recovered_from"].as_array().into_iter().flatten();
        let source = |(at, id): (usize, &serde_json::Value)| {
            let term = status["recovered_terms"][at].as_u64();
            let end = status["recovered_at"][at].as_u64().map(|index| LogEnd { index, term });
            Some((ClusterId::parse(id.as_str()?).ok()?, end))
        };
        Ok(ids.enumerate().filter_map(source).collect())
    }

    fn read(
        &self,
        cluster: ClusterId,
        database: &str,
        since: Option<Version>,
        at: Option<u64>,
        take: Take<'_>,
        progress: Progress<'_>,
    ) -> Result<Reading> {
        read_pages(&self.open(cluster, database)?, since, at, take, progress)
    }

    fn hold(&self, cluster: ClusterId) -> Result<Hold> {
        let (session, asked) = (self.open(cluster, CATALOG)?, Moment::now());
        Ok(Hold::new(session.hold_databases()?, asked, Some(session)))
    }
}

fn read_pages(
    session: &Session,
    since: Option<Version>,
    at: Option<u64>,
    take: Take<'_>,
    progress: Progress<'_>,
) -> Result<Reading> {
    let asked = Moment::now();
    let mut pages = Pages {
        take,
        last: 0,
        count: 0,
        has_empty_header: false,
    };
    let (mut answered, mut failure) = (None, None);
    let pass = |run: PageRun<'_>| {
        answered.get_or_insert_with(Moment::now);
        failure = pages.pass(run.first_page, run.bytes).err();
        failure.is_none() && progress(bytes(pages.last), bytes(run.snapshot.pages))
    };
    let snapshot = match at {
        Some(index) => session.read_pages_at(index, since, pass),
        None => session.read_pages(since, pass),
    };
    if let Some(failure) = failure {
        return Err(failure);
    }
    let (version, size, is_complete) = match snapshot {
        Ok(snapshot) => (Some(snapshot.version), snapshot.pages, snapshot.is_complete),
        Err(error) if error.kind() == NO_PAGES && at.is_none() => {
            answered = Some(read_dump(session, &mut pages, progress)?);
            (None, pages.last, true)
        }
        Err(error) => return Err(error.into()),
    };
    if pages.last > size || (is_complete && pages.count != size) {
        return Err(Failure::new(format!(
            "the leader sent {} pages of a database with {size}",
            pages.count
        )));
    }
    Ok(Reading {
        version,
        pages: size,
        is_complete,
        is_empty: size == 0 || (size == 1 && pages.has_empty_header),
        asked,
        answered: answered.unwrap_or_else(Moment::now),
    })
}

/// Passes all pages of a dump, and returns the moment at which the dump had arrived.
fn read_dump(session: &Session, pages: &mut Pages<'_>, progress: Progress<'_>) -> Result<Moment> {
    let dump = TemporaryFile::new()?;
    session.dump_with(dump.path(), progress)?;
    let answered = Moment::now();
    let failed = |error| Failure::new(format!("cannot read {}: {error}", dump.path()));
    let mut file = File::open(dump.path()).map_err(failed)?;
    let mut run = Vec::new();
    loop {
        run.clear();
        if (&mut file)
            .take(64 * PAGE as u64)
            .read_to_end(&mut run)
            .map_err(failed)?
            == 0
        {
            return Ok(answered);
        }
        pages.pass(pages.last + 1, &run)?;
    }
}

fn bytes(pages: u32) -> u64 {
    u64::from(pages) * PAGE as u64
}

/// Splits runs of consecutive pages into single pages, and checks their order.
struct Pages<'a> {
    take: Take<'a>,
    last: u32,
    count: u32,
    has_empty_header: bool,
}

impl Pages<'_> {
    fn pass(&mut self, first: u32, run: &[u8]) -> Result<()> {
        let (pages, rest) = run.as_chunks::<PAGE>();
        if !rest.is_empty() || (first <= self.last && !pages.is_empty()) {
            return Err(Failure::new("the leader sent pages of an unexpected size or order"));
        }
        for (page, number) in pages.iter().zip(first..=u32::MAX) {
            if number == 1 {
                // user_version, application_id, and the number of rows in the schema.
                self.has_empty_header = [60..64, 68..72, 103..105].into_iter().flatten().all(|at| page[at] == 0);
                // Rollback mode instead of WAL mode: a copy then opens without further files, also read-only.
                let mut page = *page;
                page[18..20].fill(1);
                (self.take)(number, &page)?;
            } else {
                (self.take)(number, page)?;
            }
            self.last = number;
            self.count += 1;
        }
        Ok(())
    }
}
