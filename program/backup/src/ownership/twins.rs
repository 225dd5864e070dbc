//! Notices *twins*: a lone node and a copy of its data directory, which write to one store with one id.
//!
//! A lone node keeps its id at a new address, so the copy looks like a move. But a move raises the term. So the original
//! finds a backup of its id from a node that is no member, and whose term its own log has not passed.

use dqlitepy_base::failure::Result;

use super::heartbeat::{forget_signs, signers};
use super::owners::{Event, Owners};
use crate::cluster::source::{Source, Survey};
use crate::store::Store;
use crate::variation::keeps;

/// The caller puts the store's name before this text.
pub const PROBLEM: &str =
    "has backups of two nodes with one cluster id, so one runs in a copy of the other's data directory";
pub const REMEDY: &str =
    "stop the copy's backup, and then run `dqlitepy backup CLUSTER STORE --take-over` for the original";

/// Whether a twin of the surveyed cluster has written the last heartbeat, or made the last single backup.
pub fn has_written(store: &dyn Store, source: &dyn Source, survey: &Survey) -> Result<bool> {
    let Some(cluster) = survey.cluster.known() else {
        return Ok(false);
    };
    for (leader, term) in signers(store, cluster)? {
        let is_ahead_of = |it: &Survey| it.cluster == cluster && it.leader != leader && term >= Some(it.term);
        // `survey` may be older than the signer's file, so a new survey has to confirm the result.
        if is_ahead_of(survey) && is_ahead_of(&source.survey()?) && !source.members()?.contains(&leader) {
            return Ok(keeps("twin"));
        }
    }
    Ok(false)
}

/// Records a twin, which stops the retention of both nodes. Must be called before a backup replaces the twin's files.
pub fn note(store: &dyn Store, source: &dyn Source, survey: &Survey) -> Result<()> {
    if has_written(store, source, survey)? {
        let mut owners = Owners::load(store)?;
        if owners.current() == survey.cluster && !owners.has_twins() {
            owners.record(store, survey.cluster, Event::Twin)?;
        }
    }
    Ok(())
}

/// Deletes a twin's signs of life, so that only its next backup counts against a `--take-over`.
pub fn forget(store: &dyn Store, source: &dyn Source, survey: &Survey) -> Result<()> {
    match has_written(store, source, survey)? {
        true => forget_signs(store, survey.cluster),
        false => Ok(()),
    }
}
