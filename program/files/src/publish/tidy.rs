//! Decides when the active host gives the room of deleted files back, and does so in steps between the rounds.

use std::time::{Duration, Instant};

use dqlitepy_base::failure::Result;

use crate::local::replica::Replica;
use crate::publish::retention::{Retention, TermWithoutBackups};
use crate::publish::writer::Writer;
use crate::stored::room::{self, COLLECTED, Deleted, STEP};
use crate::stored::store::KEEP_DELETED;

const PLAN_EVERY: Duration = Duration::from_secs(5);
/// How long steps follow each other while no commit waits.
const TURN: Duration = Duration::from_millis(100);
/// About the free bytes at which a node refuses to grow.
const UNUSABLE: u64 = 16 << 20;

pub(crate) struct Tidy {
    pub(crate) retention: Retention,
    /// The time and the head of the last plan.
    planned: (Instant, i64),
    /// On a small disk, the next plan is due when the writer has sent this many bytes.
    most_sent: u64,
    /// The contents to release, and the number of free pages to give back.
    due: Vec<i64>,
    surplus: i64,
    pub(crate) has_work: bool,
}

impl Tidy {
    pub(crate) fn new(ask_leader: TermWithoutBackups) -> Self {
        Self {
            retention: Retention::new(ask_leader),
            planned: (Instant::now(), 0),
            most_sent: UNUSABLE / 4,
            due: Vec::new(),
            surplus: 0,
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
            self.has_work = self.step(writer).unwrap_or(false);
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
        self.retention.update(writer);
        let deleted = room::deleted(&writer.session)?;
        // The program's databases need room too, and their commits cannot wait for it.
        let is_tight = deleted.iter().map(|it| it.size).fold(0, u64::saturating_add) > room / 2;
        let (needed, expired): (Vec<_>, Vec<_>) = deleted.into_iter().partition(|it| self.retention.needs(it));
        let kept = if is_tight {
            count_fitting(writer, &needed, room / 4)?
        } else {
            needed.len()
        };
        self.due = needed[kept..].iter().chain(&expired).map(|it| it.content).collect();
        // Shrinking moves pages, so a busy program first gets the time to reuse the free ones.
        self.surplus = if is_quiet || is_tight {
            i64::MAX
        } else {
            room::pages(&writer.session)?.free
        };
        Ok(())
    }

    /// Does a small part of the work. Returns false if the plan is complete.
    fn step(&mut self, writer: &mut Writer) -> Result<bool> {
        if writer.collect(&self.due.split_off(self.due.len().saturating_sub(COLLECTED)))? {
            return Ok(true);
        }
        let pages = room::pages(&writer.session)?;
        if !pages.can_shrink || pages.free.min(self.surplus) <= 0 {
            return Ok(false);
        }
        self.surplus -= STEP;
        writer.write(&room::shrink)?;
        Ok(true)
    }
}

/// Returns how many of the first contents fit into `room` bytes.
fn count_fitting(writer: &Writer, contents: &[Deleted], mut room: u64) -> Result<usize> {
    for (count, deleted) in contents.iter().enumerate() {
        // A size includes the holes, but needs no query.
        let bytes = if deleted.size > room / 16 {
            room::stored_bytes(&writer.session, deleted.content)?
        } else {
            deleted.size
        };
        let Some(rest) = room.checked_sub(bytes) else {
            return Ok(count);
        };
        room = rest;
    }
    Ok(contents.len())
}

/// Returns by how many bytes this host's data directory may grow.
fn room_on_disk(replica: &Replica) -> u64 {
    let directory = replica.databases.as_ref().map(|it| &it.rule().directory);
    let disk = directory.and_then(|it| rustix::fs::statvfs(it).ok());
    disk.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
        .saturating_sub(UNUSABLE)
}
