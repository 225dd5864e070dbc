//! Decides whether a cluster may write to a store that another cluster may own.
//!
//! Only an *heir* may claim a store that has an owner: a cluster that was restored from the store, or recovered from an owner.
//!
//! A copy for tests is an heir too. It differs from a successor only in that the old owner is still alive. A continuous backup
//! therefore rewrites a heartbeat file, and an heir watches that file before it claims the store. An heir that sees a new
//! heartbeat records itself as a rival, and never claims the store by itself.

use std::time::Duration;

use dqlitepy_base::failure::Result;
use serde_json::{Value, json};

use super::descent::CHANGED;
use super::heartbeat::{EXPIRY, RENEW_EVERY, heartbeat_path, read_json, signers};
use super::owners::{Digest, Event, Owners, Succession};
use super::{roster, twins};
use crate::cluster::source::Source;
use crate::format::names::ClusterId;
use crate::moment::Moment;
use crate::store::Store;
use crate::variation::keeps;

/// A cluster lists the owners this often even if `CHANGED` stays the same, because a write of that file can fail.
const LIST_EVERY: Duration = Duration::from_secs(60);

/// What a cluster may do in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It writes, and no other cluster does.
    Owner,
    /// It writes, and so does another living cluster: an heir that claimed the store while the owner was silent, or a twin.
    Shared,
    /// It watches the owner's heartbeat, and claims the store if that has stopped.
    Waiting,
    /// It does not write, because the store belongs to another cluster.
    Refused,
}

/// The result of `Claimant::look`.
#[derive(Clone)]
pub struct Verdict {
    pub standing: Standing,
    /// The cluster that asked, and the store's newest owner.
    pub cluster: ClusterId,
    owner: ClusterId,
    has_twins: bool,
    /// The cluster was alive beside the owner, so that no restore makes it an heir.
    is_rival: bool,
    /// The histories that the cluster continues if it writes.
    pub succession: Succession,
    /// Is set once, when the cluster claims the store without having an earlier owner's data.
    pub warning: Option<String>,
    /// The cluster owns the store, which has data of an earlier cluster that the owner may lack.
    pub has_left_data: bool,
}

impl Verdict {
    pub fn may_write(&self) -> bool {
        matches!(self.standing, Standing::Owner | Standing::Shared)
    }

    /// Whether the operator has to decide which cluster gets the store.
    pub fn is_conflict(&self) -> bool {
        matches!(self.standing, Standing::Shared | Standing::Refused)
    }

    /// Explains the standing to the operator; None for the sole owner.
    pub fn message(&self, store: &dyn Store) -> Option<String> {
        if self.has_twins && self.may_write() {
            return Some(format!(
                "{} {}. What to do: {}",
                store.name(),
                twins::PROBLEM,
                twins::REMEDY
            ));
        }
        let (store, cluster) = (store.name(), self.cluster);
        let owner = self
            .owner
            .known()
            .map(|owner| format!(" ({owner})"))
            .unwrap_or_default();
        let advice = format!(
            "give each cluster its own store. To give this store to one of them, run `dqlitepy backup CLUSTER {store} \
             --take-over` for it"
        );
        Some(match self.standing {
            Standing::Owner => return None,
            Standing::Waiting => format!(
                "another cluster{owner} has written to {store}; this one continues there if that one is silent for {} s",
                EXPIRY.as_secs()
            ),
            Standing::Shared => format!(
                "this cluster ({cluster}) and another living cluster both write to {store}, so a restore has to choose \
                 between them. What to do: {advice}"
            ),
            Standing::Refused if self.is_rival => format!(
                "this cluster ({cluster}) is not backed up: {store} belongs to another cluster{owner}, which has run at the \
                 same time. What to do: {advice}"
            ),
            Standing::Refused => format!(
                "this cluster ({cluster}) is not backed up: {store} belongs to another cluster{owner}. What to do: if this \
                 cluster replaces that one and lacks its data, fill it with `dqlitepy restore CLUSTER {store}`. If it has that \
                 data from a mirror or a second store, run `dqlitepy backup CLUSTER {store} --take-over`. Otherwise give each \
                 cluster its own store"
            ),
        })
    }
}

/// Remembers the heartbeats between two looks at the store.
#[derive(Default)]
pub struct Claimant {
    watch: Option<Watch>,
    /// What `observe` has returned last, and since when it has been the same.
    observed: Option<(Value, Moment)>,
    /// The result of `observe` from before the cluster was restored from this store. Any change since then shows that the
    /// previous owner was alive, and may have writes that this cluster lacks.
    pub restored_at: Option<Value>,
    cache: Option<Cache>,
    /// The earlier owners without an heir, and the warning about them. It is cached, because building it takes many listings.
    left: (Vec<ClusterId>, Option<String>),
}

/// The last verdict. A listing costs twelve times as much as reading a file.
struct Cache {
    verdict: Verdict,
    changed: Option<Value>,
    listed: Moment,
    used: Moment,
}

struct Watch {
    /// The cluster that waits, and the owner that it watches.
    clusters: (ClusterId, ClusterId),
    heartbeats: Vec<Value>,
    since: Moment,
}

impl Claimant {
    /// Finds out what `cluster` may do, and claims the store for it if that is allowed. A cluster without an id writes
    /// in the owner's name, unless the owner's leaders are not among its members.
    pub fn look(
        &mut self,
        store: &dyn Store,
        source: &dyn Source,
        cluster: ClusterId,
        digest: Digest,
    ) -> Result<Verdict> {
        let (now, changed) = (Moment::now(), read_json(store, CHANGED)?);
        if let Some(cache) = &mut self.cache
            && (cache.verdict.cluster, &cache.changed) == (cluster, &changed)
            && cache.verdict.standing != Standing::Waiting
            && now.since(cache.listed) < LIST_EVERY
            && now.since(cache.used) < 2 * RENEW_EVERY
        {
            cache.used = now;
            return Ok(Verdict {
                warning: None,
                ..cache.verdict.clone()
            });
        }
        let verdict = self.judge(store, source, cluster, digest)?;
        self.cache = Some(Cache {
            verdict: verdict.clone(),
            changed,
            listed: now,
            used: now,
        });
        Ok(verdict)
    }

    /// Returns the store's owner with the heartbeats, and whether that owner has ended: it has said so, or has been
    /// silent for long enough.
    pub fn observe(&mut self, store: &dyn Store, owners: &Owners) -> Result<(Value, bool)> {
        let (asked, mut heartbeats) = (Moment::now(), Vec::new());
        for cluster in owners.living() {
            heartbeats.extend(read_json(store, &heartbeat_path(cluster))?);
        }
        let is_final = heartbeats.iter().all(|it| it["final"] == true && keeps("short_job"));
        let seen = json!({"owner": owners.current().to_string(), "heartbeats": heartbeats});
        self.observed.take_if(|(before, _)| *before != seen);
        let (_, since) = self.observed.get_or_insert_with(|| (seen.clone(), Moment::now()));
        Ok((seen, is_final || asked.since(*since) >= EXPIRY))
    }

    fn judge(&mut self, store: &dyn Store, source: &dyn Source, cluster: ClusterId, digest: Digest) -> Result<Verdict> {
        let mut owners = Owners::load(store)?;
        let writer = cluster.known().unwrap_or(owners.current());
        if owners.has_displaced(writer) && !owners.is_rival(writer) {
            owners.record(store, writer, Event::Rival)?;
        }
        let was_writer = owners.writers().contains(&writer);
        let standing = if cluster == ClusterId::UNKNOWN && is_stranger(store, source, writer)? {
            Standing::Refused
        } else if cluster == ClusterId::UNKNOWN || was_writer {
            if owners.is_shared() {
                Standing::Shared
            } else {
                Standing::Owner
            }
        } else if owners.is_rival(writer) {
            Standing::Refused
        } else {
            self.try_to_claim(store, source, &mut owners, cluster, digest)?
        };
        let left = match standing {
            Standing::Owner => owners.without_heir(writer),
            _ => Vec::new(),
        };
        if left != self.left.0 {
            let warning = roster::not_carried_over(store, &owners, writer, &left, digest);
            self.left = (left, warning);
        }
        Ok(Verdict {
            warning: self.left.1.clone().filter(|_| !was_writer),
            has_left_data: self.left.1.is_some(),
            standing,
            cluster,
            owner: owners.current(),
            has_twins: owners.has_twins(),
            is_rival: owners.is_rival(writer),
            succession: owners.succession(writer),
        })
    }

    fn try_to_claim(
        &mut self,
        store: &dyn Store,
        source: &dyn Source,
        owners: &mut Owners,
        cluster: ClusterId,
        digest: Digest,
    ) -> Result<Standing> {
        let (asked, clusters) = (Moment::now(), (cluster, owners.current()));
        let mut ids = Vec::from_iter(source.recovered_from()?.into_keys());
        // A data directory can keep its note long after the restored cluster has got the store. So a cluster that was recovered
        // from an owner ignores the note.
        if owners.all().iter().any(|owner| ids.contains(owner)) {
            self.restored_at = None;
        }
        let mut has_ended = false;
        if let Some(restored_at) = self.restored_at.clone().filter(|_| owners.current().known().is_some()) {
            let seen;
            (seen, has_ended) = self.observe(store, owners)?;
            if seen != restored_at && keeps("overlapping_deployment") {
                owners.record(store, cluster, Event::Rival)?;
                return Ok(Standing::Refused);
            }
        }
        let is_recovered = owners.writers().iter().any(|owner| ids.contains(owner));
        let needs_restore = owners.current().known().is_some() && !is_recovered && keeps("heir_only");
        ids.push(cluster);
        let (restores, others): (Vec<_>, Vec<_>) =
            (owners.pending_restores().into_iter()).partition(|it| ids.contains(&it.cluster));
        // `restored_at` also proves a restore, because the store may have rejected the record of a first start's restore. The
        // cluster is not recorded as a rival here, so a later restore lets it claim the store.
        if needs_restore && restores.is_empty() && self.restored_at.is_none() {
            return Ok(Standing::Refused);
        }
        let heartbeats = read_heartbeats(store, source, owners)?;
        if !has_ended && !heartbeats.is_empty() {
            self.watch.take_if(|watch| watch.clusters != clusters);
            let watch = self.watch.get_or_insert_with(|| Watch {
                clusters,
                heartbeats: heartbeats.clone(),
                since: Moment::now(),
            });
            if watch.heartbeats != heartbeats && keeps("living_owner_ignored") {
                owners.record(store, cluster, Event::Rival)?;
                return Ok(Standing::Refused);
            }
            if asked.since(watch.since) < EXPIRY {
                return Ok(Standing::Waiting);
            }
        }
        // The owner is silent, so its backups no longer change.
        if needs_restore && !restores.is_empty() {
            let outdated = restores.iter().map(|it| owners.is_outdated(store, *it, digest));
            if !outdated.collect::<Result<Vec<_>>>()?.contains(&false) {
                return Ok(Standing::Refused);
            }
        }
        owners.forget_outdated_restores(store, cluster, digest)?;
        owners.record_recovery(store, source, cluster, digest)?;
        owners.record(store, cluster, Event::Claimed)?;
        // Deletes the records of earlier drills, whose clusters will lack the new owner's writes. Errors are ignored, because a
        // store may forbid deletions.
        for drill in others.iter().filter(|_| keeps("earlier_drill")) {
            let _ = store.delete(&drill.path());
        }
        Ok(if owners.is_shared() {
            Standing::Shared
        } else {
            Standing::Owner
        })
    }
}

/// Whether the owner's last backups came from other leaders than the members of this cluster.
fn is_stranger(store: &dyn Store, source: &dyn Source, owner: ClusterId) -> Result<bool> {
    let signers = owner.known().map_or(Ok(Vec::new()), |owner| signers(store, owner))?;
    if signers.is_empty() {
        return Ok(false);
    }
    let members = source.members()?;
    Ok(signers.iter().all(|(leader, _)| !members.contains(leader)))
}

/// Returns the heartbeats of all other clusters that may write.
fn read_heartbeats(store: &dyn Store, source: &dyn Source, owners: &Owners) -> Result<Vec<Value>> {
    let mut paths: Vec<String> = owners.living().into_iter().map(heartbeat_path).collect();
    let has_owner = !paths.is_empty();
    if !has_owner {
        // A cluster without an id records no owner.
        paths.push(heartbeat_path(ClusterId::UNKNOWN));
    }
    let mut heartbeats = Vec::new();
    for path in paths {
        heartbeats.extend(read_json(store, &path)?);
    }
    if !has_owner && !heartbeats.is_empty() {
        // The heartbeat may come from this very cluster, while go-dqlite led it.
        let members = source.members()?;
        heartbeats.retain(|heartbeat| members.iter().all(|member| heartbeat["member"] != **member));
    }
    Ok(heartbeats)
}
