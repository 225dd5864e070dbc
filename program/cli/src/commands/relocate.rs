//! Changes a member's address, for `dqlitepy move` and `recover --address`. Never recovers a cluster.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use dqlitepy::{Node, inspect_directory};
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::report;
use dqlitepy_base::terminal::confirm;
use dqlitepy_connect::{self as connect, Confirm, Connect, tls_files};
use dqlitepy_folder::{data_directory, utf8};
use serde_json::json;

use super::directory_report::{Directory, Identity};
use crate::config::Place;

/// How long the other members may take to say who leads. An election takes up to 6 s.
const LEADER_MS: u32 = 10_000;

#[derive(Args, Debug)]
pub(crate) struct Move {
    /// The member's data directory; its node must be stopped
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The address from now on
    #[arg(long)]
    address: String,
    /// Address to listen on, if it is another one
    #[arg(long, value_name = "ADDRESS", value_parser = dqlitepy_serve::listening_address)]
    bind: Option<String>,
    #[command(flatten)]
    confirm: Confirm,
}

pub(crate) fn relocate(options: &Move, config: Option<&Place>) -> Result<i32> {
    let (path, address) = (data_directory(&options.directory), &options.address);
    let name = utf8(&path)?;
    let found = Directory::new(name, &inspect_directory(name)?)?;
    if found.running {
        return Err(Failure::new(format!(
            "a node runs on {name}. What to do: stop it first"
        )));
    }
    let Identity { id, address: before } = found
        .node
        .ok_or_else(|| Failure::new(format!("{name} belongs to no node")))?;
    let update = Update::prepare(config, &before, address, options.bind.as_deref())?;
    let bind = update.as_ref().map_or(&options.bind, |update| &update.bind);
    confirm(
        &format!("Node {id} moves from {before} to {address}. No data is lost."),
        options.confirm.yes,
    )?;
    // After an interruption, only the file may be left to change.
    if before != *address
        && let code @ 1.. = change_address(&path, id, address, bind.as_deref())?
    {
        return Ok(code);
    }
    if let Some(update) = update {
        update.write()?;
        report::line(&format!("{} has the new address.", update.file.display()))?;
    }
    report::line(&format!(
        "Node {id} is a member at {address} now. Start it there, with the same directory."
    ))
    .map(|()| 0)
}

/// Returns the leader of the other members, if they have one. The cluster then needs no recovery.
pub(super) fn leader_of_others(found: &Directory) -> Result<Option<String>> {
    let others = found.members.iter().filter(|member| Some(member.id) != found.id());
    let addresses: Vec<&str> = others.map(|member| member.address.as_str()).collect();
    if addresses.is_empty() {
        return Ok(None);
    }
    let others = connect::list::with_addresses(&connect::prepare(&found.path, &Connect::default())?, &addresses);
    // Accept a copied directory here, because its refusal would look like a lost majority. The move itself refuses a member that
    // still runs.
    let others = connect::list::accepting_copy(&others);
    Ok(connect::client(&others, LEADER_MS)?.leader().ok())
}

/// Moves a member whose cluster still has a leader.
pub(super) fn move_instead_of_recovery(
    found: &Directory,
    address: &str,
    leader: &str,
    question: &Confirm,
    dry_run: bool,
    as_json: bool,
) -> Result<i32> {
    let directory = &found.path;
    let Identity { id, address: before } = found.node.clone().unwrap_or_default();
    let explanation = format!(
        "Node {id} moves from {before} to {address}. Its cluster, which {leader} leads, replaces the address; no data is lost."
    );
    let done = !dry_run;
    if done {
        confirm(&explanation, question.yes)?;
        run_node(directory, id, address, None)?;
    }
    if as_json {
        report::json(&json!({ "done": done, "directory": directory, "id": id, "before": before, "address": address }))?;
    } else if done {
        report::text(&format!(
            "Node {id} is a member at {address} now. Start it there, with the same directory.\n"
        ))?;
    } else {
        report::text(&format!("{explanation}\nNothing was changed (--dry-run).\n"))?;
    }
    Ok(0)
}

/// The configuration file with a member's new address.
pub(super) struct Update {
    file: PathBuf,
    text: String,
    mode: u32,
    bind: Option<String>,
}

impl Update {
    /// Fails if this user cannot write the file, so call it before the member changes.
    pub(super) fn prepare(
        config: Option<&Place>,
        before: &str,
        address: &str,
        bind: Option<&str>,
    ) -> Result<Option<Self>> {
        let Some((place, former)) = config.zip(config.map(Place::read).transpose()?.flatten()) else {
            return Ok(None);
        };
        let mut settings = former.clone();
        settings.move_to(address);
        let (old, mut members) = (
            former.get("address").unwrap_or_else(|| before.to_owned()),
            former.members(),
        );
        if let Some(own) = members.iter_mut().find(|it| **it == old) {
            address.clone_into(own);
            settings.set("cluster", members);
        }
        if let Some(bind) = bind {
            settings.set("bind", bind);
        }
        let file = place.path.canonicalize().map_err(file_failed(&place.path))?;
        let writable = fs::File::options()
            .append(true)
            .open(&file)
            .and_then(|it| it.metadata());
        let mode = writable.map_err(file_failed(&file))?.mode() & 0o777;
        let text = settings.update(&former, &tls_files::read(&file)?)?;
        let bind = settings
            .get("bind")
            .and_then(|it| dqlitepy_serve::listening_address(&it).ok());
        Ok(Some(Self { file, text, mode, bind }))
    }

    pub(super) fn write(&self) -> Result<()> {
        tls_files::write(&self.file, &self.text, self.mode)
    }
}

/// Runs the node as the directory's owner, who could not use files of root.
fn change_address(path: &Path, id: u64, address: &str, bind: Option<&str>) -> Result<i32> {
    let owner = fs::metadata(path.join("info.yaml")).map_err(file_failed(path))?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        let mut command = Command::new("/proc/self/exe");
        command
            .args(["move", "--yes", "--address", address])
            .args(bind.map(|bind| format!("--bind={bind}")))
            .arg(path);
        let status = command.uid(owner.uid()).gid(owner.gid()).stdout(Stdio::null()).status();
        return Ok(status.map_err(file_failed(path))?.code().unwrap_or(1));
    }
    run_node(utf8(path)?, id, address, bind).map(|()| 0)
}

fn run_node(directory: &str, id: u64, address: &str, bind: Option<&str>) -> Result<()> {
    let node = Node::new(id, address, directory, &[])?;
    node.set_shared(false)?;
    node.set_option("require_tls", "maintenance")?;
    bind.map(|bind| node.set_bind_address(bind)).transpose()?;
    node.change_address()?;
    node.stop()?;
    Ok(())
}
