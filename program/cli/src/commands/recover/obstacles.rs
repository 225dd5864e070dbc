//! Finds the reasons against a recovery for which the command has advice of its own.

use dqlitepy_base::failure::{Failure, Result, quoted};

use crate::commands::directory_report::{Directory, Problem};

/// Whether raft's own files are damaged. After any other problem the directory still has all its writes.
pub(super) fn is_in_log(problem: &Problem) -> bool {
    problem.severe && matches!(problem.kind.as_str(), "log" | "manifest")
}

/// Refuses the directory with the newest log if its node could not start.
pub(super) fn check_files(base: &Directory) -> Result<()> {
    let (name, word) = (&base.path, quoted(&base.path));
    let others = base
        .problems
        .iter()
        .filter(|it| it.severe && it.kind != "disk" && !is_in_log(it));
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
