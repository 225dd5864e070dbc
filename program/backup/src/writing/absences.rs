//! Records that a restore need not expect the databases that both the cluster and the store lack.

use dqlitepy_base::failure::Result;

use super::job::Target;
use super::writer::note_deletion;
use crate::archive::losses::lost;
use crate::cluster::databases::Listed;
use crate::cluster::source::Survey;
use crate::format::paths::is_generated;

/// Notes the deletion of each lost database that the cluster lacks too. An operator has probably removed its histories, after a
/// deletion that 0.9 or no backup has recorded. `stored` are the sorted names that have a folder in the store.
pub fn note(target: &Target, survey: &Survey, stored: &[String]) -> Result<()> {
    // An empty cluster may be waiting for its restore.
    if !survey.has_tables() {
        return Ok(());
    }
    // Databases with generated names are skipped, because the catalog of `run` tells which of them a restore needs.
    let is_absent = |name: &str| {
        !is_generated(name)
            && !survey.find(name).is_some_and(Listed::has_tables)
            && stored.binary_search_by(|it| it.as_str().cmp(name)).is_err()
    };
    for database in lost(&*target.store, is_absent)? {
        log::warn!(
            "neither the cluster nor {} has {database} any more, so restores no longer expect it",
            target.store.name()
        );
        note_deletion(target, &database);
    }
    Ok(())
}
