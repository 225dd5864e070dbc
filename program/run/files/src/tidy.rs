//! Decides when the active host gives the room of deleted files back, and does so in steps between the rounds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::Result;

use crate::entry::now;
use crate::replica::Replica;
use crate::room::{self, COLLECTED, STEP};
use crate::store::{KEEP_DELETED, open_session};
use crate::writer::Writer;

const PLAN_EVERY: Duration = Duration::from_secs(5);
/// How long steps follow each other while no commit waits.
const TURN: Duration = Duration::from_millis(100);
/// A new leader has seen no backup yet, so an answer counts for this long.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Up to so many pages (16 MiB), a database from before 0.6 is rewritten. Syncs wait meanwhile.
const MOST_REWRITTEN: i64 = 4096;
/// About the free bytes at which a node refuses to grow.
const UNUSABLE: u64 = 16 << 20;

/// How the backups read the folder.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backups {
    None,
    /// All databases at one moment.
    Together,
    /// Each database at its own moment, so that a restore has to undo deletions.
    Separate,
}

impl Backups {
    /// Returns how long a deleted content has to stay.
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

/// Asks the leader.
pub type FindBackups = Arc<dyn Fn() -> Result<Backups> + Send + Sync>;

pub(crate) struct Tidy {
    find_backups: FindBackups,
    backups: (Backups, Instant),
    /// The time and the head of the last plan.
    planned: (Instant, i64),
    /// On a small disk, the next plan is due when the writer has sent this many bytes.
    most_sent: u64,
    /// The contents to release, and the number of free pages to give back.
    due: Vec<i64>,
    surplus: i64,
    may_rewrite: bool,
    pub(crate) has_work: bool,
}

impl Tidy {
    pub(crate) fn new(find_backups: FindBackups) -> Self {
        Self {
            find_backups,
            backups: (Backups::None, Instant::now()),
            planned: (Instant::now(), 0),
            most_sent: UNUSABLE / 4,
            due: Vec::new(),
            surplus: 0,
            may_rewrite: true,
            has_work: false,
        }
    }

    /// The next plan repeats the work that fails.
    pub(crate) fn advance(&mut self, replica: &Replica, writer: &mut Writer) {
        if self.planned.0.elapsed() >= PLAN_EVERY || writer.sent >= self.most_sent {
            self.has_work = self.plan(replica, writer).is_ok();
        }
        writer.keep_pace();
        let (began, gate) = (Instant::now(), &replica.gate);
        while self.has_work {
            self.has_work = self.step(replica, writer).unwrap_or(false);
            if began.elapsed() >= TURN || gate.is_awaited() || gate.order.update(|turns| turns.is_due()) {
                break;
            }
        }
    }

    fn plan(&mut self, replica: &Replica, writer: &mut Writer) -> Result<()> {
        let (head, room) = (writer.state.position.head, room_on_disk(replica));
        let is_quiet = std::mem::replace(&mut self.planned, (Instant::now(), head)).1 == head;
        self.most_sent = writer.sent + room.max(UNUSABLE / 2) / 4;
        // A full disk may refuse this, and needs the rest all the more.
        let _ = writer.prune(KEEP_DELETED);
        let mut deleted = room::deleted(&writer.session)?;
        // The program's databases need room too, and their commits cannot wait for it.
        let is_tight = deleted.iter().map(|it| it.bytes).fold(0, u64::saturating_add) > room / 2;
        if !is_tight && !deleted.is_empty() {
            let latest = now() - self.retention().as_nanos() as i64;
            deleted.retain(|it| it.time <= latest);
        }
        self.due = deleted.iter().rev().map(|it| it.content).collect();
        // Shrinking moves pages, so a busy program first gets the time to reuse the free ones.
        self.surplus = if is_quiet || is_tight {
            i64::MAX
        } else {
            room::pages(&writer.session)?.free
        };
        Ok(())
    }

    fn retention(&mut self) -> Duration {
        let Ok(found) = (self.find_backups)() else {
            return KEEP_DELETED;
        };
        if found >= self.backups.0 || self.backups.1.elapsed() >= REMEMBERED {
            self.backups = (found, Instant::now());
        }
        self.backups.0.retention()
    }

    /// Does a small part of the work. Returns false if the plan is complete.
    fn step(&mut self, replica: &Replica, writer: &mut Writer) -> Result<bool> {
        if writer.collect(&self.due.split_off(self.due.len().saturating_sub(COLLECTED)))? {
            return Ok(true);
        }
        let (pages, claim) = (room::pages(&writer.session)?, writer.state.claims);
        if pages.can_shrink {
            if pages.free.min(self.surplus) <= 0 {
                return Ok(false);
            }
            self.surplus -= STEP;
            writer.write(&room::shrink)?;
        } else if pages.used <= MOST_REWRITTEN && std::mem::take(&mut self.may_rewrite) {
            writer.collect(room::filler(&writer.session)?.as_slice())?;
            // The setting would make the writer's session fail after a change of the leader.
            room::make_shrinkable(&open_session(&replica.node)?)?;
            writer.set_wiping(!room::pages(&writer.session)?.can_shrink)?;
        } else if pages.wiped == claim {
            return Ok(false);
        } else if pages.free > 0 {
            writer.write(&|session| room::fill(session, pages.free))?;
        } else {
            writer.write(&|session| room::note_wiped(session, claim))?;
        }
        Ok(true)
    }
}

/// Returns by how many bytes this host's data directory may grow.
fn room_on_disk(replica: &Replica) -> u64 {
    let directory = replica.databases.as_ref().map(|it| &it.rule().directory);
    let disk = directory.and_then(|it| rustix::fs::statvfs(it).ok());
    disk.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
        .saturating_sub(UNUSABLE)
}
