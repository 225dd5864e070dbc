//! Compares the log that a recovery keeps with the cluster's backup, which may have writes that only the lost members had.

use dqlitepy_backup::archive::digest;
use dqlitepy_backup::format::names::ClusterId;
use dqlitepy_backup::ownership::owners::Owners;
use dqlitepy_backup::ownership::roster;
use dqlitepy_backup::store;
use dqlitepy_base::failure::{Failure, Result, quoted};

use crate::commands::directory_report::Directory;

pub(super) enum Stored {
    /// The user has named no store.
    Unknown,
    NotNewer,
    /// Holds the time of the newest stored state, and the command that restores it.
    Newer(String, String),
}

impl Stored {
    pub(super) fn compare(name: Option<&str>, cluster: Option<&str>, base: &Directory) -> Result<Self> {
        let Some(name) = name else {
            return Ok(Self::Unknown);
        };
        let cluster = cluster.and_then(|id| ClusterId::parse(id).ok()).ok_or_else(|| {
            Failure::new(
                "--backup needs a cluster with an id. What to do: look at the store with `dqlitepy backup --list`",
            )
        })?;
        let store = store::open(name, false)?;
        let newest = digest::of_store(
            &*store,
            &roster::choose(&*store, &Owners::load(&*store)?, Some(cluster))?,
        )?;
        Ok(match newest.databases.iter().map(|it| it.time).max() {
            Some(time) if newest.index > Some(base.last_index) => Self::Newer(
                time.to_string(),
                format!(
                    "dqlitepy restore {} {} --from-cluster {cluster}",
                    quoted(&base.path),
                    quoted(store.name())
                ),
            ),
            _ => Self::NotNewer,
        })
    }

    pub(super) fn is_newer(&self) -> Option<bool> {
        (!matches!(self, Self::Unknown)).then_some(matches!(self, Self::Newer(..)))
    }

    /// What the user has to know before the recovery.
    pub(super) fn explain(&self) -> String {
        match self {
            Self::Unknown => {
                "A backup may have newer writes than this log. If there is one, look there first: add --backup STORE."
                    .to_owned()
            }
            Self::NotNewer => "The backup has no later entry than this log.".to_owned(),
            Self::Newer(time, _) => format!(
                "The backup is newer than this log: it has writes up to {time}. Restore it after the recovery, before any user writes."
            ),
        }
    }

    /// What the user has to do when the recovered node runs.
    pub(super) fn next_step(&self) -> String {
        match self {
            Self::Unknown => {
                "If there is a backup, keep the users away until `dqlitepy status --check --backup STORE` has \
                              shown whether it has newer writes.\n"
                    .to_owned()
            }
            Self::NotNewer => String::new(),
            Self::Newer(_, command) => {
                format!("Keep the users away until you have restored the backup's newer writes:\n  {command}\n")
            }
        }
    }
}
