//! The store's record of the clusters that have written to it: which one owns it, and whose backups belong together.
//!
//! The record is a folder of empty files that are only ever added, so it needs no locks. Each change of the owner begins a
//! new generation. `claim` decides when a cluster adds a file.

use std::collections::BTreeSet;

use dqlitepy_base::failure::Result;

use super::descent::{self, Descent, FOLDER};
use super::heartbeat::is_ahead;
use crate::clock::Time;
use crate::cluster::source::Source;
use crate::format::names::ClusterId;
use crate::store::Store;
use crate::variation::keeps;

/// The newest backups of a lineage.
pub struct Newest {
    pub hash: String,
    /// The last entry of the raft log that the lineage's newest cluster has stored, or `u64::MAX` if a leader has not told it.
    pub index: Option<u64>,
    pub databases: Vec<Stored>,
}

/// The newest state of a database that is not deleted.
pub struct Stored {
    pub writer: ClusterId,
    pub time: Time,
    pub bytes: u64,
}

/// The length of `Newest::hash`.
const HASH_BYTES: u64 = 16;

/// Describes the newest backups of a lineage. Reading them is the job of the layer above.
pub type Digest = fn(&dyn Store, &Succession) -> Result<Newest>;

/// A generation, and the cluster that became the owner in it.
pub type Claim = (u32, ClusterId);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// The cluster became the owner, because the store had none, or as the heir of an owner that showed no sign of life.
    Claimed,
    /// The cluster became the owner by `--take-over`. Earlier owners may not write any more.
    Forced,
    /// The cluster was alive while another one owned the store.
    Rival,
    /// A copy of the owner's data directory has written to the store too, with the same id.
    Twin,
}

impl Event {
    fn is_claim(self) -> bool {
        matches!(self, Self::Claimed | Self::Forced)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    generation: u32,
    cluster: ClusterId,
    event: Event,
}

impl Record {
    fn name(self) -> String {
        let event = match self.event {
            Event::Claimed => "claimed",
            Event::Forced => "forced",
            Event::Rival => "rival",
            Event::Twin => "twin",
        };
        format!("{:010}-{}.{event}", self.generation, self.cluster)
    }

    fn parse(name: &str) -> Option<Self> {
        let (generation, rest) = name.split_once('-')?;
        let (generation, cluster) = (generation.parse().ok()?, ClusterId::parse(rest.get(..32)?).ok()?);
        let records = [Event::Claimed, Event::Forced, Event::Rival, Event::Twin].map(|event| Self {
            generation,
            cluster,
            event,
        });
        records.into_iter().find(|record| record.name() == name)
    }
}

/// A cluster and the dead clusters whose backups it has continued after a rebuild or a recovery.
#[derive(Clone, Debug)]
pub struct Succession {
    /// The newest cluster, in whose name new histories are written.
    pub cluster: ClusterId,
    /// That cluster and its predecessors.
    members: Vec<ClusterId>,
    /// All clusters that have ever owned the store.
    owners: Vec<ClusterId>,
    /// The oldest member is the store's first owner, which has also inherited the histories without a known owner.
    has_first_owner: bool,
    /// The newest cluster and those from whose last state it descends.
    ancestors: Vec<ClusterId>,
    /// The predecessors whose data no later member is proven to have got, the newest first. `UNKNOWN` stands for the
    /// writer of the histories that name no cluster, such as those of 0.2.
    pub abandoned: Vec<ClusterId>,
}

impl Succession {
    /// Whether the histories of this cluster belong to the succession.
    pub fn contains(&self, cluster: ClusterId) -> bool {
        self.members.contains(&cluster) || (self.has_first_owner && !self.owners.contains(&cluster))
    }

    /// Whether both clusters are members, and `earlier` owned the store first.
    pub fn precedes(&self, earlier: ClusterId, later: ClusterId) -> bool {
        self.members
            .iter()
            .skip_while(|member| **member != later)
            .skip(1)
            .any(|member| *member == earlier)
    }

    /// Whether the newest cluster has had the databases that this one has stored. Histories that name no cluster need a
    /// record of descent too, because nothing tells an upgraded cluster from a new one.
    pub fn descends_from(&self, cluster: ClusterId) -> bool {
        let writer = match self.owners.first() {
            _ if cluster == ClusterId::UNKNOWN => cluster,
            Some(first) if !self.owners.contains(&cluster) => *first,
            Some(_) => cluster,
            None => self.cluster,
        };
        self.ancestors.contains(&writer)
    }
}

pub struct Owners {
    /// Oldest first.
    records: Vec<Record>,
    descents: Vec<Descent>,
    /// Those of `descents` that a restore has recorded, with its digest. The others come from an operator, from a restore into an
    /// owner, or from a recovery, whose log may have diverged. Those others end the warnings, but let retention delete nothing.
    proven: Vec<Descent>,
    /// The clusters of which the operator wants no warning. A record of descent would end the warning too, but would also change
    /// what a restore reads.
    dismissed: Vec<ClusterId>,
}

impl Owners {
    pub fn load(store: &dyn Store) -> Result<Self> {
        let files = store.list(FOLDER)?.files;
        let mut records: Vec<Record> = files.iter().filter_map(|(name, _)| Record::parse(name)).collect();
        records.sort();
        let descents = files.iter().filter_map(|(name, _)| Descent::parse(name)).collect();
        let with_digest = files.iter().filter(|(_, bytes)| *bytes == HASH_BYTES);
        let proven = with_digest.filter_map(|(name, _)| Descent::parse(name)).collect();
        let dismissed = files
            .iter()
            .filter_map(|(name, _)| ClusterId::parse(name.strip_suffix(".dismissed")?).ok());
        Ok(Self {
            records,
            descents,
            proven,
            dismissed: dismissed.collect(),
        })
    }

    /// Adds a record to the store.
    pub fn record(&mut self, store: &dyn Store, cluster: ClusterId, event: Event) -> Result<()> {
        let record = Record {
            generation: self.generation().saturating_add(u32::from(event.is_claim())),
            cluster,
            event,
        };
        store.write(&format!("{FOLDER}/{}", record.name()), &[])?;
        descent::announce(store, &record.name());
        self.records.push(record);
        Ok(())
    }

    /// Returns the records of the restores into clusters that have never owned the store, nor been refused it.
    pub fn pending_restores(&self) -> Vec<Descent> {
        let is_new = |it: &Descent| self.records.iter().all(|record| record.cluster != it.cluster);
        self.descents.iter().copied().filter(is_new).collect()
    }

    /// Whether the record is gone, or its source has stored more since the restore, as after a drill.
    pub fn is_outdated(&self, store: &dyn Store, descent: Descent, digest: Digest) -> Result<bool> {
        let is_outdated = match descent.digest(store)?.as_deref().map(str::trim) {
            Some(then) => !then.is_empty() && then != digest(store, &self.lineage(descent.source))?.hash,
            None => true,
        };
        Ok(is_outdated && keeps("outdated_restore"))
    }

    /// Before a cluster's first claim, deletes its outdated records of restores. Such a record would let the cluster's backup
    /// delete the only copy of the source's later writes.
    pub fn forget_outdated_restores(&mut self, store: &dyn Store, cluster: ClusterId, digest: Digest) -> Result<()> {
        if self.last_claim(cluster).is_some() {
            return Ok(());
        }
        for descent in self.descents.clone().into_iter().filter(|it| it.cluster == cluster) {
            if self.is_outdated(store, descent, digest)? {
                store.delete(&descent.path())?;
                self.descents.retain(|it| *it != descent);
                self.proven.retain(|it| *it != descent);
            }
        }
        Ok(())
    }

    /// Deletes a cluster's records of descent from other sources than `latest`, because a restore is about to replace the data
    /// from those sources. Before its first claim the cluster has backed up none of that data, so the records would let its
    /// backup delete the only copy.
    pub fn forget_replaced_restores(&self, store: &dyn Store, cluster: ClusterId, latest: ClusterId) -> Result<()> {
        if self.last_claim(cluster).is_some() || !keeps("replaced_restore") {
            return Ok(());
        }
        for descent in &self.descents {
            if descent.cluster == cluster && descent.source != latest {
                store.delete(&descent.path())?;
            }
        }
        Ok(())
    }

    /// Before a cluster's first claim, records the last owner from which it was recovered. An owner that has stored a later
    /// log entry than the recovery had gets no record, and neither does one for which that is unknown: the cluster may lack its writes.
    pub fn record_recovery(
        &mut self,
        store: &dyn Store,
        live: &dyn Source,
        cluster: ClusterId,
        digest: Digest,
    ) -> Result<()> {
        let sources = live.recovered_from()?;
        if let Some(source) = self.all().into_iter().find(|owner| sources.contains_key(owner))
            && self.last_claim(cluster).is_none()
            && match (digest(store, &self.lineage(source))?.index, sources[&source]) {
                (Some(stored), Some(kept)) => !is_ahead(store, source, stored, kept)?,
                (stored, _) => stored.is_none(),
            }
        {
            let descent = Descent {
                cluster,
                source,
                is_rewound: false,
            };
            if !self.descents.contains(&descent) {
                descent.record(store, "")?;
                self.descents.push(descent);
            }
        }
        Ok(())
    }

    /// Returns an owner from which `cluster` was recovered, if that owner has stored later log entries that no restore has
    /// brought back.
    pub fn ahead_of_recovery(
        &self,
        store: &dyn Store,
        live: &dyn Source,
        cluster: ClusterId,
        digest: Digest,
    ) -> Result<Option<ClusterId>> {
        let sources = live.recovered_from()?;
        let is_own = |it: &&Descent| it.cluster == cluster || sources.contains_key(&it.cluster);
        for owner in self.all().into_iter().filter(|it| !self.dismissed.contains(it)) {
            if let Some(&Some(kept)) = sources.get(&owner)
                && !self.descents.iter().filter(is_own).any(|it| it.source == owner)
                && let Some(stored) = digest(store, &self.lineage(owner))?.index.filter(|it| *it != u64::MAX)
                && is_ahead(store, owner, stored, kept)?
            {
                return Ok(Some(owner));
            }
        }
        Ok(None)
    }

    /// All clusters that have owned the store, the newest first.
    pub fn all(&self) -> Vec<ClusterId> {
        let is_last = |claim: &&Record| self.last_claim(claim.cluster) == Some(claim.generation);
        self.claims().rev().filter(is_last).map(|claim| claim.cluster).collect()
    }

    /// The clusters that may write and have no successor, the newest first.
    pub fn living(&self) -> Vec<ClusterId> {
        let (writers, mut living) = (self.writers(), self.all());
        let mut replaced = Vec::new();
        // Each short job adds an owner, so the succession of a replaced one is not computed again.
        for writer in writers.iter().rev() {
            if !replaced.contains(writer) {
                replaced.extend(self.succession(*writer).members.split_off(1));
            }
        }
        living.retain(|cluster| writers.contains(cluster) && !replaced.contains(cluster));
        living
    }

    /// Whether the cluster was restored from the current owner, and has not tried to claim the store yet.
    pub fn awaits(&self, cluster: ClusterId) -> bool {
        self.records.iter().all(|it| it.cluster != cluster)
            && (self.descents.iter()).any(|it| (it.cluster, it.source) == (cluster, self.current()))
    }

    /// Returns the last claim of each of these clusters that has one.
    pub fn last_claims(&self, clusters: &[ClusterId]) -> Vec<Claim> {
        let claim = |cluster: &ClusterId| Some((self.last_claim(*cluster)?, *cluster));
        clusters.iter().filter_map(claim).collect()
    }

    pub fn has_claim(&self, claim: Claim) -> bool {
        self.claims().any(|it| (it.generation, it.cluster) == claim)
    }

    /// Whether `cluster` has taken the place of the owner that made this claim. A cluster without a claim of its own has done so if it
    /// was restored from that owner or the current one, or if the operator has dismissed that owner.
    pub fn has_superseded(&self, cluster: ClusterId, (generation, owner): Claim) -> bool {
        let is_restore = |it: &Descent| it.cluster == cluster && [owner, self.current()].contains(&it.source);
        match self.last_claim(cluster) {
            Some(last) => last > generation,
            None => self.descents.iter().any(is_restore) || self.dismissed.contains(&owner),
        }
    }

    /// Whether another owner began with the data of this cluster.
    pub fn has_heir(&self, cluster: ClusterId) -> bool {
        (self.descents.iter()).any(|descent| descent.source == cluster && self.last_claim(descent.cluster).is_some())
    }

    /// Returns an owner that has replaced `cluster` and began with its data, unless the operator has dismissed that owner.
    pub fn later_heir(&self, cluster: ClusterId) -> Option<ClusterId> {
        let last_seen = self
            .records
            .iter()
            .filter(|it| it.cluster == cluster)
            .map(|it| it.generation)
            .max();
        let heirs = self
            .descents
            .iter()
            .filter(|it| it.source == cluster)
            .map(|it| it.cluster);
        heirs
            .filter(|it| !self.dismissed.contains(it))
            .find(|heir| self.last_claim(*heir) > last_seen)
    }

    /// Whether the cluster began with the state of an earlier time.
    pub fn is_rewound(&self, cluster: ClusterId) -> bool {
        (self.descents.iter()).any(|descent| descent.cluster == cluster && descent.is_rewound)
    }

    /// Returns the part of a cluster's lineage whose data it has never got.
    pub fn unrelated_past(&self, cluster: ClusterId) -> Option<Succession> {
        let previous = self
            .lineage(cluster)
            .members
            .into_iter()
            .find_map(|it| self.unrelated_predecessor(it))?;
        Some(self.succession(previous))
    }

    /// Returns the predecessor of a cluster that has not got its data from any cluster of the store.
    pub fn unrelated_predecessor(&self, cluster: ClusterId) -> Option<ClusterId> {
        let has_source = self.descents.iter().any(|descent| descent.cluster == cluster);
        self.succession(cluster).members.get(1).copied().filter(|_| !has_source)
    }

    /// Returns the owners before and after `cluster` whose data no other owner has got, the newest first. Dismissed owners are
    /// left out.
    pub fn without_heir(&self, cluster: ClusterId) -> Vec<ClusterId> {
        let mut members = self.succession(self.current()).members;
        if !members.contains(&cluster) {
            members = self.succession(cluster).members;
        }
        let descents = self.descents.iter().filter(|it| members.contains(&it.cluster));
        let sources: BTreeSet<ClusterId> = descents.map(|it| it.source).collect();
        members.retain(|member| *member != cluster && !sources.contains(member) && !self.dismissed.contains(member));
        members
    }

    /// The records that made a cluster the owner.
    fn claims(&self) -> impl DoubleEndedIterator<Item = &Record> {
        self.records.iter().filter(|record| record.event.is_claim())
    }

    fn generation(&self) -> u32 {
        self.claims().next_back().map_or(0, |claim| claim.generation)
    }

    /// The generation in which a cluster last became the owner.
    fn last_claim(&self, cluster: ClusterId) -> Option<u32> {
        Some(self.claims().rfind(|claim| claim.cluster == cluster)?.generation)
    }

    /// The newest owner; `UNKNOWN` if the store has none.
    pub fn current(&self) -> ClusterId {
        self.claims()
            .next_back()
            .map_or(ClusterId::UNKNOWN, |claim| claim.cluster)
    }

    /// The clusters that may write: the owners from the last `--take-over` on. Usually all but the newest are dead.
    pub fn writers(&self) -> Vec<ClusterId> {
        let forced = self.records.iter().rfind(|record| record.event == Event::Forced);
        let first = forced.map_or(0, |record| record.generation);
        let claims = self.claims().filter(|claim| claim.generation >= first);
        let mut writers: Vec<ClusterId> = claims.map(|claim| claim.cluster).collect();
        writers.dedup();
        writers
    }

    /// Whether the cluster has owned the store, and another one has become the owner since.
    pub fn has_displaced(&self, cluster: ClusterId) -> bool {
        self.last_claim(cluster).is_some_and(|last| last < self.generation())
    }

    /// Whether the cluster was alive beside another owner, after it last owned the store itself, if it ever did.
    pub fn is_rival(&self, cluster: ClusterId) -> bool {
        let claimed = self.last_claim(cluster);
        let mut records = self.records.iter().filter(|record| record.event == Event::Rival);
        records.any(|record| record.cluster == cluster && Some(record.generation) > claimed)
    }

    /// Whether two nodes with the owner's id have written to the store since the last claim.
    pub fn has_twins(&self) -> bool {
        let generation = self.generation();
        (self.records.iter()).any(|record| (record.event, record.generation) == (Event::Twin, generation))
    }

    /// Whether two nodes with this id have ever written to the store.
    pub fn has_had_twins(&self, cluster: ClusterId) -> bool {
        (self.records.iter()).any(|record| (record.event, record.cluster) == (Event::Twin, cluster))
    }

    /// Whether two living clusters may write, so that nothing tells which of them has the right data.
    pub fn is_shared(&self) -> bool {
        let writers: BTreeSet<ClusterId> = self.writers().into_iter().collect();
        let mut generations = BTreeSet::new();
        self.has_twins()
            || (writers.into_iter()).any(|writer| self.is_rival(writer) || !generations.insert(self.last_claim(writer)))
    }

    /// Returns a cluster with its predecessors. An earlier owner that has turned out to be alive is no predecessor.
    pub fn succession(&self, cluster: ClusterId) -> Succession {
        let first_claim = |cluster| Some(self.claims().find(|claim| claim.cluster == cluster)?.generation);
        let mut members = vec![cluster];
        let mut generation = first_claim(cluster).unwrap_or(1);
        while generation > 1 {
            let mut before = self.claims().filter(|claim| claim.generation == generation - 1);
            let (Some(Record { cluster: previous, .. }), None) = (before.next(), before.next()) else {
                break;
            };
            if (self.records.iter()).any(|record| record.cluster == *previous && record.generation >= generation) {
                break;
            }
            members.push(*previous);
            generation = first_claim(*previous).unwrap_or(1);
        }
        let is_abandoned = |old: &&ClusterId| {
            !(self.proven.iter()).any(|descent| descent.source == **old && members.contains(&descent.cluster))
        };
        let has_first_owner = generation <= 1;
        let unnamed = (has_first_owner && cluster != ClusterId::UNKNOWN).then_some(&ClusterId::UNKNOWN);
        let predecessors = members.iter().skip(1).chain(unnamed);
        Succession {
            cluster,
            ancestors: descent::ancestors(&self.descents, cluster),
            abandoned: predecessors.filter(is_abandoned).copied().collect(),
            members,
            owners: self.claims().map(|claim| claim.cluster).collect(),
            has_first_owner,
        }
    }

    /// Returns `cluster` and all clusters from which it has got its data, also that of an earlier time.
    pub fn with_all_ancestors(&self, cluster: ClusterId) -> Vec<ClusterId> {
        let whole = |descent: &Descent| Descent {
            is_rewound: false,
            ..*descent
        };
        descent::ancestors(&Vec::from_iter(self.descents.iter().map(whole)), cluster)
    }

    /// Returns the part of a cluster's succession that a restore reads. It lacks the owners that a later one has passed
    /// over by taking its data from an earlier one.
    pub fn lineage(&self, cluster: ClusterId) -> Succession {
        let mut succession = self.succession(cluster);
        let (mut sources, mut takes_next) = (Vec::new(), true);
        succession.members.retain(|member| {
            let is_read = takes_next || sources.contains(member);
            if is_read {
                let known = sources.len();
                let descents = self.descents.iter().filter(|descent| descent.cluster == *member);
                sources.extend(descents.map(|descent| descent.source));
                // A cluster without a source continues its predecessor.
                takes_next = sources.len() == known;
            }
            is_read
        });
        succession
    }

    /// Returns the successions that together hold all histories of the store, the current owner's first.
    pub fn successions(&self) -> Vec<Succession> {
        let mut successions = vec![self.succession(self.current())];
        for claim in self.claims().rev() {
            if !successions.iter().any(|known| known.members.contains(&claim.cluster)) {
                successions.push(self.succession(claim.cluster));
            }
        }
        successions
    }
}
