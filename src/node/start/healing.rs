//! Repairs a damaged data directory so that its node can start, or refuses the start and names the damage.
//!
//! dqlite checks the log and the snapshot while it loads them. If they are damaged, it fails without changing any file. This
//! module inspects them only after such a failure, so a normal start reads them only once.
//!
//! A repair renames files and deletes none. It drops log entries only if another voter can supply them. Before dropping any, it
//! marks this member as "in doubt", which keeps the member from voting.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use dqlitepy_common::shell::quoted;

use crate::client::Role;
use crate::engine::store::files::{PAGES, has_pages};
use crate::error::{Error, Result};
use crate::log;
use crate::node::config::{Config, Goal};
use crate::node::directory::files::{self, DirectoryLock, Entry, Join};
use crate::node::directory::inspect::{self, Damage, Prefix};
use crate::node::directory::{cluster_identity, doubt};
use crate::raft_log::manifest::{EVIDENCE, VOTE_FILES};

/// Restores info.yaml and the other small files from their checksummed copies where they differ. Returns a warning if any file
/// was restored.
pub(crate) fn restore_own_files(dir: &Path) -> Result<Option<String>> {
    if files::restorable(dir).is_empty() {
        return Ok(None);
    }
    let Some(_lock) = DirectoryLock::take(dir) else {
        return Ok(None);
    };
    let mut aside = Aside::new(dir);
    let mut names = Vec::new();
    for (name, content) in files::restorable(dir) {
        aside.rename(name).map_err(|error| failed(dir, &error))?;
        files::replace(dir, name, &content)?;
        names.push(format!("{name} is missing or changed"));
    }
    let outcome = "The start has restored them from their copies, and nothing is lost";
    Ok((!names.is_empty()).then(|| aside.warn(&names.join("; "), outcome)))
}

/// Repairs the damage that dqlite would not notice at startup: a wrong term or vote, and a log that is missing altogether.
/// Returns warnings about the repairs.
pub(crate) fn before_start(config: &Config) -> Result<Vec<String>> {
    // An interrupted reset leaves some of raft's files, and this start removes the rest.
    let resets = matches!(files::load_join(&config.dir), Ok(Some(Join::Reset)));
    if !config.dir.is_dir() || resets {
        return Ok(Vec::new());
    }
    // A recovery announces that it changes the id.
    if let Some(damage) = cluster_identity::damage(&config.dir).filter(|it| it.severe && config.goal != Goal::Recover) {
        return Err(cluster_identity::refusal(&config.dir, &damage));
    }
    super::short_names::migrate(&config.dir)?;
    // A repair may set the manifest aside, which is the evidence.
    let lacks_votes = inspect::lacks_votes(&config.dir);
    let mut warnings = Vec::new();
    if inspect::is_suspicious(&config.dir)? {
        warnings.extend(heal(config)?);
    }
    let (dir, waits) = (&config.dir, "The node does not vote until that is safe");
    let what = "metadata1 and metadata2 are missing; they held the node's term and vote";
    if lacks_votes && suspend_voting(dir, what, true)? {
        warnings.push(Aside::new(dir).warn(what, waits));
    }
    if let Some(note) = inspect::omitted_manifest(dir)
        && files::has_raft_state(dir)?
    {
        let what = format!("{} {}", note.file, note.what);
        let outcome = if suspend_voting(dir, &what, false)? {
            waits
        } else {
            &note.advice
        };
        let warning = format!("{}: {what}. {outcome}", dir.display());
        log::warn(format_args!("{warning}"));
        warnings.push(warning);
    }
    Ok(warnings)
}

/// Suspends this member's voting because of `what`. Returns false if there is no other voter. With `lost_term`, the member could
/// otherwise vote twice in the same term.
///
/// This runs even with auto-recovery off, because it drops no data, and because the manual repair steps that `dqlitepy doctor`
/// prints assume that the next start suspends voting.
fn suspend_voting(dir: &Path, what: &str, lost_term: bool) -> Result<bool> {
    let (Some(me), Some(_lock)) = (files::load_info(dir)?, DirectoryLock::take(dir)) else {
        return Ok(false);
    };
    let members = files::load_cluster(dir);
    if !members.iter().any(|member| inspect::is_other_voter(member, &me)) || !files::has_raft_log(dir)? {
        return Ok(false);
    }
    doubt::mark_with_end(dir, what, lost_term, 0).map(|()| true)
}

/// Repairs raft's files. Returns a warning after a repair, or None if no damage was found.
pub(crate) fn heal(config: &Config) -> Result<Option<String>> {
    let dir = &config.dir;
    let Some(_lock) = DirectoryLock::take(dir) else {
        return Ok(None);
    };
    let damage = match inspect::damage_of_locked(dir) {
        Ok(Some(damage)) => damage,
        Err(error) if !inspect::unreadable_files(dir).is_empty() => {
            return Err(error.with(format!(
                "a start gives up no file for an error that may pass. If it stays, `dqlitepy doctor {}` says what to do",
                quoted(dir)
            )));
        }
        // A lack of memory or descriptors is no damage, and the engine reports it too.
        _ => return Ok(None),
    };
    if let Some(reason) = refusal(&damage, config.options.auto_recovery) {
        let (place, what) = (dir.display(), &damage.description);
        return Err(Error::internal(format!(
            "files in {place} are damaged: {what}. {reason}. Nothing was changed; `dqlitepy doctor {}` says what to do",
            quoted(dir)
        )));
    }
    let salvage = &damage.salvage;
    let may_lack_entries = salvage.is_lossy || salvage.drops_unclear_write;
    let is_in_doubt = damage.has_other_voters && (may_lack_entries || damage.of_votes);
    if is_in_doubt {
        doubt::mark_with_end(dir, &damage.description, damage.of_votes, salvage.known_end)?;
        keep_members(dir, &damage)?;
    }
    let mut aside = Aside::new(dir);
    repair(&damage, &mut aside).map_err(|error| failed(dir, &error))?;
    let outcome = match is_in_doubt {
        true => "The node gets what it lacks from the other members, and does not vote until that is safe",
        false => "Nothing is lost: the rest of the directory holds the same",
    };
    Ok(Some(aside.warn(&damage.description, outcome)))
}

/// Completes cluster.yaml, because the log that remains after the repair may not name the other members.
fn keep_members(dir: &Path, damage: &Damage) -> Result<()> {
    let mut members = files::load_cluster(dir);
    if members.len() < 2 {
        members.clone_from(&damage.members);
    }
    for member in &damage.last_members {
        // The member may have left since, so it is added as a spare. A spare is awaited only if it can have the last copy of a
        // write.
        if members
            .iter()
            .all(|it| it.id != member.id && it.address != member.address)
        {
            let role = Role::Spare.into();
            members.push(Entry { role, ..member.clone() });
        }
    }
    files::store_cluster(dir, &members)
}

/// Returns the reason why the damage must not be repaired automatically, or None if it may be.
fn refusal(damage: &Damage, auto_recovery: bool) -> Option<&'static str> {
    match (damage.salvage.is_lossy, damage.has_other_voters) {
        (true, false) => Some(
            "No other voter can supply the data. Put the files back, or start with an empty directory and restore a backup \
             with `dqlitepy restore` (docs/operating/faults.md)",
        ),
        _ if auto_recovery => None,
        (true, true) => Some("With auto-recovery the node sets them aside and gets the data from the other members"),
        (false, _) => Some("With auto-recovery the node starts without them, and loses nothing"),
    }
}

/// Repairs a damaged data directory as `damage` describes, mainly by moving files aside. The file `manifest`, which records how
/// long the log was, is changed last, so that a crash during the repair does not lose that record.
fn repair(damage: &Damage, aside: &mut Aside<'_>) -> io::Result<()> {
    let (dir, salvage) = (aside.dir, &damage.salvage);
    for prefix in &salvage.prefixes {
        keep_prefix(prefix, aside)?;
    }
    let is_prefix = |name: &&String| salvage.prefixes.iter().any(|prefix| prefix.to == **name);
    // From the end of the log, so that a crash leaves no gap. A power loss must keep that order too.
    for name in salvage.aside.iter().rev().filter(|name| !is_prefix(name)) {
        aside.rename(name)?;
        File::open(dir)?.sync_all()?;
    }
    // The node would overwrite the pages of the snapshots that were set aside. The empty file keeps the storage mode.
    if salvage.drops_all_snapshots && has_pages(dir) {
        aside.rename(PAGES)?;
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(dir.join(PAGES))?;
    }
    if damage.of_votes {
        VOTE_FILES.iter().try_for_each(|name| aside.rename(name))?;
    }
    File::open(dir)?.sync_all()?;
    if salvage.is_lossy {
        EVIDENCE.iter().try_for_each(|name| aside.rename(name))?;
    }
    File::open(dir)?.sync_all()
}

fn keep_prefix(prefix: &Prefix, aside: &mut Aside<'_>) -> io::Result<()> {
    let dir = aside.dir;
    // The engine removes this file at every start.
    let draft = dir.join("tmp-salvage");
    fs::copy(dir.join(&prefix.from), &draft)?;
    let file = File::options().write(true).open(&draft)?;
    file.set_len(prefix.size as u64)?;
    file.sync_all()?;
    aside.rename(&prefix.to)?;
    fs::rename(draft, dir.join(&prefix.to))?;
    File::open(dir)?.sync_all()
}

fn failed(dir: &Path, error: &io::Error) -> Error {
    Error::internal(format!("setting damaged files in {} aside: {error}", dir.display()))
}

/// Renames files to names that begin with `corrupt-`, and remembers those names.
struct Aside<'a> {
    dir: &'a Path,
    prefix: String,
    names: Vec<String>,
}

impl<'a> Aside<'a> {
    fn new(dir: &'a Path) -> Self {
        let (prefix, names) = (files::aside_prefix(), Vec::new());
        Self { dir, prefix, names }
    }

    /// Renames the file `name` by prepending `prefix`. Does nothing if the file does not exist.
    fn rename(&mut self, name: &str) -> io::Result<()> {
        let to = format!("{}{name}", self.prefix);
        if self.dir.join(&to).try_exists()? {
            return Err(ErrorKind::AlreadyExists.into());
        }
        match fs::rename(self.dir.join(name), self.dir.join(&to)) {
            Ok(()) => self.names.push(to),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Logs and returns a warning that names the damage (`what`), the repair's `outcome` and the renamed files.
    fn warn(self, what: &str, outcome: &str) -> String {
        let mut warning = format!("files in {} are damaged: {what}. {outcome}", self.dir.display());
        if !self.names.is_empty() {
            warning += &format!(". These files were set aside: {}", self.names.join(", "));
        }
        log::warn(format_args!("{warning}"));
        warning
    }
}
