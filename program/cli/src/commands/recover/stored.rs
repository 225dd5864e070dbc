//! Compares the log that a recovery keeps with the cluster's backup, which may have writes that only the lost members had.

use dqlitepy_backup::archive::digest;
use dqlitepy_backup::cluster::source::LogEnd;
use dqlitepy_backup::format::names::ClusterId;
use dqlitepy_backup::ownership::heartbeat::is_ahead;
use dqlitepy_backup::ownership::owners::Owners;
use dqlitepy_backup::ownership::roster;
use dqlitepy_backup::store;
use dqlitepy_base::failure::{Failure, Result, quoted};

use crate::commands::directory_report::Directory;

pub(super) enum Stored {
    /// The user has named no store.
    Unknown,
    /// The configured store could not be read. The store may be lost with the other hosts, so the recovery continues.
    Unreadable(Failure),
    /// The store has no database of this cluster.
    Empty,
    /// The store has later log entries than the directory. Holds the newest stored state's time, and the command that restores
    /// it.
    Newer(String, String),
    /// The same for a log that reaches the stored index, although a later leader has replaced its last entries or followed them.
    Overtaken(String, String),
    /// The same for another log that reaches the stored index. That proves nothing: a copy of a directory can have other entries
    /// there, and the store may lack the last leader's term.
    Undecided(String, String),
}

impl Stored {
    pub(super) fn compare(name: &str, base: &Directory) -> Result<Self> {
        let cluster = base
            .cluster_id
            .as_deref()
            .and_then(|id| ClusterId::parse(id).ok())
            .ok_or_else(|| {
                Failure::new(
                    "--backup needs a cluster with an id. What to do: look at the store with `dqlitepy backup --list`",
                )
            })?;
        let store = store::open(name, false)?;
        let newest = digest::of_store(
            &*store,
            &roster::choose(&*store, &Owners::load(&*store)?, Some(cluster))?,
        )?;
        let Some(time) = newest.databases.iter().map(|it| it.time).max() else {
            return Ok(Self::Empty);
        };
        let command = format!(
            "dqlitepy restore {} {} --from-cluster {cluster}",
            quoted(&base.path),
            quoted(store.name())
        );
        let end = LogEnd {
            index: base.last_index,
            term: Some(base.last_term),
        };
        // The highest value stands for a state without an index.
        Ok(match newest.index.filter(|index| *index != u64::MAX) {
            Some(index) if index > base.last_index => Self::Newer(time.to_string(), command),
            Some(index) if is_ahead(&*store, cluster, index, end)? => Self::Overtaken(time.to_string(), command),
            _ => Self::Undecided(time.to_string(), command),
        })
    }

    pub(super) fn is_newer(&self) -> Option<bool> {
        match self {
            Self::Unknown | Self::Unreadable(_) | Self::Undecided(..) => None,
            Self::Empty => Some(false),
            Self::Newer(..) | Self::Overtaken(..) => Some(true),
        }
    }

    /// What the user has to know before the recovery.
    pub(super) fn explain(&self) -> String {
        match self {
            Self::Unknown => {
                "A backup may have newer writes than this log. If there is one, look there first: add --backup STORE."
                    .to_owned()
            }
            Self::Unreadable(failure) => {
                format!("The configured backup may have newer writes than this log, but could not be read: {failure}")
            }
            Self::Empty => "The backup has no database of this cluster.".to_owned(),
            Self::Undecided(time, _) => format!(
                "The backup has writes up to {time}. This log may still lack some, if its node was cut off from the others before then."
            ),
            Self::Overtaken(time, _) => format!(
                "The backup is from a later leader than this log, so only the backup can have all writes up to {time}. Restore it after the recovery, before any user writes."
            ),
            Self::Newer(time, _) => format!(
                "The backup is newer than this log: it has writes up to {time}. Restore it after the recovery, before any user writes."
            ),
        }
    }

    /// What the user has to do when the recovered node runs.
    pub(super) fn next_step(&self) -> String {
        match self {
            Self::Unknown | Self::Unreadable(_) => {
                "If there is a backup, run `dqlitepy status --check --backup STORE CLUSTER` and look for the newest writes in the \
                 data, before users write.\n"
                    .to_owned()
            }
            Self::Empty => String::new(),
            Self::Undecided(time, command) => format!(
                "Before users write, check that the data has the last writes up to {time}. Only if it lacks them, run:\n  {command}\n"
            ),
            Self::Newer(_, command) | Self::Overtaken(_, command) => {
                format!("Keep the users away until you have restored the backup's newer writes:\n  {command}\n")
            }
        }
    }
}
