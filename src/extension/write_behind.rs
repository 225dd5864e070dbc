//! Decides whether a statement may run behind commits that are not durable yet (docs/internals/adr/0018). It must not be able to
//! show their rows to the program, not even by an error: SQLite lets no VFS replace the error of a statement.

use dqlitepy_common::sql::Tokens;

use super::database::{Database, Snapshot};
use super::host::{Host, Running};
use super::rehearsal::Rehearsal;
use super::schema::Cookie;
use crate::error::{Kind, Result};
use crate::pages::{self, Field, PAGE_SIZE, Page};

/// After a statement has changed nothing behind other commits, so many statements wait for them in the usual way.
const PAUSE: u32 = 100;
/// After a wait for the write lock, so many statements expect other writers. A lone writer has nothing to gain.
const EXPECTING: u32 = 100;
/// Limits for the work of a rehearsal: the bytes of a statement, and the pages of the schema.
const LONGEST_SQL: usize = 16 << 10;
const LARGEST_SCHEMA: usize = 128;

#[derive(Default)]
pub(super) struct WriteBehind {
    /// The connection's `Cookie::identity`. If the schema is another one by now, SQLite ends the statement before it reads a row.
    schema: Option<(u32, u32)>,
    /// The last statement that was rehearsed with that schema, and the result.
    last: Option<(String, bool)>,
    expecting: u32,
    pause: u32,
}

impl WriteBehind {
    pub(super) fn follow(&mut self, cookie: &Cookie) {
        if self.schema != cookie.identity() {
            (self.schema, self.last) = (cookie.identity(), None);
        }
    }

    pub(super) fn note_wait(&mut self) {
        self.expecting = EXPECTING;
    }

    pub(super) fn pause(&mut self) {
        self.pause = PAUSE;
    }

    pub(super) fn allows(&mut self, database: &Database, running: Running<'_>, host: &dyn Host) -> Result<bool> {
        (self.pause, self.expecting) = (self.pause.saturating_sub(1), self.expecting.saturating_sub(1));
        let is_candidate = self.expecting > 0
            && self.pause == 0
            && self.schema.is_some()
            && running.sql.len() <= LONGEST_SQL
            && host.can_run_again()
            && changes_rows(running.sql);
        let Some(Ok(sql)) = is_candidate.then(|| str::from_utf8(running.sql)) else {
            return Ok(false);
        };
        if let Some((_, verdict)) = self.last.as_ref().filter(|(last, _)| last == sql) {
            return Ok(*verdict);
        }
        if database.rehearsal.lock().0 != self.schema {
            let mut snapshot = Snapshot::take(database, None)?;
            let copied = copy_schema(database, &mut snapshot);
            snapshot.release(database);
            match copied {
                Err(error) if error.kind() == Kind::Stale => return Ok(false),
                copied => copied?,
            }
        }
        let (schema, rehearsal) = &*database.rehearsal.lock();
        let verdict =
            *schema == self.schema && rehearsal.as_ref().is_some_and(|it| it.hides_rows(sql).unwrap_or(false));
        self.last = Some((sql.to_owned(), verdict));
        Ok(verdict)
    }
}

fn changes_rows(sql: &[u8]) -> bool {
    let verb = Tokens::new(sql).next();
    verb.is_some_and(|verb| ["insert", "replace", "update", "delete"].iter().any(|it| verb.is(it)))
}

/// Gives the database a rehearsal with the snapshot's schema.
fn copy_schema(database: &Database, snapshot: &mut Snapshot) -> Result<()> {
    let (state, size) = (snapshot.state, snapshot.size(database)?);
    let mut read = |number: u32, page: &mut Page| snapshot.read(database, number, 0, page);
    let (mut first, mut cookie) = ([0; PAGE_SIZE], Cookie::default());
    read(1, &mut first)?;
    cookie.follow(state, Field::SchemaVersion.get(&first), size, &mut read)?;
    let (mut outcome, mut budget) = (Ok(()), 0..LARGEST_SCHEMA);
    let definitions = pages::definitions(&mut |number, page| {
        budget.next().filter(|_| (1..=size).contains(&number))?;
        outcome = read(number, page);
        outcome.is_ok().then_some(())
    });
    outcome?;
    let mut shared = database.rehearsal.lock();
    if shared.0 != cookie.identity() {
        *shared = (cookie.identity(), definitions.and_then(|it| Rehearsal::new(&it)));
    }
    Ok(())
}
