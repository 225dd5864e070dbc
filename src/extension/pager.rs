//! Drives a `File` for a caller that has pages but no SQLite connection, such as a file system.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::access::Access;
use super::file::{File, Level};
use super::host::{Host, Intent, Place, Running};
use crate::client::Connector;
use crate::error::{Error, Result};
use crate::log;
use crate::pages::{self, Field, PAGE_SIZE};
use crate::settings::Settings;

/// How far a commit may extend a database without writing the pages. SQLite skips only those that it has freed again.
const MOST_SKIPPED: u64 = 1 << 20;

pub(crate) struct Pager(Mutex<State>);

struct State {
    file: File,
    level: Level,
    /// The change counter and the size in pages when the write lock was taken.
    counter: u32,
    pages: u64,
    written: u64,
}

impl Pager {
    /// The pagers with the same `node` share their caches and sessions.
    pub(crate) fn open(node: u64, connector: Arc<Connector>, database: &str, fences: &str) -> Result<Self> {
        let settings = Settings::of_node(node, database, fences)?;
        Access::of(&settings.cluster)?.adopt(connector);
        Ok(Self(Mutex::new(State {
            file: File::open(settings, false)?,
            level: Level::None,
            counter: 0,
            pages: 0,
            written: 0,
        })))
    }

    /// Raises or lowers the lock. After an error it is as before.
    pub(crate) fn lock(&self, level: Level, wait: Duration) -> Result<()> {
        let state = &mut *self.0.lock();
        let before = state.level;
        if level > before {
            state.raise(level, wait).inspect_err(|_| state.lower(before))?;
        } else if level < before {
            state.lower(level);
        }
        Ok(())
    }

    /// Takes a snapshot with a guessed write lock, which `lock` claims.
    pub(crate) fn guess(&self, wait: Duration) -> Result<()> {
        let state = &mut *self.0.lock();
        if state.level != Level::None {
            return Err(Error::invalid(
                "level 3 takes a new snapshot: lower the lock to 0 first",
            ));
        }
        state.file.lock(Level::Read, &Caller::new(Intent::Guess, wait))?;
        state.level = Level::Read;
        Ok(())
    }

    pub(crate) fn read(&self, first: u32, into: &mut [u8]) -> Result<()> {
        let state = &mut *self.0.lock();
        let positions = positions(first, into.len())?;
        state.require(Level::Read)?;
        for (position, page) in positions.zip(into.chunks_mut(PAGE_SIZE)) {
            if !state.file.read(position, page)? {
                page.fill(0);
            }
        }
        Ok(())
    }

    pub(crate) fn write(&self, first: u32, bytes: &[u8]) -> Result<()> {
        let state = &mut *self.0.lock();
        let positions = positions(first, bytes.len())?;
        state.require(Level::Write)?;
        state.written += (bytes.len() / PAGE_SIZE) as u64;
        let written = (positions.zip(bytes.chunks(PAGE_SIZE))).try_for_each(|(at, page)| state.file.write(at, page));
        written.inspect_err(|_| state.lower(Level::Read))
    }

    pub(crate) fn commit(&self, pages: u32) -> Result<()> {
        let state = &mut *self.0.lock();
        state.require(Level::Write)?;
        let committed = state.commit(pages);
        state.lower(Level::Read);
        committed
    }
}

impl State {
    fn raise(&mut self, level: Level, wait: Duration) -> Result<()> {
        let caller = Caller::new(
            if level == Level::Write {
                Intent::Write
            } else {
                Intent::Read
            },
            wait,
        );
        self.file.lock(Level::Read, &caller)?;
        if level == Level::Write {
            self.file.lock(level, &caller)?;
            let mut counter = [0; 4];
            self.file.read(Field::ChangeCounter as u64, &mut counter)?;
            self.counter = u32::from_be_bytes(counter);
            (self.pages, self.written) = (self.file.size() / PAGE_SIZE as u64, 0);
        }
        self.level = level;
        Ok(())
    }

    fn lower(&mut self, level: Level) {
        // The only error says that written pages are discarded.
        let _ = self.file.unlock(level);
        self.level = level;
    }

    fn require(&self, level: Level) -> Result<()> {
        match self.level >= level {
            true => Ok(()),
            false => Err(Error::misuse(
                "the pager lacks the lock for this call: take it with dqlitepy_pager_lock",
            )),
        }
    }

    /// Completes page 1 as SQLite does in a commit with a rollback journal.
    fn commit(&mut self, size: u32) -> Result<()> {
        if size == 0 || u64::from(size) > self.pages + self.written + MOST_SKIPPED {
            return Err(Error::invalid(format!(
                "the written pages make no database of {size} pages"
            )));
        }
        let mut first = [0; PAGE_SIZE];
        self.file.read(0, &mut first)?;
        pages::for_file(&mut first);
        Field::ChangeCounter.set(&mut first, self.counter.wrapping_add(1));
        Field::ValidFor.set(&mut first, self.counter.wrapping_add(1));
        Field::Size.set(&mut first, size);
        self.file.write(0, &first)?;
        self.file.sync(&Caller::new(Intent::Read, Duration::ZERO))
    }
}

/// Returns the byte positions of the pages from `first` on.
fn positions(first: u32, bytes: usize) -> Result<impl Iterator<Item = u64>> {
    if first == 0 || !bytes.is_multiple_of(PAGE_SIZE) {
        return Err(Error::invalid("pages are numbered from 1, and have 4096 bytes"));
    }
    Ok((u64::from(first - 1)..).map(|index| index * PAGE_SIZE as u64))
}

/// Stands for a connection that begins a transaction, and whose busy handler waits once.
struct Caller {
    intent: Intent,
    wait: Cell<Option<Duration>>,
}

impl Caller {
    fn new(intent: Intent, wait: Duration) -> Self {
        let wait = Cell::new((!wait.is_zero()).then_some(wait));
        Self { intent, wait }
    }
}

impl Host for Caller {
    fn running(&self) -> Option<Running<'_>> {
        None
    }

    fn declared_intent(&self) -> Option<Intent> {
        Some(self.intent)
    }

    fn is_in_transaction(&self) -> bool {
        false
    }

    fn has_one_database(&self) -> bool {
        true
    }

    fn place(&self) -> Place {
        Place::Main
    }

    fn next_wait(&self) -> Option<Duration> {
        self.wait.take()
    }

    fn warn(&self, message: &str) {
        log::warn(format_args!("{message}"));
    }
}
