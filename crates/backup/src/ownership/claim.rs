//! Decides whether a cluster may write to a store that another cluster may own.
//!
//! A cluster that was rebuilt or recovered has a new id, and so has a copy for tests. Only the old owner tells them apart:
//! it is dead in the first case. A continuous backup therefore rewrites a heartbeat file, and a new cluster watches that
//! file before it claims the store. Once it has seen a heartbeat, it records that and never claims the store by itself.

use std::io::Read;
use std::time::Duration;

use serde_json::{Value, json};

use super::descent;
use super::descent::FOLDER;
use super::owners::{Event, Owners, Succession};
use crate::clock::Time;
use crate::cluster::source::Source;
use crate::failure::{Failure, Result};
use crate::format::names::ClusterId;
use crate::moment::Moment;
use crate::store::Store;

/// How often a heartbeat or a lease is rewritten.
pub const RENEW_EVERY: Duration = Duration::from_secs(5);
/// The writer of a heartbeat or a lease that has not changed for this long counts as dead.
pub const EXPIRY: Duration = Duration::from_secs(15);
/// The file in which members with `serve --backup` agree on one of them. Members that run 0.2 use it too.
pub const LEASE: &str = "v1/.lease.json";

/// What a cluster may do in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It writes, and no other cluster does.
    Owner,
    /// It writes, and so does another living cluster: one of them claimed the store while the other was silent.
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
    /// The histories that the cluster continues if it writes.
    pub succession: Succession,
    /// Is set once, when the cluster claims the store without having the previous owner's data.
    pub warning: Option<String>,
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
        let (store, cluster) = (store.name(), self.cluster);
        let owner = self
            .owner
            .known()
            .map(|owner| format!(" ({owner})"))
            .unwrap_or_default();
        let advice = format!(
            "What to do: give each cluster its own store. To give this store to one of them, run `dqlitepy backup CLUSTER \
             {store} --take-over` for it"
        );
        Some(match self.standing {
            Standing::Owner => return None,
            Standing::Waiting => format!(
                "another cluster{owner} has written to {store}; this one continues there if that one is silent for {} s",
                EXPIRY.as_secs()
            ),
            Standing::Shared => format!(
                "this cluster ({cluster}) and another living cluster both write to {store}, so a restore has to choose \
                 between them. {advice}"
            ),
            Standing::Refused => {
                format!(
                    "this cluster ({cluster}) is not backed up: {store} belongs to another cluster{owner}. {advice}"
                )
            }
        })
    }
}

/// Remembers the heartbeats between two looks at the store.
#[derive(Default)]
pub struct Claimant {
    watch: Option<Watch>,
}

struct Watch {
    /// The cluster that waits, and the owner that it watches.
    clusters: (ClusterId, ClusterId),
    heartbeats: Vec<Value>,
    since: Moment,
}

impl Claimant {
    /// Finds out what `cluster` may do, and claims the store for it if that is allowed. A cluster without an id cannot be
    /// told from the owner, and writes in the owner's name.
    pub fn look(&mut self, store: &dyn Store, source: &dyn Source, cluster: ClusterId) -> Result<Verdict> {
        let mut owners = Owners::load(store)?;
        let writer = cluster.known().unwrap_or(owners.current());
        if owners.has_displaced(writer) && !owners.is_rival(writer) {
            owners.record(store, writer, Event::Rival)?;
        }
        let was_writer = owners.writers().contains(&writer);
        let standing = if cluster == ClusterId::UNKNOWN || was_writer {
            if owners.is_shared() {
                Standing::Shared
            } else {
                Standing::Owner
            }
        } else if owners.is_rival(writer) {
            Standing::Refused
        } else {
            self.try_to_claim(store, source, &mut owners, cluster)?
        };
        let unrelated = owners
            .unrelated_predecessor(writer)
            .filter(|_| !was_writer && standing == Standing::Owner);
        Ok(Verdict {
            warning: unrelated.map(|previous| descent::warning(store, writer, previous)),
            standing,
            cluster,
            owner: owners.current(),
            succession: owners.succession(writer),
        })
    }

    fn try_to_claim(
        &mut self,
        store: &dyn Store,
        source: &dyn Source,
        owners: &mut Owners,
        cluster: ClusterId,
    ) -> Result<Standing> {
        let (asked, clusters) = (Moment::now(), (cluster, owners.current()));
        let heartbeats = read_heartbeats(store, source, owners)?;
        if !heartbeats.is_empty() {
            self.watch.take_if(|watch| watch.clusters != clusters);
            let watch = self.watch.get_or_insert_with(|| Watch {
                clusters,
                heartbeats: heartbeats.clone(),
                since: Moment::now(),
            });
            if watch.heartbeats != heartbeats {
                owners.record(store, cluster, Event::Rival)?;
                return Ok(Standing::Refused);
            }
            if asked.since(watch.since) < EXPIRY {
                return Ok(Standing::Waiting);
            }
        }
        owners.record_recovery(store, cluster, &source.recovered_from()?)?;
        owners.record(store, cluster, Event::Claimed)?;
        Ok(if owners.is_shared() {
            Standing::Shared
        } else {
            Standing::Owner
        })
    }
}

fn heartbeat_path(cluster: ClusterId) -> String {
    format!("{FOLDER}/{cluster}.heartbeat")
}

fn single_backup_path(cluster: ClusterId) -> String {
    format!("{FOLDER}/{cluster}.single")
}

fn write_sign(store: &dyn Store, path: &str, leader: &str, has_stopped: bool) -> Result<()> {
    let now = Moment::now();
    let content = json!({"member": leader, "renewed": now.wall.0, "uptime": now.steady, "stopped": has_stopped});
    store.write(path, content.to_string().as_bytes())
}

/// Returns the time and the leader's address in a file. It only serves messages, so a failure counts as a missing file.
fn read_sign(store: &dyn Store, path: &str) -> Option<(Time, String)> {
    let sign = read_json(store, path).ok()??;
    Some((Time(sign["renewed"].as_u64()?), sign["member"].as_str()?.to_owned()))
}

/// Tells other clusters that this one is alive. `leader` is its leader's address.
pub fn write_heartbeat(store: &dyn Store, cluster: ClusterId, leader: &str) -> Result<()> {
    write_sign(store, &heartbeat_path(cluster), leader, false)
}

/// Records that the continuous backup has stopped. The cluster must have answered just now, because this is a heartbeat too.
pub fn note_stop(store: &dyn Store, cluster: ClusterId, leader: &str) {
    // Without it, the backup only seems to run for a few seconds more.
    let _ = write_sign(store, &heartbeat_path(cluster), leader, true);
}

/// Records a single backup for `last_sign` and `last_single_backup`. A store that forbids replacing files keeps the first record.
pub fn note_single_backup(store: &dyn Store, cluster: ClusterId, leader: &str) {
    let _ = write_sign(store, &single_backup_path(cluster), leader, true);
}

/// Returns a value that changes whenever a single backup of the cluster begins or ends.
pub fn last_single_backup(store: &dyn Store, cluster: ClusterId) -> Result<Option<Value>> {
    read_json(store, &single_backup_path(cluster))
}

/// Returns when a cluster last wrote to the store, and its leader's address then.
pub fn last_sign(store: &dyn Store, cluster: ClusterId) -> Option<(Time, String)> {
    read_sign(store, &heartbeat_path(cluster)).max(read_sign(store, &single_backup_path(cluster)))
}

/// Returns the time of a cluster's last heartbeat; None if its backup has stopped in order.
pub fn last_heartbeat(store: &dyn Store, cluster: ClusterId) -> Option<Time> {
    let heartbeat = read_json(store, &heartbeat_path(cluster)).ok()??;
    heartbeat["renewed"]
        .as_u64()
        .filter(|_| heartbeat["stopped"] != true)
        .map(Time)
}

/// Returns the content of a heartbeat or a lease; None if the file is missing or holds no JSON.
pub fn read_json(store: &dyn Store, path: &str) -> Result<Option<Value>> {
    let Some(file) = store.read(path)? else {
        return Ok(None);
    };
    let mut content = Vec::new();
    // A read that breaks off must not look like a change or a missing file.
    let read = file.take(4096).read_to_end(&mut content);
    read.map_err(|error| Failure::new(format!("cannot read {path} in {}: {error}", store.name())))?;
    Ok(serde_json::from_slice(&content).ok())
}

/// Returns the heartbeats of all other clusters that may write.
fn read_heartbeats(store: &dyn Store, source: &dyn Source, owners: &Owners) -> Result<Vec<Value>> {
    let mut paths: Vec<String> = owners.writers().into_iter().map(heartbeat_path).collect();
    let has_owner = !paths.is_empty();
    if !has_owner {
        // A cluster without an id and a backup of 0.2 record no owner.
        paths = vec![heartbeat_path(ClusterId::UNKNOWN), LEASE.to_owned()];
    }
    let mut heartbeats = Vec::new();
    for path in paths {
        heartbeats.extend(read_json(store, &path)?);
    }
    if !has_owner && !heartbeats.is_empty() {
        // They may come from this very cluster, before its upgrade.
        let members = source.members()?;
        heartbeats.retain(|heartbeat| members.iter().all(|member| heartbeat["member"] != **member));
    }
    Ok(heartbeats)
}
