//! Implements `dqlitepy recover`, which continues a cluster from its newest remaining directory after it has lost its majority for
//! good.

mod obstacles;
mod stored;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use dqlitepy::{Node, Role, inspect_directory};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::confirm;
use dqlitepy_connect::Confirm;
use serde_json::{Value, json};

use self::stored::Stored;
use super::directory_copy::{copy, destination, move_away, restore_certificates};
use super::directory_report::{Directory, Identity};
use super::relocate::{Update, leader_of_others, move_instead_of_recovery};
use crate::config::Place;

#[derive(Args, Debug)]
pub(crate) struct Recover {
    /// The data directories of the remaining members; their nodes must be stopped
    #[arg(required = true, value_name = "DIR")]
    pub(crate) directories: Vec<String>,
    /// The address of the recovered node from now on. To change only an address, use `dqlitepy move` [default: the one that it had]
    #[arg(long)]
    pub(crate) address: Option<String>,
    /// Find out whether this store has newer writes than the directories, and show how to restore them [default without
    /// DIR: that of the configuration]
    #[arg(long, value_name = "STORE")]
    pub(crate) backup: Option<String>,
    /// The store of the configuration file. The recovery continues if this store cannot be read
    #[arg(long, value_name = "STORE", hide = true)]
    pub(crate) configured_backup: Option<String>,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) confirm: Confirm,
}

/// The steps of the recovery that these directories allow.
struct Plan {
    /// The directory that has the newest log, and the report on it.
    base: PathBuf,
    found: Directory,
    id: u64,
    /// The node's old and new address.
    before: String,
    address: String,
    /// The other members, and their directories, which are emptied.
    kept: Vec<u64>,
    others: Vec<PathBuf>,
    copies: Vec<PathBuf>,
    stored: Stored,
}

pub(crate) fn recover(options: &Recover, config: Option<&Place>) -> Result<i32> {
    let update = match (&options.address, options.directories.as_slice()) {
        (Some(address), [directory]) if config.is_some() && !options.dry_run => {
            let before = inspect(directory)?.node.unwrap_or_default().address;
            Update::prepare(config, &before, address, None)?
        }
        _ => None,
    };
    let code = recover_or_move(options)?;
    update.as_ref().map(Update::write).transpose()?;
    Ok(code)
}

fn recover_or_move(options: &Recover) -> Result<i32> {
    let found = options
        .directories
        .iter()
        .map(|directory| inspect(directory))
        .collect::<Result<Vec<_>>>()?;
    check(&found)?;
    if let (Some(address), [only]) = (&options.address, found.as_slice())
        && let Some(leader) = leader_of_others(only)?
    {
        return move_instead_of_recovery(only, address, &leader, &options.confirm, options.dry_run, options.json);
    }
    check_majority(&found)?;
    let plan = plan(options, found)?;
    // Checks before the plan is shown or confirmed. With --yes, the recovery itself makes the same check.
    if options.dry_run || !options.confirm.yes {
        plan.node()?.check_recovery()?;
    }
    let explanation = plan.explain();
    if options.dry_run {
        if options.json {
            report::json(&plan.as_json(false))?;
        } else {
            report::text(&format!("{explanation}\nNothing was changed (--dry-run).\n"))?;
        }
        return Ok(0);
    }
    confirm(&explanation, options.confirm.yes)?;
    plan.carry_out()?;
    if options.json {
        report::json(&plan.as_json(true))?;
    } else {
        // Without the question, the user has not yet read what is lost.
        if options.confirm.yes {
            report::text(&format!("{explanation}\n"))?;
        }
        report::text(&plan.next_steps())?;
        report::text(
            "The cluster has a new id. Remove a pinned cluster_id from nodes and clients, or change it to the one in \
             `dqlitepy status`.\n",
        )?;
        report::text(&plan.stored.next_step())?;
    }
    Ok(0)
}

/// Does not verify each page, because damage within one database must not prevent the recovery of the others.
fn inspect(directory: &str) -> Result<Directory> {
    Directory::new(directory, &inspect_directory(directory)?)
}

/// Refuses directories that are in use, that hold nothing, or that belong to different clusters.
fn check(found: &[Directory]) -> Result<()> {
    for directory in found {
        let name = &directory.path;
        if directory.running {
            return Err(Failure::new(format!(
                "a node runs on {name}. What to do: stop it first"
            )));
        }
        if directory.last_index == 0 || directory.node.is_none() {
            return Err(Failure::new(format!(
                "{name} holds no data of a node, so nothing can be recovered from it"
            )));
        }
    }
    check_cluster_ids(found)?;
    let is_shared = |id| found[0].members.iter().any(|member| member.id == id);
    for other in &found[1..] {
        if !other.members.iter().any(|member| is_shared(member.id)) {
            return Err(Failure::new(format!(
                "{} and {} belong to different clusters: they have no member in common",
                found[0].path, other.path
            )));
        }
        if other.id() == found[0].id() {
            return Err(Failure::new(format!(
                "{} and {} belong to the same node. What to do: name each member's directory once",
                found[0].path, other.path
            )));
        }
    }
    Ok(())
}

/// Refuses directories with different cluster ids. A recovered cluster and its predecessor have the same members, and the
/// predecessor may have the longer log.
fn check_cluster_ids(found: &[Directory]) -> Result<()> {
    let mut known = found.iter().filter_map(|it| Some((&it.path, it.cluster_id.as_ref()?)));
    let Some((first, id)) = known.next() else {
        return Ok(());
    };
    match known.find(|(_, other)| *other != id) {
        Some((second, other)) => Err(Failure::new(format!(
            "{first} and {second} belong to different clusters, {id} and {other}. What to do: leave out the directory with the \
             outdated data"
        ))),
        None => Ok(()),
    }
}

/// Refuses to recover members that can elect a leader, because a recovery keeps the log of only one of them.
fn check_majority(found: &[Directory]) -> Result<()> {
    let newest = found.iter().max_by_key(|directory| place(directory));
    let members = newest.into_iter().flat_map(|directory| &directory.members);
    let voters = members.filter(|member| Role::from_number(member.role) == Some(Role::Voter));
    let voters: Vec<u64> = voters.map(|member| member.id).collect();
    let is_here = |id: &u64| found.iter().any(|directory| directory.id() == Some(*id));
    let can_vote = |id: &u64| found.iter().any(|it| it.id() == Some(*id) && !is_in_doubt(it));
    // Members in doubt vote again when all voters are there.
    let here = match voters.iter().all(is_here) {
        true => voters.len(),
        false => voters.iter().filter(|id| can_vote(id)).count(),
    };
    if found.len() > 1 && here > voters.len() / 2 {
        let outcome = match found.iter().find(|it| it.problems.iter().any(obstacles::is_in_log)) {
            Some(it) => format!(
                "but {} is damaged and may wait for the lost members. If no leader appears, stop them and recover again",
                it.path
            ),
            None => "and the cluster goes on without a loss".to_owned(),
        };
        return Err(Failure::new(format!(
            "these are {here} of the cluster's {} voters, which is a majority. What to do: start them, {outcome}. \
             If one of them does not start, see dqlitepy doctor, and leave its directory out only if its log is damaged",
            voters.len()
        )));
    }
    Ok(())
}

fn is_in_doubt(directory: &Directory) -> bool {
    directory.problems.iter().any(|problem| problem.kind == "doubt")
}

/// Returns the position that decides which directory has the newest log.
fn place(directory: &Directory) -> (u64, u64) {
    (directory.last_term, directory.last_index)
}

fn plan(options: &Recover, mut found: Vec<Directory>) -> Result<Plan> {
    // Among equal logs, the directory that was named first wins.
    let newest = (0..found.len()).rev().max_by_key(|n| place(&found[*n])).unwrap_or(0);
    let base = found.remove(newest);
    obstacles::check_files(&base)?;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |now| now.as_secs());
    let absolute = |directory: &Directory| {
        let name = &directory.path;
        fs::canonicalize(name).map_err(|error| Failure::new(format!("{name}: {error}")))
    };
    let kept = found.iter().filter_map(Directory::id).collect();
    let others = found.iter().map(absolute).collect::<Result<Vec<_>>>()?;
    let path = absolute(&base)?;
    // The copy's name contains a time. An earlier recovery in the same second may have taken that name.
    let time = (now..now + 60).find(|time| !destination(&path, *time, false).exists());
    let copy = |directory: &PathBuf| destination(directory, time.unwrap_or(now), *directory != path);
    let Identity { id, address: before } = base.node.clone().unwrap_or_default();
    Ok(Plan {
        stored: match (&options.backup, &options.configured_backup) {
            (Some(store), _) => Stored::compare(store, &base)?,
            (None, Some(store)) => Stored::compare(store, &base).unwrap_or_else(Stored::Unreadable),
            (None, None) => Stored::Unknown,
        },
        copies: std::iter::once(&path).chain(&others).map(copy).collect(),
        id,
        address: options.address.clone().unwrap_or_else(|| before.clone()),
        before,
        base: path,
        found: base,
        kept,
        others,
    })
}

impl Plan {
    fn explain(&self) -> String {
        let is_kept = |id| id == self.id || self.kept.contains(&id);
        let lost = self.found.members.iter().filter(|member| !is_kept(member.id));
        let lost: Vec<&str> = lost.map(|member| member.address.as_str()).collect();
        let mut lines = vec![
            format!(
                "{} has the newest log: entry {} of term {}.",
                self.base.display(),
                self.found.last_index,
                self.found.last_term
            ),
            format!("  1. Its files are copied to {}.", self.copies[0].display()),
            format!(
                "  2. Node {} at {} becomes the only member of its cluster.",
                self.id, self.address
            ),
        ];
        for (n, (other, copy)) in self.others.iter().zip(&self.copies[1..]).enumerate() {
            lines.push(format!(
                "  {}. {} moves to {}, so that its node starts empty and joins. Its certificates stay.",
                n + 3,
                other.display(),
                copy.display()
            ));
        }
        if !lost.is_empty() {
            lines.push(format!(
                "Writes that only {} had are lost, and no node may be started with such old data again.",
                lost.join(" and ")
            ));
        }
        lines.push(self.stored.explain());
        if is_in_doubt(&self.found) {
            lines.push(format!(
                "{} is in doubt: it may lack acknowledged writes that another member has.",
                self.base.display()
            ));
            let aside = self.found.problems.iter().filter(|it| it.kind == "aside");
            let files = Vec::from_iter(aside.map(|it| it.file.as_str()));
            if !files.is_empty() {
                lines.push(format!(
                    "Damaged parts of its log were set aside in {}. The recovery loses every entry after entry {} for good.",
                    files.join(", "),
                    self.found.last_index
                ));
            }
        }
        if self.before != self.address {
            lines.push(format!(
                "The node's address changes from {} to {}. If you want only that, use `dqlitepy move`, which keeps the other members.",
                self.before, self.address
            ));
        }
        lines.join("\n")
    }

    /// Returns the node that recovers, which has not started yet.
    fn node(&self) -> Result<Node> {
        let name = self
            .base
            .to_str()
            .ok_or_else(|| Failure::new("the directory's name is not UTF-8"))?;
        let node = Node::new(self.id, &self.address, name, &[])?;
        node.set_shared(false)?;
        node.set_option("require_tls", "maintenance")?;
        if self.address == self.before
            && let Some(loopback) = loopback_instead_of(&self.address)
        {
            node.set_bind_address(&loopback)?;
        }
        Ok(node)
    }

    fn carry_out(&self) -> Result<()> {
        let node = self.node()?;
        copy(&self.base, &self.copies[0])?;
        let before = modifications(&self.base).ok();
        node.recover().inspect_err(|_| {
            if before.is_some() && modifications(&self.base).ok() == before {
                // The failed recovery has changed nothing, so the copy is needless. If the removal fails, the copy only takes
                // room.
                let _ = fs::remove_dir_all(&self.copies[0]);
            }
        })?;
        node.stop()?;
        for (other, copy) in self.others.iter().zip(&self.copies[1..]) {
            let moved = move_away(other, copy);
            moved.map_err(|error| {
                Failure::new(format!(
                    "node {} is the only member of its cluster now, but moving {} away failed: {error}. What to do: move it \
                     before its node starts",
                    self.id,
                    other.display()
                ))
            })?;
            restore_certificates(copy, other).map_err(|error| {
                Failure::new(format!(
                    "node {} is the only member of its cluster now, but copying the certificates from {} back to {} failed: \
                     {error}. What to do: copy them before its node starts",
                    self.id,
                    copy.display(),
                    other.display()
                ))
            })?;
        }
        Ok(())
    }

    fn next_steps(&self) -> String {
        if dqlitepy_folder::Record::read(&self.base).is_ok() {
            return format!(
                "Node {} is the only member of its cluster now. The former content is in {}.\n\
                 Start `dqlitepy run` or its service as before, with the address {}.\n\
                 Every other host starts with an empty data directory and that address in --cluster; see `dqlitepy invite`.\n",
                self.id,
                self.copies[0].display(),
                self.address
            );
        }
        let mut text = format!(
            "Node {} is the only member of its cluster now. The former content is in {}.\n\
             Start the program or service that ran it as before, with the directory {} and the address {}.\n",
            self.id,
            self.copies[0].display(),
            self.base.display(),
            self.address
        );
        text.push_str(&format!(
            "Every other member starts with an empty directory and {} in its setting `cluster`. With `bootstrap` set to \
             `never`, it cannot found another cluster.\n",
            self.address
        ));
        text
    }

    fn as_json(&self, done: bool) -> Value {
        json!({
            "done": done,
            "directory": self.base,
            "id": self.id,
            "address": self.address,
            "last_index": self.found.last_index,
            "last_term": self.found.last_term,
            "copy": self.copies[0],
            "emptied": self.others,
            "emptied_copies": self.copies[1..],
            "backup_is_newer": self.stored.is_newer(),
        })
    }
}

/// Returns the size and the time of the last change of each entry in a directory.
fn modifications(directory: &Path) -> io::Result<BTreeMap<PathBuf, (u64, SystemTime)>> {
    let describe = |entry: fs::DirEntry| {
        let found = entry.metadata()?;
        Ok((entry.path(), (found.len(), found.modified()?)))
    };
    fs::read_dir(directory)?.map(|entry| describe(entry?)).collect()
}

/// Returns a free port on loopback if `address` is not this host's. A directory may be recovered on another host or in another pod.
fn loopback_instead_of(address: &str) -> Option<String> {
    let error = TcpListener::bind(address).err()?;
    let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let free = free.ok().filter(|_| error.kind() != io::ErrorKind::AddrInUse)?;
    Some(free.to_string())
}
