//! Lets a new cluster that restores from a store and backs up to it take the place of that store's owner.
//!
//! The owner's heartbeat is noted before the restore. The note stays in the data directory until the cluster has the
//! store, so that a restart cannot make an outdated copy the owner.

use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};

use crate::moment::Moment;
use crate::ownership::claim::Standing;
use crate::ownership::heartbeat::{EXPIRY, write_heartbeat};
use crate::ownership::owners::Owners;
use crate::temporary::TemporaryFile;
use crate::writing::job::Job;

const NOTE: &str = "backup-pending";
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Receives the reason for a wait again and again, and returns false to cancel the wait.
pub type Waiting<'a> = &'a dyn Fn(&str) -> bool;

/// Waits until no other node uses the directory, and with `job` until the owner of its store has ended.
pub fn await_predecessor(directory: &str, job: Option<&Job>, limit: Duration, waiting: Waiting<'_>) -> Result<()> {
    let began = Moment::now();
    let obstacle = || -> Result<Option<String>> {
        let lock = File::options()
            .read(true)
            .write(true)
            .open(Path::new(directory).join("dqlite-lock"));
        if lock.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock))) {
            return Ok(Some(format!("another node still uses {directory}")));
        }
        let Some(job) = job else {
            return Ok(None);
        };
        let store = &*job.target.store;
        let (_, has_ended) = job.claimant().observe(store, &Owners::load(store)?)?;
        Ok((!has_ended).then(|| "another cluster still backs up to the store".to_owned()))
    };
    let mut has_waited = false;
    while let Some(obstacle) = obstacle()? {
        if began.elapsed() >= limit {
            return Err(Failure::new(format!(
                "--wait-for-predecessor: {obstacle} after {} s. What to do: stop the old container first",
                limit.as_secs()
            )));
        }
        if !waiting(&format!("waiting for the predecessor: {obstacle}")) {
            return Err(Failure::interrupted());
        }
        has_waited = true;
        thread::sleep(LOOK_EVERY);
    }
    if has_waited {
        // The predecessor's process holds its ports a moment longer.
        thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// Notes the state of the store's owner. Must be called before the restore lists the store.
pub(super) fn note_owner(directory: &Path, job: &Job) -> Result<()> {
    let (store, path) = (&*job.target.store, directory.join(NOTE));
    let (seen, _) = job.claimant().observe(store, &Owners::load(store)?)?;
    let file = TemporaryFile::inside(directory)?;
    let written = file.file().write_all(seen.to_string().as_bytes());
    written.map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))?;
    file.keep_as(&path.to_string_lossy(), true)
}

/// Removes the note of a restore that was abandoned, which would make the cluster an heir.
pub(super) fn forget_owner(directory: &Path) -> Result<()> {
    let path = directory.join(NOTE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Failure::new(format!("cannot remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

/// Claims the store for a restored cluster that does not have it yet. A lone node waits for the outcome, because the
/// backup may be the only lasting copy of its writes. If it is refused, it waits for `--take-over` until `patience` ends.
pub fn claim(directory: &str, job: &Job, is_alone: bool, patience: Duration, waiting: Waiting<'_>) -> Result<()> {
    let (store, path) = (&*job.target.store, Path::new(directory).join(NOTE));
    let failed = |error| Failure::new(format!("{}: {error}", path.display()));
    job.claimant().restored_at = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        note => serde_json::from_slice(&note.map_err(failed)?).ok(),
    };
    job.pending_note.get_or_init(|| path.clone());
    let look = || -> Result<Standing> {
        let survey = job.source.glance()?;
        let verdict = job.claim_store(survey.cluster)?;
        job.log_standing(&verdict);
        if verdict.may_write() {
            write_heartbeat(store, verdict.succession.cluster, &survey, None)?;
        }
        Ok(verdict.standing)
    };
    let (began, mut standing) = (Moment::now(), None);
    loop {
        match look() {
            Ok(found) => standing = Some(found),
            Err(_) if standing == Some(Standing::Refused) => {}
            Err(failure) => {
                let expected = if is_alone {
                    foresee(job).ok()
                } else {
                    Some(Standing::Owner)
                };
                match expected {
                    // A store that only refuses writes must not prevent the start. The backup logs its failures.
                    Some(Standing::Owner) => {
                        log::warn!("this cluster could not claim its store yet: {failure}");
                        return Ok(());
                    }
                    Some(Standing::Refused) => standing = expected,
                    _ if began.elapsed() > 4 * EXPIRY => return Err(failure),
                    _ => {}
                }
            }
        }
        let reason = match standing {
            Some(Standing::Owner | Standing::Shared) => return Ok(()),
            _ if !is_alone => return Ok(()),
            Some(Standing::Refused) if began.elapsed() >= patience => return Err(Failure::new(REFUSED)),
            Some(Standing::Refused) => REFUSED,
            _ => "waiting to see whether the previous owner of the backup's store is alive",
        };
        if !waiting(reason) {
            return Err(Failure::interrupted());
        }
        thread::sleep(LOOK_EVERY);
    }
}

/// Returns the standing that a claim would get, without writing to the store.
pub(crate) fn foresee(job: &Job) -> Result<Standing> {
    let store = &*job.target.store;
    let owners = Owners::load(store)?;
    if owners.writers().contains(&job.source.glance()?.cluster) {
        return Ok(Standing::Owner);
    }
    let mut claimant = job.claimant();
    let (seen, has_ended) = claimant.observe(store, &owners)?;
    Ok(match &claimant.restored_at {
        Some(before) if *before != seen => Standing::Refused,
        _ if has_ended => Standing::Owner,
        _ => Standing::Waiting,
    })
}

const REFUSED: &str = "this node does not get ready: it was restored from a store that another cluster still used, so its \
    writes would reach no backup. What to do: start again with an empty data directory, after the old container has stopped \
    or with --wait-for-predecessor. Give a staging copy no --backup, or another store";
