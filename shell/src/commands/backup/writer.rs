//! Writes one history: a full copy of a database, and then its changes.

use std::time::Duration;

use dqlitepy::Version;
use ring::rand::{SecureRandom, SystemRandom};

use super::catalog::PRECISION;
use super::clock::Time;
use super::codec::{Encoder, Recipients};
use super::format::{HistoryId, Kind, Mark, PageHashes, Step};
use super::source::{Reading, Source};
use super::store::Store;
use crate::failure::{Failure, Result};
use crate::terminal::Progress;

/// Where and how backups are stored.
pub(super) struct Target {
    pub(super) store: Box<dyn Store>,
    pub(super) recipients: Recipients,
    /// How long past states stay restorable; None for ever.
    pub(super) keep: Option<Duration>,
}

impl Target {
    fn encoder(&self) -> Result<Encoder<'_>> {
        Encoder::new(&*self.store, &self.recipients)
    }
}

/// What `Writer::advance` found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The store has the current state.
    Current,
    /// The store has the current state, but it comes from a restore or a recovery and needs a new history.
    Replaced,
    /// The database was deleted, and the history records that.
    Deleted,
    /// The database is missing and the log has gone back: the cluster has lost it. The history stays as it is.
    Lost,
}

pub(super) struct Writer {
    database: String,
    id: HistoryId,
    /// The last stored step, and the pages after it.
    last: Step,
    hashes: PageHashes,
    /// The last read that the store agrees with, and the leader that answered it.
    version: Option<Version>,
    leader: String,
    confirmed: Time,
    /// The time of the last step that was tried. It is later than that of `last` after a failed upload.
    latest_time: Time,
    mark: Option<Mark>,
}

impl Writer {
    /// Begins a history with a full copy. Returns None, and stores nothing, if the database is empty.
    pub(super) fn begin(
        source: &Source,
        target: &Target,
        database: &str,
        progress: Progress<'_>,
    ) -> Result<Option<Self>> {
        let mut random = [0; 8];
        SystemRandom::new()
            .fill(&mut random)
            .map_err(|_| Failure::new("the system has no random numbers"))?;
        let id = HistoryId {
            began: Time::now(),
            random: u64::from_be_bytes(random),
        };
        target.store.remove_unfinished();
        let leader = source.leader();
        let mut hashes = PageHashes::new(id);
        let mut encoder = target.encoder()?;
        let mut take = |number, page: &[u8]| {
            hashes.set(number, hashes.hash(number, page));
            encoder.write(page)
        };
        let reading = source.read(None, &mut take, progress)?;
        if reading.is_empty {
            return Ok(None);
        }
        let step = Step {
            number: 0,
            kind: Kind::Full,
            time: reading.answered,
            confirmed: reading.asked,
            previous_confirmed: reading.answered,
            pages: reading.pages,
            checksum: hashes.checksum(),
            is_encrypted: false,
            file_bytes: 0,
            file_hash: 0,
        };
        Ok(Some(Self {
            database: database.to_owned(),
            id,
            last: encoder.finish(database, id, step)?,
            hashes,
            version: reading.version,
            leader,
            confirmed: reading.asked,
            latest_time: reading.answered,
            mark: None,
        }))
    }

    pub(super) fn id(&self) -> HistoryId {
        self.id
    }

    pub(super) fn last(&self) -> &Step {
        &self.last
    }

    /// The store has every write that was acknowledged before this time.
    pub(super) fn confirmed(&self) -> Time {
        self.confirmed
    }

    /// Whether each read transfers the whole database.
    pub(super) fn reads_dumps(&self) -> bool {
        self.version.is_none()
    }

    /// Stores the pages that have changed, if any. After a failure the next call stores them.
    pub(super) fn advance(&mut self, source: &Source, target: &Target) -> Result<Outcome> {
        let mut encoder = None;
        let mut changes = Vec::new();
        let mut received = false;
        let mut take = |number: u32, page: &[u8]| {
            received = true;
            let hash = self.hashes.hash(number, page);
            if self.hashes.get(number) == Some(hash) {
                return Ok(());
            }
            changes.push((number, hash));
            let encoder = match &mut encoder {
                Some(encoder) => encoder,
                None => encoder.insert(target.encoder()?),
            };
            encoder.write(&number.to_be_bytes())?;
            encoder.write(page)
        };
        let reading = source.read(self.version, &mut take, &mut |_, _| true)?;
        let went_back = reading
            .version
            .zip(self.version)
            .is_some_and(|(new, old)| new.index < old.index);
        if reading.is_empty && went_back {
            return Ok(Outcome::Lost);
        }
        if reading.is_empty {
            self.store(target.encoder()?, Kind::Deleted, &Reading { pages: 0, ..reading }, &[])?;
            return Ok(Outcome::Deleted);
        }
        // Equal pages after a long pause do not show that they were equal all the time: an empty step records the gap.
        let hides_gap = received && reading.answered.since(self.confirmed) > PRECISION;
        // A failed upload may have arrived, and only a later file with its number supersedes it.
        let follows_failure = self.latest_time > self.last.time;
        if encoder.is_some() || reading.pages != self.last.pages || hides_gap || follows_failure {
            let encoder = encoder.map_or_else(|| target.encoder(), Ok)?;
            self.store(encoder, Kind::Changes, &reading, &changes)?;
        }
        let mut is_replaced = went_back;
        if reading.is_complete && reading.version.is_some() {
            // Another leader cannot tell what has changed. The same leader can, unless it restored or restarted.
            let leader = source.leader();
            is_replaced |= leader == self.leader || changes.len() > reading.pages as usize / 2;
            self.leader = leader;
        }
        self.version = reading.version;
        self.confirmed = self.confirmed.max(reading.asked);
        Ok(if is_replaced {
            Outcome::Replaced
        } else {
            Outcome::Current
        })
    }

    fn store(&mut self, encoder: Encoder<'_>, kind: Kind, reading: &Reading, changes: &[(u32, u64)]) -> Result<()> {
        // Times rise within a history, even if the clock is set back.
        self.latest_time = reading.answered.max(self.latest_time.next());
        let step = Step {
            number: self.last.number + 1,
            kind,
            time: self.latest_time,
            confirmed: reading.asked,
            previous_confirmed: self.confirmed,
            pages: reading.pages,
            checksum: self.hashes.checksum_after(reading.pages, changes),
            ..self.last
        };
        self.last = encoder.finish(&self.database, self.id, step)?;
        for (number, hash) in changes {
            self.hashes.set(*number, *hash);
        }
        self.hashes.resize(reading.pages);
        self.confirmed = self.confirmed.max(reading.asked);
        Ok(())
    }

    /// Records which step is the last one, and until when it was current.
    pub(super) fn mark(&mut self, target: &Target) -> Result<()> {
        let mark = Mark {
            number: self.last.number,
            confirmed: self.confirmed,
        };
        if self.mark == Some(mark) {
            return Ok(());
        }
        let folder = self.id.folder(&self.database);
        target.store.write(&format!("{folder}/{}", mark.name()), &[])?;
        if let Some(previous) = self.mark.replace(mark) {
            // The store may forbid deletions, and an old mark does no harm.
            let _ = target.store.delete(&format!("{folder}/{}", previous.name()));
        }
        Ok(())
    }
}
