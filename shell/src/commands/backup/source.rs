//! Reads one database of a cluster as pages, from leaders with and without the page interface.

use std::fs::File;
use std::io::Read;

use dqlitepy::{Client, Connection as Session, ErrorKind, Version};

use super::clock::Time;
use super::databases;
use super::format::PAGE;
use super::temporary::TemporaryFile;
use crate::connect::Connection;
use crate::failure::{Failure, Result};
use crate::terminal::Progress;

/// The error of a leader that cannot send pages.
const NO_PAGES: ErrorKind = ErrorKind::Sqlite(12);

/// What a read found.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// None from a leader without the page interface.
    pub(super) version: Option<Version>,
    pub(super) pages: u32,
    /// All pages were passed, not only the changed ones.
    pub(super) is_complete: bool,
    /// The database has no content, like one that was only opened or was deleted.
    pub(super) is_empty: bool,
    /// The state has every write that was acknowledged before this time.
    pub(super) asked: Time,
    /// The state has no write that began after this time.
    pub(super) answered: Time,
}

/// Receives a page's number and content, in rising order.
pub(super) type Take<'a> = &'a mut dyn FnMut(u32, &[u8]) -> Result<()>;

pub(super) struct Source {
    session: Session,
    client: Client,
}

impl Source {
    pub(super) fn open(connection: &Connection, database: &str) -> Result<Self> {
        Ok(Self {
            session: databases::open(connection, database)?,
            client: databases::client(connection)?,
        })
    }

    /// The current leader's address; empty if there is none. The session may still name an earlier one.
    pub(super) fn leader(&self) -> String {
        self.client.leader().unwrap_or_default()
    }

    /// Reads one consistent state: the pages changed after `since`, or all pages.
    pub(super) fn read(&self, since: Option<Version>, take: Take<'_>, progress: Progress<'_>) -> Result<Reading> {
        let asked = Time::now();
        let mut pages = Pages {
            take,
            last: 0,
            count: 0,
            has_empty_header: false,
        };
        let (mut answered, mut failure) = (None, None);
        let snapshot = self.session.read_pages(since, |run| {
            answered.get_or_insert_with(Time::now);
            failure = pages.pass(run.first_page, run.bytes).err();
            failure.is_none() && progress(bytes(pages.last), bytes(run.snapshot.pages))
        });
        if let Some(failure) = failure {
            return Err(failure);
        }
        let (version, size, is_complete) = match snapshot {
            Ok(snapshot) => (Some(snapshot.version), snapshot.pages, snapshot.is_complete),
            Err(error) if error.kind() == NO_PAGES => {
                answered = Some(self.read_dump(&mut pages, progress)?);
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
            answered: answered.unwrap_or_else(Time::now).next(),
        })
    }

    /// Returns the time at which the dump had arrived.
    fn read_dump(&self, pages: &mut Pages<'_>, progress: Progress<'_>) -> Result<Time> {
        let dump = TemporaryFile::new()?;
        self.session.dump_with(dump.path(), progress)?;
        let answered = Time::now();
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
}

fn bytes(pages: u32) -> u64 {
    u64::from(pages) * PAGE as u64
}

/// Splits runs into pages and checks their order.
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
