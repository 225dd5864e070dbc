//! Implements `dqlitepy move`, which changes a member's address and never recovers a cluster.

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
use dqlitepy_connect::{Confirm, tls_files};
use dqlitepy_folder::{data_directory, utf8};

use super::directory_report::{Directory, Identity};
use crate::config::Place;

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
    let (mut bind, mut update) = (options.bind.clone(), None);
    if let Some((place, former)) = config.zip(config.map(Place::read).transpose()?.flatten()) {
        let mut settings = former.clone();
        settings.move_to(address);
        let old = former.get("address").unwrap_or_else(|| before.clone());
        if former.members().contains(&old) {
            let members = former
                .members()
                .into_iter()
                .map(|it| if it == old { address.clone() } else { it });
            settings.set("cluster", members.collect::<Vec<_>>());
        }
        if let Some(bind) = &bind {
            settings.set("bind", bind.as_str());
        }
        bind = settings
            .get("bind")
            .and_then(|it| dqlitepy_serve::listening_address(&it).ok());
        let file = place.path.canonicalize().map_err(file_failed(&place.path))?;
        let writable = fs::File::options()
            .append(true)
            .open(&file)
            .and_then(|it| it.metadata());
        let mode = writable.map_err(file_failed(&file))?.mode() & 0o777;
        update = Some((settings.update(&former, &tls_files::read(&file)?)?, file, mode));
    }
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
    if let Some((text, file, mode)) = update {
        tls_files::write(&file, &text, mode)?;
        report::line(&format!("{} has the new address.", file.display()))?;
    }
    report::line(&format!(
        "Node {id} is a member at {address} now. Start it there, with the same directory."
    ))
    .map(|()| 0)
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
    let node = Node::new(id, address, utf8(path)?, &[])?;
    bind.map(|bind| node.set_bind_address(bind)).transpose()?;
    node.change_address()?;
    node.stop()?;
    Ok(0)
}
