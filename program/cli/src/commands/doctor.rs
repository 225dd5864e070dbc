//! `dqlitepy doctor`: what is in a data directory, what is wrong with it, and what to do.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy::{Role, verify_directory};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde_json::json;

use super::directory_report::{Directory, Problem};

/// Room that a node needs beside its next snapshot: three segments that are written ahead, and one that grows.
const SEGMENTS: u64 = 32 << 20;

const TLS_FILES: [&str; 5] = ["cluster.crt", "cluster.key", "clients.crt", "admins.crt", "readers.crt"];

/// Examines the directories. The exit code is 1 if something is damaged in one of them.
pub(crate) fn doctor(directories: &[String], as_json: bool) -> Result<i32> {
    let mut found = Vec::new();
    for directory in directories {
        found.push(examine(directory)?);
    }
    if as_json {
        report::json(&match found.as_slice() {
            [only] => json!(only),
            all => json!(all),
        })?;
    } else {
        let texts: Vec<String> = found.iter().map(describe).collect();
        report::text(&dqlitepy_base::output::for_terminal(&texts.join("\n")))?;
    }
    Ok(i32::from(found.iter().any(Directory::is_damaged)))
}

/// Returns the library's report on the directory, with the free space of the disk.
fn examine(directory: &str) -> Result<Directory> {
    let mut found = Directory::new(directory, &verify_directory(directory)?)?;
    found.problems.extend(locked_out(Path::new(directory)));
    found.problems.extend(unwritable(directory, found.running));
    let disk = rustix::fs::statvfs(directory);
    let disk = disk.map_err(|error| Failure::new(format!("{directory}: the free space is not known: {error}")))?;
    let free = disk.f_bavail * disk.f_frsize;
    found.free_bytes = free;
    let needed = 2 * found.snapshots.iter().map(|it| it.bytes).max().unwrap_or(0) + SEGMENTS;
    if free < needed {
        // The node takes room for its log from this file.
        let reserve = fs::metadata(format!("{directory}/reserve")).map_or(0, |file| file.len());
        found.problems.push(Problem {
            severe: free + reserve < SEGMENTS,
            kind: "disk".to_owned(),
            file: String::new(),
            what: format!("only {} are free on this disk", report::size(free)),
            advice: format!(
                "Make room for the next snapshot and the log: {} at least",
                report::size(needed)
            ),
        });
    }
    Ok(found)
}

/// Tests the directory by creating an unnamed file, as a start does. A failure is severe only for a running node, because a
/// stopped node's directory may be a copy that is read-only on purpose.
fn unwritable(directory: &str, is_running: bool) -> Option<Problem> {
    // These errors concern the caller's rights or O_TMPFILE, and say nothing about the disk.
    const OTHERS: [Errno; 6] = [
        Errno::ACCESS,
        Errno::PERM,
        Errno::OPNOTSUPP,
        Errno::ISDIR,
        Errno::NOENT,
        Errno::INVAL,
    ];
    let error = rustix::fs::open(
        directory,
        OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .err()?;
    (!OTHERS.contains(&error)).then(|| Problem {
        severe: is_running,
        kind: "other".to_owned(),
        file: "./".to_owned(),
        what: format!("takes no new file, so the node cannot write or start: {error}"),
        advice: "Check the disk, its mount options and the kernel's log".to_owned(),
    })
}

/// Finds what root has copied into the directory, and the node's user cannot read. The library's report misses that if root asks.
fn locked_out(directory: &Path) -> Vec<Problem> {
    // The node has created this file, whereas `cp -rp` also changes the owner of the directory.
    let lock = fs::metadata(directory.join("dqlite-lock")).ok();
    let Some(node) = lock.filter(|it| it.uid() != 0 && it.uid() != rustix::process::geteuid().as_raw()) else {
        return Vec::new();
    };
    let (read, write) = (0o4, 0o2);
    let needs = TLS_FILES.map(|name| (name, read)).into_iter().chain([("./", write)]);
    let denied = needs.filter(|(name, right)| is_denied(&directory.join(name), *right, &node));
    denied
        .map(|(name, _)| Problem {
            severe: true,
            kind: "other".to_owned(),
            file: name.to_owned(),
            what: format!(
                "is closed to the node's user, {}, so its next start would fail",
                node.uid()
            ),
            advice: format!("Run chown {} FILE, and check the file's mode", node.uid()),
        })
        .collect()
}

/// Returns true if the owner of `node` lacks `right`, a bit of a file's mode. That user may be in any group but root's.
fn is_denied(path: &Path, right: u32, node: &Metadata) -> bool {
    let Ok(file) = fs::metadata(path) else { return false };
    let has_acl = || rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0]).is_ok();
    let granting = match file.uid() == node.uid() {
        true => right << 6,
        false if file.gid() != 0 || node.gid() == 0 || has_acl() => right << 3 | right,
        false => right,
    };
    file.mode() & granting == 0
}

fn describe(found: &Directory) -> String {
    let name = match &found.node {
        Some(me) => format!("node {} at {}", me.id, me.address),
        None => "a node without info.yaml".to_owned(),
    };
    let state = if found.running { "running" } else { "stopped" };
    let mut lines = vec![format!("{}: {name}, {state}", found.path)];
    let mut line = |name: &str, content: String| lines.push(format!("  {name:<11}{content}"));

    let packed = if found.packed_log { ", packed log" } else { "" };
    line("storage", format!("{} mode{packed}", found.storage));
    let caveat = if found.problems.iter().any(|it| it.severe && it.kind == "log") {
        "; entries after a damaged part of the log are unusable"
    } else {
        ""
    };
    line(
        "last entry",
        format!("{} of term {}{caveat}", found.last_index, found.last_term),
    );
    for (n, member) in found.members.iter().enumerate() {
        let role = Role::from_number(member.role).map_or("", Role::name);
        let own = if Some(member.id) == found.id() {
            ", this node"
        } else {
            ""
        };
        let title = if n == 0 { "members" } else { "" };
        line(title, format!("{} at {}, {role}{own}", member.id, member.address));
    }
    let snapshots = found.snapshots.last().map(|newest| {
        let (count, size) = (found.snapshots.len(), report::size(newest.bytes));
        format!("{count}, the newest up to entry {} ({size})", newest.index)
    });
    line("snapshots", snapshots.unwrap_or_else(|| "none".to_owned()));
    let entries: u64 = found.segments.iter().map(|it| it.entries).sum();
    let size = report::size(found.segments.iter().map(|it| it.bytes).sum());
    line(
        "log",
        format!("{entries} entries in {} segments ({size})", found.segments.len()),
    );
    line("free space", report::size(found.free_bytes));

    if found.problems.is_empty() {
        lines.push("  No problems found.".to_owned());
    }
    for (n, problem) in found.problems.iter().enumerate() {
        let kind = if problem.severe { "Damage" } else { "Note" };
        let blank = if problem.file.is_empty() { "" } else { " " };
        lines.push(match problem.kind.as_str() {
            "replaced" => format!("  Refusal: {}.", problem.what),
            _ => format!("  {kind}: {}{blank}{}.", problem.file, problem.what),
        });
        let is_repeated = found
            .problems
            .get(n + 1)
            .is_some_and(|next| next.advice == problem.advice);
        if !problem.advice.is_empty() && !is_repeated {
            lines.push(format!("    What to do: {}.", problem.advice));
        }
    }
    if !found.commands.is_empty() {
        lines.push("  Commands, to be run as the node's user while it is stopped. They delete nothing:".to_owned());
        lines.extend(found.commands.iter().map(|command| format!("    {command}")));
    }
    lines.join("\n") + "\n"
}
