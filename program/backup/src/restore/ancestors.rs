//! Records in a restored cluster which clusters its data has come from. The open connections of their clients follow it then, and
//! refuse every other cluster at their addresses.

use dqlitepy::Connection as Session;
use dqlitepy_base::failure::Result;
use dqlitepy_common::lease;
use dqlitepy_common::reserved::ANCESTORS;

use crate::format::names::ClusterId;
use crate::ownership::owners::Owners;
use crate::store::Store;

/// Replaces the record with `source` and the clusters from which `source` has got its data. `open` opens a database of `cluster`.
/// A cluster that is restored from its own backups keeps its record.
pub fn record(
    store: &dyn Store,
    source: ClusterId,
    cluster: ClusterId,
    open: impl FnOnce(&str) -> Result<Session>,
) -> Result<()> {
    if source.known().is_none() || source == cluster {
        return Ok(());
    }
    let ids = Owners::load(store)?.with_all_ancestors(source);
    let rows = Vec::from_iter(ids.iter().filter_map(|id| Some(format!("('{}')", id.known()?))));
    let sql = format!(
        "BEGIN IMMEDIATE; {}; CREATE TABLE IF NOT EXISTS {ANCESTORS}(id TEXT NOT NULL); DELETE FROM {ANCESTORS};
         INSERT INTO {ANCESTORS} VALUES {}; COMMIT",
        lease::SCHEMA,
        rows.join(", ")
    );
    Ok(open(lease::DATABASE)?.execute_batch(&sql)?)
}
