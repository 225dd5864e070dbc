//! Decides for how long the backups need the content of a deleted file.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy::{Connection as Session, params};
use dqlitepy_base::failure::Result;

use crate::store::KEEP_DELETED;
use crate::writer::Writer;

/// How the backups read the folder. The number is stored in the table `backups`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backups {
    None = 0,
    /// All databases at one moment.
    Together = 1,
    /// Each database at its own moment, so that a restore has to undo deletions.
    Separate = 2,
}

impl Backups {
    fn retention(self) -> Duration {
        match self {
            // An idle backup shows itself only when it reads the deletion.
            Self::None => Duration::from_secs(4),
            // After 30 s without a complete cycle, the backup reads separately.
            Self::Together => Duration::from_secs(60),
            Self::Separate => KEEP_DELETED,
        }
    }
}

/// Asks the leader at this address.
pub type FindBackups = Arc<dyn Fn(&str) -> Result<Backups> + Send + Sync>;

/// A new leader has seen no backup yet. So each answer counts for as long as its retention, and is stored for the next active host.
pub(crate) struct Retention {
    find_backups: FindBackups,
    known: Option<(Backups, Instant)>,
}

impl Retention {
    pub(crate) fn new(find_backups: FindBackups) -> Self {
        Self {
            find_backups,
            known: None,
        }
    }

    /// Returns the present retention. `is_idle` is true if no file has changed since the last call.
    pub(crate) fn update(&mut self, writer: &mut Writer, is_idle: bool) -> Result<Duration> {
        let stored = load(&writer.session)?;
        let (known, since) = self.known.get_or_insert((stored, Instant::now()));
        let found = (self.find_backups)(&writer.session.leader()?)?;
        if found >= *known || since.elapsed() >= known.retention() {
            (*known, *since) = (found, Instant::now());
        }
        // A complete backup of an idle folder must not change that folder.
        if *known != stored && !(is_idle && *known == Backups::Together) {
            writer.write(&|session| save(session, *known))?;
        }
        Ok(known.retention())
    }
}

fn load(session: &Session) -> dqlitepy::Result<Backups> {
    let number = |sql: &str| session.query_row(sql, &[], |row| row.get::<_, i64>(0));
    if number("SELECT count(*) FROM sqlite_schema WHERE name = 'backups'")? == 0 {
        return Ok(Backups::None);
    }
    Ok(match number("SELECT coalesce(max(kind), 0) FROM backups")? {
        0 => Backups::None,
        1 => Backups::Together,
        _ => Backups::Separate,
    })
}

fn save(session: &Session, backups: Backups) -> dqlitepy::Result<()> {
    session.execute_batch("CREATE TABLE IF NOT EXISTS backups(kind INTEGER NOT NULL)")?;
    let sql = "REPLACE INTO backups(rowid, kind) VALUES (1, ?)";
    session.execute(sql, params![backups as i64]).map(drop)
}
