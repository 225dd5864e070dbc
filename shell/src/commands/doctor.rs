//! `dqlitepy doctor`: what is in a data directory, what is wrong with it, and what to do.

use dqlitepy::{Role, inspect_directory};
use serde_json::{Value, json};

use crate::failure::{Failure, Result};
use crate::report;

/// Room that a node needs beside its next snapshot: three segments that are written ahead, and one that grows.
const SEGMENTS: u64 = 32 << 20;

/// Examines the directories. The exit code is 1 if something is damaged in one of them.
pub(crate) fn doctor(directories: &[String], as_json: bool) -> Result<i32> {
    let mut found = Vec::new();
    for directory in directories {
        found.push(examine(directory)?);
    }
    if as_json {
        let all = if found.len() == 1 {
            found[0].clone()
        } else {
            Value::Array(found.clone())
        };
        report::json(&all)?;
    } else {
        let texts: Vec<String> = found.iter().map(describe).collect();
        report::text(&crate::output::for_terminal(&texts.join("\n")))?;
    }
    Ok(i32::from(found.iter().any(is_damaged)))
}

/// Whether a file is damaged. A full disk is no damage.
pub(crate) fn is_damaged(found: &Value) -> bool {
    let damages = |problem: &Value| problem["severe"] == true && problem["file"] != "";
    list(found, "problems").iter().any(damages)
}

/// The library's report on the directory, with the free space of the disk.
pub(crate) fn examine(directory: &str) -> Result<Value> {
    let mut found = inspect_directory(directory)?;
    found["directory"] = directory.into();
    let disk = rustix::fs::statvfs(directory);
    let disk = disk.map_err(|error| Failure::new(format!("{directory}: the free space is not known: {error}")))?;
    let free = disk.f_bavail * disk.f_frsize;
    found["free_bytes"] = free.into();
    let largest = list(&found, "snapshots")
        .iter()
        .filter_map(|it| it["bytes"].as_u64())
        .max()
        .unwrap_or(0);
    let needed = 2 * largest + SEGMENTS;
    if free < needed
        && let Some(problems) = found["problems"].as_array_mut()
    {
        problems.push(json!({
            "severe": free < SEGMENTS,
            "file": "",
            "problem": format!("only {} are free on this disk", report::size(free)),
            "advice": format!("Make room for the next snapshot and the log: {} at least", report::size(needed)),
        }));
    }
    Ok(found)
}

fn list<'a>(found: &'a Value, name: &str) -> &'a [Value] {
    found[name].as_array().map_or(&[], Vec::as_slice)
}

fn sum(items: &[Value], name: &str) -> u64 {
    items.iter().filter_map(|item| item[name].as_u64()).sum()
}

fn describe(found: &Value) -> String {
    let number = |name: &str| found[name].as_u64().unwrap_or(0);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let me = &found["node"];
    let name = match me["id"].as_u64() {
        Some(id) => format!("node {id} at {}", text(&me["address"])),
        None => "a node without info.yaml".to_owned(),
    };
    let state = if found["running"] == true { "running" } else { "stopped" };
    let mut lines = vec![format!("{}: {name}, {state}", text(&found["directory"]))];
    let mut line = |name: &str, content: String| lines.push(format!("  {name:<11}{content}"));

    line("storage", format!("{} mode", text(&found["storage"])));
    line(
        "last entry",
        format!("{} of term {}", number("last_index"), number("last_term")),
    );
    for (n, member) in list(found, "members").iter().enumerate() {
        let role = member["role"]
            .as_u64()
            .and_then(Role::from_number)
            .map_or("", Role::name);
        let own = if member["id"] == me["id"] { ", this node" } else { "" };
        let title = if n == 0 { "members" } else { "" };
        line(
            title,
            format!("{} at {}, {role}{own}", member["id"], text(&member["address"])),
        );
    }
    let (snapshots, segments) = (list(found, "snapshots"), list(found, "segments"));
    line(
        "snapshots",
        match snapshots.last() {
            None => "none".to_owned(),
            Some(newest) => format!(
                "{}, the newest up to entry {} ({})",
                snapshots.len(),
                newest["index"],
                report::size(newest["bytes"].as_u64().unwrap_or(0))
            ),
        },
    );
    line(
        "log",
        format!(
            "{} entries in {} segments ({})",
            sum(segments, "entries"),
            segments.len(),
            report::size(sum(segments, "bytes"))
        ),
    );
    line("free space", report::size(number("free_bytes")));

    let problems = list(found, "problems");
    if problems.is_empty() {
        lines.push("  No problems found.".to_owned());
    }
    for (n, problem) in problems.iter().enumerate() {
        let kind = if problem["severe"] == true { "Damage" } else { "Note" };
        let file = text(&problem["file"]);
        let place = if file.is_empty() {
            String::new()
        } else {
            format!("{file} ")
        };
        lines.push(format!("  {kind}: {place}{}.", text(&problem["problem"])));
        let is_repeated = problems
            .get(n + 1)
            .is_some_and(|next| next["advice"] == problem["advice"]);
        if problem["advice"] != "" && !is_repeated {
            lines.push(format!("    What to do: {}.", text(&problem["advice"])));
        }
    }
    let commands = list(found, "commands");
    if !commands.is_empty() {
        lines.push("  Commands, to be run as the node's user while it is stopped. They delete nothing:".to_owned());
        lines.extend(commands.iter().map(|command| format!("    {}", text(command))));
    }
    lines.join("\n") + "\n"
}
