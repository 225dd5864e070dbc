//! Keeps the identity of a node's cluster in memory and in the file `cluster-id`.
//!
//! The identity is not in raft's log, which has to stay readable for go-dqlite. The cluster's first node creates the identity,
//! and the other members copy it from their leader.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use twox_hash::XxHash3_64;

use crate::belonging::Founding;
use crate::client::{ClusterId, Identity};
use crate::error::{Error, Result};
use crate::log;
use crate::node::directory::files::{self, CLUSTER_ID, REPLACED};
use crate::raft_log::survey::{Problem, Subject};
use crate::wire::Release;

/// The last line of the file `cluster-id` while the founding node is the cluster's only member.
///
/// Some builds of libdqlitepy 0.2 do not update `cluster-id`. If this line is present but `cluster.yaml` lists several members,
/// the node must have run with such a build, and may have joined another cluster during that run. `ClusterIdentity::load`
/// therefore discards the stored identity in that case.
const ALONE: &str = "alone\n";
/// The beginnings of the lines that precede `ALONE`.
const FOUNDED: &str = "founded ";
const SERVES: &str = "serves ";
const RESTORED: &str = " restored";

#[derive(Clone)]
struct Stored {
    identity: Identity,
    alone: bool,
    /// The line that says when and how a lone node has founded the cluster, or empty.
    founded: String,
    /// The line of `note_turn`, or empty.
    turn: String,
}

pub(crate) struct ClusterIdentity {
    dir: PathBuf,
    /// The cached identity. The lock is never held during a disk write, because dqlite's event loop takes the lock too.
    stored: Mutex<Option<Stored>>,
}

impl ClusterIdentity {
    /// Loads the cluster's identity from the file `cluster-id` in `dir`. A damaged file counts as missing, because the identity
    /// can be copied from the other members.
    pub(crate) fn load(dir: &Path) -> Self {
        let text = files::read_checked(dir, CLUSTER_ID).ok().flatten().unwrap_or_default();
        let alone = text.ends_with(ALONE);
        let identity = parse_file(&text).filter(|_| !alone || files::load_cluster(dir).len() <= 1);
        let line = |start| String::from_iter(text.split_inclusive('\n').filter(|it| it.starts_with(start)));
        let (founded, turn) = (line(FOUNDED), line(SERVES));
        Self {
            dir: dir.to_owned(),
            stored: Mutex::new(identity.map(|identity| Stored {
                identity,
                alone,
                founded,
                turn,
            })),
        }
    }

    pub(crate) fn get(&self) -> Option<Identity> {
        self.stored.lock().as_ref().map(|stored| stored.identity.clone())
    }

    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.stored.lock().as_ref().map(|stored| stored.identity.id)
    }

    /// Returns true if the cluster has had no other member. This stays true after a change of the address, and becomes false after a
    /// recovery.
    pub(crate) fn is_alone(&self) -> bool {
        self.stored.lock().as_ref().is_some_and(|stored| stored.alone)
    }

    /// Records that this lone node may serve as the last one of `hosts`. A second member removes the record.
    pub(crate) fn note_turn(&self, hosts: &[String]) -> Result<()> {
        let stored = self.stored.lock().clone().filter(|it| it.alone);
        let turn = turn(hosts);
        stored.map_or(Ok(()), |it| self.write(Stored { turn, ..it }))
    }

    pub(crate) fn has_had_turn(&self, hosts: &[String]) -> bool {
        let text = files::read_checked(&self.dir, CLUSTER_ID).ok().flatten();
        text.is_some_and(|it| it.contains(&turn(hosts)))
    }

    /// Returns true if this release is the last one that has recorded its run in the file.
    pub(crate) fn has_own_release(&self) -> bool {
        let text = files::read_checked(&self.dir, CLUSTER_ID).ok().flatten();
        text.is_some_and(|it| it.contains(&release_line()))
    }

    /// Records that this release has run in the directory, if the file is from another release. Every other write does so too.
    pub(crate) fn note_own_release(&self) -> Result<()> {
        let Some(stored) = self.stored.lock().clone() else {
            return Ok(());
        };
        let old = files::read_checked(&self.dir, CLUSTER_ID)?.unwrap_or_default();
        let is_kept = |line: &&str| *line == ALONE || line.starts_with(FOUNDED) || line.starts_with(SERVES);
        let end: String = old.split_inclusive('\n').filter(is_kept).collect();
        let text = file_text(&stored.identity, &end);
        match old.contains(&release_line()) || text == old {
            true => Ok(()),
            false => files::replace(&self.dir, CLUSTER_ID, &text),
        }
    }

    /// Generates and stores the identity of the cluster that this node founds. `is_restore` is true if a backup is to fill it.
    pub(crate) fn found(&self, is_restore: bool) -> Result<()> {
        let (seconds, way) = (since_1970().as_secs(), if is_restore { RESTORED } else { "" });
        self.write(Stored {
            identity: Identity::random(),
            alone: true,
            founded: format!("{FOUNDED}{seconds}{way}\n"),
            turn: String::new(),
        })
    }

    /// Reads the record of `found`. The time of a file would not do, because a copy renews it.
    pub(crate) fn founding(&self) -> Founding {
        let text = files::read_checked(&self.dir, CLUSTER_ID)
            .ok()
            .flatten()
            .unwrap_or_default();
        let line = text.lines().find_map(|it| it.strip_prefix(FOUNDED)).unwrap_or_default();
        let seconds = line.strip_suffix(RESTORED).unwrap_or(line).parse().ok();
        Founding {
            // A clock that was set back, as by a power failure, leaves the node young.
            age: seconds.map(|it| since_1970().saturating_sub(Duration::from_secs(it))),
            is_restore: line.ends_with(RESTORED),
            ..Founding::default()
        }
    }

    /// Generates and stores an identity for an existing cluster that has none. `alone` is true if this node is the only member.
    /// Fails if the cluster has had one, which is damaged.
    pub(crate) fn create(&self, alone: bool) -> Result<()> {
        damage(&self.dir).map_or(Ok(()), |it| Err(refusal(&self.dir, &it)))?;
        let identity = Identity::random();
        let id = identity.id;
        self.store(identity, alone)?;
        log::warn(format_args!(
            "{}: the cluster had no id, and has taken {id}. That is expected after go-dqlite. If the file {CLUSTER_ID} was lost \
             instead, stop all members, move its copy away, and make the former id its only line",
            self.dir.display()
        ));
        Ok(())
    }

    /// Returns true if the next start would not find the identity that this node has.
    pub(crate) fn is_lost(&self) -> bool {
        let stored = files::read_checked(&self.dir, CLUSTER_ID).map(|text| Some(parse_file(&text?)?.id));
        // A read error does not count as a loss: it may be temporary, and the check of the directory reports it.
        self.id()
            .is_some_and(|id| stored.is_ok_and(|stored| stored != Some(id)))
    }

    pub(crate) fn store_again(&self) -> Result<()> {
        let stored = self.stored.lock().clone();
        stored.map_or(Ok(()), |it| self.write(it))
    }

    pub(crate) fn set(&self, identity: Identity) -> Result<()> {
        self.store(identity, false)
    }

    /// Records in the file `cluster-id` that this node is no longer the cluster's only member. Call it before adding another
    /// member to `cluster.yaml`.
    pub(crate) fn note_other_members(&self) -> Result<()> {
        let stored = self.stored.lock().clone();
        stored.filter(|it| it.alone).map_or(Ok(()), |it| self.set(it.identity))
    }

    /// Removes the stored cluster id from memory and disk. Call it before the node starts over with an empty log.
    pub(crate) fn forget(&self) -> Result<()> {
        *self.stored.lock() = None;
        files::remove(&self.dir, CLUSTER_ID)
    }

    fn store(&self, identity: Identity, alone: bool) -> Result<()> {
        let (founded, turn) = Default::default();
        self.write(Stored {
            identity,
            alone,
            founded,
            turn,
        })
    }

    fn write(&self, stored: Stored) -> Result<()> {
        let alone = if stored.alone { ALONE } else { "" };
        let text = file_text(&stored.identity, &format!("{}{}{alone}", stored.founded, stored.turn));
        // In memory first: the next leader must see a new identity at once, or it would create another one.
        let before = self.stored.lock().replace(stored);
        files::replace(&self.dir, CLUSTER_ID, &text).inspect_err(|_| *self.stored.lock() = before)
    }
}

fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns a problem if the directory has had a cluster id that no file holds any more. It is severe if no other member can supply
/// the id.
pub(crate) fn damage(dir: &Path) -> Option<Problem> {
    const ADVICE: &str = "A running node that knows the id writes the file again for dqlitepy status. Otherwise look for the id in \
        the first line of the file and of its copy, in a pinned cluster_id, or with dqlitepy backup --list. Move the copy away, \
        make the id the file's only line, and restart. To take a new id instead, which pinned clients and the backup store \
        refuse, move both files away";
    let text = files::read_checked(dir, CLUSTER_ID).ok().flatten();
    let has_file = dir.join(CLUSTER_ID).exists() || dir.join("cluster-id.copy").exists();
    (has_file && text.is_none_or(|it| parse_file(&it).is_none())).then(|| Problem {
        severe: files::load_cluster(dir).len() == 1
            && matches!((files::has_raft_log(dir), files::load_join(dir)), (Ok(true), Ok(None))),
        ..Problem::note(CLUSTER_ID, "is damaged or unreadable, and has no valid copy", ADVICE).about(Subject::Other)
    })
}

pub(crate) fn refusal(dir: &Path, damage: &Problem) -> Error {
    let Problem { file, what, advice, .. } = damage;
    Error::internal(format!("{} {what}. {advice}", dir.join(file).display()))
}

/// Returns a line with the id's hash. A changed id would isolate the member, and this line reveals the change even if the file's
/// copy is lost.
fn check_line(id: ClusterId) -> String {
    format!("check {:016x}", XxHash3_64::oneshot(id.to_string().as_bytes()))
}

/// With this line, a member of an incompatible release no longer prevents a start (`member_checks::check_upgrade`).
fn release_line() -> String {
    format!("release {}\n", Release::OWN)
}

/// Returns the text of `cluster-id`. Omits the check line, and then the release line, if the file would otherwise be too long for
/// this or an earlier release.
fn file_text(identity: &Identity, end: &str) -> String {
    let (check, release) = (check_line(identity.id), release_line());
    [
        format!("{identity}{check}\n{release}{end}"),
        format!("{identity}{release}{end}"),
    ]
    .into_iter()
    .find(|text| Identity::parse(text).is_some())
    .unwrap_or_else(|| format!("{identity}{end}"))
}

/// Returns None if the text of `cluster-id` is damaged.
pub(super) fn parse_file(text: &str) -> Option<Identity> {
    let check = text.lines().find(|line| line.starts_with("check "));
    Identity::parse(text).filter(|it| check.is_none_or(|line| line == check_line(it.id)))
}

/// Returns the line that `note_turn` stores. The line has a hash of `hosts`, because the file's length is limited. The hash does not
/// match in a clone with another address or list.
fn turn(hosts: &[String]) -> String {
    format!("{SERVES}{:016x}\n", XxHash3_64::oneshot(hosts.join(",").as_bytes()))
}

pub(crate) const REPLACED_ADVICE: &str = "to join the recovered cluster, start the node with an empty data directory, and keep this \
    one for writes that the recovered cluster lacks. If the recovery was a mistake, stop the recovered cluster and delete the file \
    \"replaced\" in the data directory";

/// Records in the file `REPLACED` that the cluster `id` is obsolete, because a recovery has created a new cluster from it, or
/// because it has yielded to another. `reason` is the explanation to store, and may end with its own advice.
///
/// The record is kept on disk because the new cluster may be unreachable when this node restarts. Without the record, the old
/// members could resume the obsolete cluster and accept writes that the new cluster never receives.
pub(crate) fn note_replacement(dir: &Path, id: ClusterId, reason: &str) -> Result<()> {
    files::replace(dir, REPLACED, &format!("{id}\n{reason}\n"))
}

/// Checks whether another cluster has replaced that of this directory. If so, returns the explanation and the advice from the file
/// `REPLACED`. That file is ignored as stale if it names a different cluster id.
pub(crate) fn replacement(dir: &Path) -> Option<(String, String)> {
    let text = files::read_checked(dir, REPLACED).ok()??;
    let (id, reason) = text.split_once('\n')?;
    let (reason, advice) = reason.split_once(". What to do: ").unwrap_or((reason, REPLACED_ADVICE));
    (ClusterId::parse(id).ok()? == ClusterIdentity::load(dir).id()?)
        .then(|| (reason.trim_end().to_owned(), advice.trim_end().to_owned()))
}
