//! Runs a watched query in a read-only transaction, and asks the node which pages it has read. [protocol 5.18]
//!
//! The transaction keeps the query, the schema and that question on one connection and one state, and refuses functions that write.

use std::collections::VecDeque;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::time::Instant;

use super::board::{Footprint, Job, Reading, Schema, is_passing, too_slow};
use super::vet::{self, Basis, Views};
use crate::client::ChangeFeed;
use crate::db::handles::bound_statement::{BoundStatement, as_values};
use crate::db::session::call::Call;
use crate::db::session::connection::rows::each_value;
use crate::db::session::failure::{ended, not_run, refused, unexpected};
use crate::db::session::part::Part;
use crate::db::session::{Keep, Session};
use crate::db::sql::Statement;
use crate::db::sql::value::{TOO_BIG, check_count};
use crate::error::{Error, Result};
use crate::memory;
use crate::wire::{Params, Request, Response, Rows, Value};

/// Lists the views. `length(sql)` makes SQLite read the texts of tables and indexes too, so that the footprint has all pages of the
/// schema.
const VIEWS: &str = "SELECT name, sql FROM sqlite_master WHERE CASE type WHEN 'view' THEN 1 ELSE length(sql) < 0 END";

/// SQLITE_CONSTRAINT_FUNCTION, with which FOOTPRINT says that a statement has read the clock.
const HAS_READ_CLOCK: u64 = 1043;

pub(super) struct Runner {
    session: Session,
    /// Equal for all runners of a hub. Its random key keeps writers from choosing rows with the same hash.
    hashes: RandomState,
    /// Whether the node is believed to record the pages that the session's connection reads.
    is_recorded: bool,
}

impl Runner {
    pub(super) fn new(session: Session, hashes: RandomState) -> Self {
        Self {
            session,
            hashes,
            is_recorded: false,
        }
    }

    pub(super) fn run(&mut self, job: &Job, deadline: Instant) -> Result<Reading> {
        let owner = job.query.session();
        // The watcher's session may have been restricted since it has joined the hub.
        let restriction = owner.restriction();
        if std::mem::replace(&mut self.session.settings.restriction, restriction) != restriction {
            self.disconnect("the next watcher has other rights");
        }
        self.start_recording(deadline)?;
        let began = Instant::now();
        let error = match self.in_transaction(deadline, |runner| runner.read(job, deadline)) {
            Err(error) if is_passing(&error) => error,
            result => return result,
        };
        // Blame the query only if the node answers a new connection, because a silent node uses up the time too.
        let (now, timeout) = (Instant::now(), owner.timeout());
        let has_used_time = now + ChangeFeed::PAUSE >= deadline && now - began >= timeout / 2;
        match has_used_time && self.start_recording(now + ChangeFeed::QUESTION).is_ok() {
            true => Err(too_slow(timeout)),
            false => Err(error),
        }
    }

    pub(super) fn disconnect(&mut self, reason: &str) {
        self.session.drop_connection(reason);
        self.is_recorded = false;
    }

    fn start_recording(&mut self, deadline: Instant) -> Result<()> {
        if !self.is_recorded {
            self.in_transaction(deadline, |runner| runner.footprint(deadline))?;
            self.is_recorded = true;
        }
        Ok(())
    }

    fn in_transaction<T>(&mut self, deadline: Instant, body: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let begun = self.session.exec(&Statement::of("BEGIN READ ONLY"), deadline);
        let done = begun.and_then(|_| body(self));
        if done.is_err() {
            // Disconnect, because rows of the failed query may still be on their way.
            self.disconnect("a watched query has failed");
        }
        self.session.roll_back(deadline);
        done
    }

    fn read(&mut self, job: &Job, deadline: Instant) -> Result<Reading> {
        let schema = job.schema.is_none().then(|| self.schema(deadline)).transpose()?;
        let no_views = Views::new();
        let views = job
            .schema
            .as_deref()
            .or(schema.as_ref())
            .map_or(&no_views, |it| &it.views);
        let basis = vet::check(job.query.sql.text(), job.query.first(), views)?;
        let parts = self.rows(&job.query, deadline)?;
        let pages = self.footprint(deadline)?.filter(|_| basis == Basis::Pages);
        Ok(Reading {
            hash: hash(&parts, self.hashes.build_hasher())?,
            parts,
            pages,
            schema,
        })
    }

    fn schema(&mut self, deadline: Instant) -> Result<Schema> {
        self.session.settings.max_result = u64::MAX;
        let (mut texts, mut views) = (Vec::new(), Views::new());
        let mut take = |_, value: Value<'_>| {
            texts.push(match value {
                Value::Text(bytes) | Value::Blob(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                _ => String::new(),
            });
            Ok(())
        };
        let sink = &mut |rows: &mut Rows<'_>| each_value(rows, &mut take);
        self.session.query(&Statement::of(VIEWS), sink, deadline)?;
        while let (Some(sql), Some(name)) = (texts.pop(), texts.pop()) {
            views.insert(name.to_ascii_lowercase(), sql);
        }
        let pages = self.footprint(deadline)?;
        Ok(Schema { views, pages })
    }

    fn rows(&mut self, query: &BoundStatement, deadline: Instant) -> Result<VecDeque<Part>> {
        let (session, statement, values) = (&mut self.session, query.sql.get(), as_values(query.first())?);
        let (most, mut size, mut parts) = (query.session().max_result(), 0, VecDeque::new());
        session.settings.max_result = most;
        check_count(session.compile(&statement, deadline)?, values.len())?;
        let mut part = Part::empty();
        session.start(&statement, Params::new(&values), Keep::Yes, 0, &mut part, deadline)?;
        loop {
            size += part.size() as u64;
            if size > most {
                let text = format!("the result has more than {most} bytes, the limit of this session");
                return Err(Error::sql(TOO_BIG, text));
            }
            let is_last = part.is_last();
            (parts.try_reserve(1)).map_err(|_| memory::none_for(size_of::<Part>(), "rows"))?;
            parts.push_back(std::mem::take(&mut part));
            if is_last {
                return Ok(parts);
            }
            session.next_rows(&statement, &mut part, deadline)?;
        }
    }

    /// Returns the pages that the open transaction has read so far. Fails if it has read the clock.
    fn footprint(&mut self, deadline: Instant) -> Result<Footprint> {
        let (mut pages, mut has_read_clock): (Footprint, _) = (None, false);
        let mut ask = |session: &mut Session| {
            let (conn, request) = (session.connection().conn()?, Request::Footprint { unused: 0 });
            if !conn.reports_changes(deadline).map_err(|broken| not_run(&broken))? {
                return Ok(());
            }
            match conn.call(&request, deadline) {
                Ok(Response::Footprint(words)) => {
                    pages = words.map(|all| all.iter().map(|it| u64::from_le_bytes(*it) as u32).collect());
                    Ok(())
                }
                Ok(Response::Failure {
                    code: HAS_READ_CLOCK, ..
                }) => {
                    has_read_clock = true;
                    Ok(())
                }
                Ok(Response::Failure { code, message }) => Err(refused(&Statement::READ, code, message)),
                Ok(other) => Err(unexpected(&Statement::READ, request.name(), &other)),
                Err(broken) => Err(ended(&Statement::READ, broken)),
            }
        };
        self.session
            .execute(&Statement::READ, &mut Call::Requests(&mut ask), deadline)?;
        if has_read_clock {
            return Err(vet::refusal("the clock, as a date function does for the text 'now'"));
        }
        // Each transaction that reads at all reads page 1. Without it, the recording has begun only now.
        Ok(pages.filter(|pages| pages.first() == Some(&1)))
    }
}

/// Hashes the names and the values. The raw bytes would not do, because nodes divide a result into messages at different places.
fn hash(parts: &VecDeque<Part>, mut hasher: DefaultHasher) -> Result<u64> {
    parts.front().map(Part::names).hash(&mut hasher);
    for part in parts {
        let mut rows =
            Rows::parse(part.body()).map_err(|it| Error::internal(format!("the rows make no sense: {it}")))?;
        each_value(&mut rows, &mut |_, value| {
            std::mem::discriminant(&value).hash(&mut hasher);
            match value {
                Value::Null => {}
                Value::Integer(number) | Value::UnixTime(number) => number.hash(&mut hasher),
                Value::Real(number) => number.to_bits().hash(&mut hasher),
                Value::Boolean(number) => number.hash(&mut hasher),
                Value::Text(bytes) | Value::Blob(bytes) | Value::Iso8601(bytes) => bytes.hash(&mut hasher),
            }
            Ok(())
        })?;
    }
    Ok(hasher.finish())
}
