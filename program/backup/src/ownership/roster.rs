//! Describes the clusters that have owned a store, so that an operator can tell them apart.

use dqlitepy_base::failure::{Failure, Result};
use serde_json::{Value, json};

use super::descent::FOLDER;
use super::heartbeat::last_sign;
use super::owners::{Digest, Owners, Succession};
use super::twins;
use crate::clock::Time;
use crate::format::names::ClusterId;
use crate::store::Store;
use crate::variation::keeps;

pub const COLUMNS: [&str; 4] = ["cluster", "state", "leader", "last wrote"];

/// One cluster that has owned the store.
pub struct Entry {
    id: ClusterId,
    state: &'static str,
    /// When it last wrote, and its leader's address then.
    sign: Option<(Time, String)>,
}

impl Entry {
    pub fn row(&self) -> Vec<String> {
        let (time, leader) = match &self.sign {
            Some((time, leader)) => (time.to_string(), leader.clone()),
            None => ("unknown".to_owned(), "unknown".to_owned()),
        };
        vec![self.id.to_string(), self.state.to_owned(), leader, time]
    }

    pub fn json(&self) -> Value {
        json!({
            "id": self.id.to_string(),
            "state": self.state,
            "leader": self.sign.as_ref().map(|(_, leader)| leader),
            "last_wrote": self.sign.as_ref().map(|(time, _)| time.to_string()),
        })
    }
}

/// Returns all clusters that have owned the store, the newest first.
pub fn entries(store: &dyn Store, owners: &Owners) -> Vec<Entry> {
    let living = owners.living();
    let entry = |id| Entry {
        id,
        state: match (living.contains(&id), owners.is_shared()) {
            (true, true) => "living",
            (true, false) => "owner",
            (false, _) if owners.has_heir(id) => "former",
            (false, _) => "former, not carried over",
        },
        sign: last_sign(store, id),
    };
    owners.all().into_iter().map(entry).collect()
}

/// Tells the operator how to get the data of the clusters `left`, which `cluster` may lack. Returns None if they have stored none.
pub fn not_carried_over(
    store: &dyn Store,
    owners: &Owners,
    cluster: ClusterId,
    left: &[ClusterId],
    digest: Digest,
) -> Option<String> {
    let describe = |id: &ClusterId| {
        // A cluster that cannot be listed is still named, and must not prevent the restore of another cluster.
        let Ok(mut stored) = digest(store, &owners.lineage(*id)).map(|it| it.databases) else {
            return Some(format!("--from-cluster {id} (cannot be listed)"));
        };
        if owners.unrelated_predecessor(*id).is_some() {
            stored.retain(|it| it.writer == *id);
        }
        let time = stored.iter().map(|it| it.time).max()?;
        let size = indicatif::BinaryBytes(stored.iter().map(|it| it.bytes).sum());
        Some(format!("--from-cluster {id} (as of {time}, {size})"))
    };
    let (options, store) = (Vec::from_iter(left.iter().filter_map(describe)), store.name());
    (!options.is_empty()).then(|| {
        format!(
            "{store} has data of other clusters, and no record that the cluster {cluster} got it by a restore or a recovery. \
             Their last backups stay. What to do, only if data is missing, because this discards the present writes: \
             `dqlitepy restore CLUSTER {store}` with {}. To end this warning for an earlier cluster that you do not need, create the \
             empty file {FOLDER}/ID.dismissed in the store",
            options.join(" or ")
        )
    })
}

/// Returns the succession that a restore reads: that of the cluster that the user has chosen, or else the owner's.
pub fn choose(store: &dyn Store, owners: &Owners, chosen: Option<ClusterId>) -> Result<Succession> {
    let name = store.name();
    match chosen {
        Some(cluster) if owners.all().contains(&cluster) => Ok(owners.lineage(cluster)),
        Some(cluster) => Err(Failure::new(format!(
            "{name} has no backups of the cluster {cluster}. What to do: see `dqlitepy backup --list`"
        ))),
        None if owners.has_twins() => Err(Failure::new(format!(
            "{name} {}, and the newest state may be the copy's. What to do: {}. If the original is lost, add --from-cluster {} \
             (for serve and run: --restore-from-cluster), and a time before the copy's first backup",
            twins::PROBLEM,
            twins::REMEDY,
            owners.current()
        ))),
        None if owners.is_shared() && keeps("no_choice") => {
            let describe = |id| match last_sign(store, id) {
                Some((time, leader)) => format!("{id} (leader {leader}, last wrote at {time})"),
                None => id.to_string(),
            };
            Err(Failure::new(format!(
                "more than one living cluster has written to {name}: {}. What to do: compare them with `dqlitepy backup \
                 --list`, and choose one with --from-cluster ID (for serve and run: --restore-from-cluster ID)",
                owners.living().into_iter().map(describe).collect::<Vec<_>>().join(", ")
            )))
        }
        None => Ok(owners.lineage(owners.current())),
    }
}
