//! Runs a start's checks on the directory of a running node, without reading its log or its databases.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Weak;

use dqlitepy_os::unnamed_file;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use super::cluster_identity;
use super::files::{self, CLUSTER_ID, INFO, LOCK};
use super::reading::Reading;
use crate::engine::doubt_files;
use crate::engine::log_store::running::RunningLog;
use crate::error::{Error, Result};
use crate::log;
use crate::pages::PAGE_SIZE;
use crate::raft_log::manifest::MANIFEST;
use crate::raft_log::names::{Kind, MARK, PAGES, kind_of};

/// Fails if the next start would fail, lose data, or keep the member from voting. Calls `restore_identity` once the log is
/// found intact.
pub(crate) fn start(dir: &Path, restore_identity: impl FnOnce() -> Result<()>) -> Result<()> {
    let failed = |what: &dyn std::fmt::Display| Error::internal(format!("{}: {what}", dir.display()));
    let names = files::list(dir)?;
    check_rights(dir, &names)?;
    let log = RunningLog::of(dir).ok_or_else(|| failed(&"the node is stopping"))?;
    log.may_change().map_err(|error| failed(&error))?;
    if let Some(damage) = lost_data(dir, &log).map_err(|error| failed(&error))? {
        log.wake();
        return Err(failed(&format!(
            "{damage}. Do not stop the node, which is storing its databases again"
        )));
    }
    if let Some(name) = log.store.returned_segment(&names).map_err(|error| failed(&error))? {
        return Err(failed(&format!(
            "{name} was put back after the node had replaced it. Move it out of the directory"
        )));
    }
    restore_records(dir, &log).map_err(|error| failed(&error))?;
    if files::read_format_mark(dir, Reading::Strict)? {
        // After `chmod -R 600` the folder can be listed, but not entered.
        std::fs::metadata(dir.join(MARK).join(".")).map_err(|error| failed(&format!("{MARK}: {error}")))?;
    }
    restore_identity()?;
    files::load_info(dir)?.ok_or_else(|| failed(&format!("{INFO} is missing")))?;
    files::load_join(dir)?;
    files::read_checked(dir, CLUSTER_ID)?;
    cluster_identity::damage(dir).map_or(Ok(()), |it| Err(cluster_identity::refusal(dir, &it)))?;
    match log.pages.get().and_then(Weak::upgrade) {
        Some(pages) if pages.check_page_file().is_err() => Err(failed(&format!(
            "{PAGES} is missing or cut off. If this lasts, back up the databases, and then give the member an empty directory"
        ))),
        _ => Ok(()),
    }
}

/// A running node has its files open or has read them, so it does not notice a new owner or mode.
fn check_rights(dir: &Path, names: &[String]) -> Result<()> {
    let (read, write) = (Access::READ_OK, Access::READ_OK | Access::WRITE_OK);
    for name in [""].into_iter().chain(names.iter().map(String::as_str)) {
        let access = match kind_of(name) {
            Some(Kind::ClosedSegment { .. } | Kind::Snapshot(_)) => read,
            Some(Kind::Vote | Kind::OpenSegment(_)) => write,
            None if ["", LOCK, PAGES, MANIFEST].contains(&name) => write,
            Some(Kind::Draft) | None => continue,
        };
        let path = dir.join(name);
        match accessat(CWD, &path, access, AtFlags::EACCESS) {
            // The survey decides whether a file may be missing.
            Ok(()) | Err(Errno::NOENT) => {}
            // Sandboxes refuse `accessat`, so an attempt to open the file decides.
            Err(_) => {
                let opened = std::fs::File::options().read(true).write(access == write).open(&path);
                let opened = if path.is_dir() {
                    unnamed_file::create(dir)
                } else {
                    opened
                };
                crate::raft_log::if_found(opened)
                    .map_err(|error| Error::invalid(format!("{}: {error}", path.display())))?;
            }
        }
    }
    Ok(())
}

pub(crate) fn has_intact_log(dir: &Path) -> bool {
    RunningLog::of(dir).is_some_and(|log| log.may_change().is_ok() && matches!(lost_data(dir, &log), Ok(None)))
}

/// Describes the first file of the log or the snapshots that a start would miss.
pub(crate) fn lost_data(dir: &Path, log: &RunningLog) -> io::Result<Option<String>> {
    let list = || files::list(dir).map_err(|error| io::Error::other(error.message()));
    let found = log.store.survey(&Reading::Strict.of(dir), list)?;
    Ok(found.map(|it| format!("{} {}", it.file, it.what)))
}

/// Writes the small files again whose content the node has in its memory, if they are lost.
pub(crate) fn restore_records(dir: &Path, log: &RunningLog) -> io::Result<()> {
    let tell = |what: &str, is_restored: bool| {
        if is_restored {
            log::warn(format_args!(
                "{}: {what} was missing or damaged, and is written again",
                dir.display()
            ));
        }
    };
    // The vote comes first, so that a lack of descriptors ends this function before that lack can count as a failure of the
    // disk.
    tell("the node's vote", log.store.restore_votes(&Reading::Strict.of(dir))?);
    tell("the manifest", log.store.recorder.restore()?);
    tell("the file `starts`", doubt_files::restore_starts(dir, log)?);
    Ok(())
}

/// Stores one block durably. An idle node has no other way to learn that its disk has stopped working.
pub(crate) fn write(dir: &Path) -> Result<()> {
    unnamed_file::create(dir)
        .and_then(|mut file| file.write_all(&[1; PAGE_SIZE]).and_then(|()| file.sync_data()))
        .map_err(|error| Error::internal(format!("writing a test file in {}: {error}", dir.display())))
}

pub(crate) fn is_volatile(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|found| dqlitepy_common::directory::is_volatile(found.f_type))
}
