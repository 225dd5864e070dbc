//! Finds the reasons against a recovery for which the command has advice of its own.

use dqlitepy_base::failure::{Failure, Result, quoted};
use dqlitepy_connect::{self as connect, Connect};

use crate::commands::directory_report::{Directory, Problem};

/// How long the other members may take to say who leads. An election takes up to 6 s.
const LEADER_MS: u32 = 10_000;

/// Whether raft's own files are damaged. After any other problem the directory still has all its writes.
pub(super) fn is_in_log(problem: &Problem) -> bool {
    let file = &problem.file;
    let is_of_raft = ["open-", "snapshot-", "metadata", "manifest", "pages"]
        .iter()
        .any(|it| file.starts_with(it));
    problem.severe && (is_of_raft || file.starts_with(|first: char| first.is_ascii_digit()))
}

/// Refuses the directory with the newest log if its node could not start.
pub(super) fn check_files(base: &Directory) -> Result<()> {
    let (name, word) = (&base.path, quoted(&base.path));
    // A full disk names no file.
    let others = base
        .problems
        .iter()
        .filter(|it| it.severe && !it.file.is_empty() && !is_in_log(it));
    let others = Vec::from_iter(others.map(|it| format!("{} {}. What to do: {}", it.file, it.what, it.advice)));
    if !others.is_empty() {
        return Err(Failure::new(format!(
            "{name} has the newest log, but its {}. Recover again when dqlitepy doctor {word} passes",
            others.join(". Its ")
        )));
    }
    if base.is_damaged() {
        return Err(Failure::new(format!(
            "{name} has the newest log, and is damaged. What to do: see dqlitepy doctor {word}. If the other members are lost, \
             start its node once, which sets the damaged part aside, stop it, and recover again. Or leave this directory out"
        )));
    }
    Ok(())
}

/// Returns the leader of the other members, if they have one. The cluster then needs no recovery.
pub(super) fn leader_of_others(found: &Directory) -> Result<Option<String>> {
    let others = found.members.iter().filter(|member| Some(member.id) != found.id());
    let addresses: Vec<&str> = others.map(|member| member.address.as_str()).collect();
    if addresses.is_empty() {
        return Ok(None);
    }
    let others = connect::list::with_addresses(&connect::prepare(&found.path, &Connect::default())?, &addresses);
    Ok(connect::client(&others, LEADER_MS)?.leader().ok())
}
