//! Plans the repair of a damaged directory: advice, and shell commands after which the node starts. No command deletes a file.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use super::damage::{VOTES, overlapped};
use super::log::Segment;
use super::snapshots::{Snapshot, State};
use crate::node::directory::files::Entry;

/// The roles of members that have the data.
const VOTER: u64 = 0;
const STAND_BY: u64 = 1;

/// The files of raft, as patterns of the shell.
const RAFT_FILES: [&str; 4] = ["[0-9]*-[0-9]*", "open-*", "snapshot-*", "metadata[12]"];

/// Collects the commands. Each method returns the advice that goes with those that it adds.
pub(super) struct Repair<'a> {
    dir: &'a Path,
    /// None: it is not known which member the node is.
    me: Option<&'a Entry>,
    members: &'a [Entry],
    /// Begins the names of files that are set aside, like those of a start.
    prefix: String,
    steps: Vec<String>,
}

impl<'a> Repair<'a> {
    pub(crate) fn new(dir: &'a Path, me: Option<&'a Entry>, members: &'a [Entry]) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            dir,
            me,
            members,
            prefix: format!("corrupt-{}-", now.as_millis()),
            steps: Vec::new(),
        }
    }

    pub(super) fn into_commands(self) -> Vec<String> {
        let dir = std::path::absolute(self.dir).unwrap_or_else(|_| self.dir.to_owned());
        let in_dir = |step: &String| format!("(cd {} && {step} && sync .)", quoted(&dir.to_string_lossy()));
        self.steps.iter().map(in_dir).collect()
    }

    /// `names` are names or patterns without special characters of the shell.
    fn set_aside(&mut self, names: &[impl AsRef<str>]) {
        if !names.is_empty() {
            let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
            self.steps.push(format!(
                "for f in {}; do [ ! -e \"$f\" ] || mv \"$f\" \"{}$f\" || exit; done",
                names.join(" "),
                self.prefix
            ));
        }
    }

    pub(crate) fn info(&mut self) -> String {
        if let Some(me) = self.me {
            self.set_aside(&["info.yaml"]);
            let address = quoted(&format!("Address: '{}'", me.address));
            let step = format!("printf '%s\\n' 'ID: {}' {address} 'Role: 0' > info.yaml", me.id);
            self.steps.push(step);
            return "Run the commands below, which write it anew".to_owned();
        }
        if self.members.is_empty() {
            return "Restore the directory from a copy, or start with an empty one".to_owned();
        }
        let describe = |member: &Entry| format!("\"ID: {}\" and \"Address: '{}'\"", member.id, member.address);
        let members: Vec<String> = self.members.iter().map(describe).collect();
        format!(
            "Write it anew with the two lines of the member that this directory belongs to, then run doctor again: {}",
            members.join(", or ")
        )
    }

    pub(crate) fn votes(&mut self) -> String {
        self.set_aside(&VOTES);
        "Run the commands below. The node then continues in a term in which it cannot have voted, and nothing is lost"
            .to_owned()
    }

    /// Repairs the snapshots and the log.
    pub(crate) fn data(&mut self, snapshots: &[Snapshot], segments: &[Segment]) -> String {
        let Some(me) = self.me else {
            return "Repair info.yaml first".to_owned();
        };
        // This loses no entry, so it is also right for a member, and for all members at once.
        let copies = segments.iter().filter(|segment| segment.open && segment.is_copy);
        let copies: Vec<&str> = copies.map(|segment| segment.name.as_str()).collect();
        if !copies.is_empty() {
            self.set_aside(&copies);
            return format!(
                "Run the commands below, then doctor again. Other files hold the entries of {}, so nothing is lost",
                copies.join(" and ")
            );
        }
        let others: Vec<&Entry> = self.members.iter().filter(|member| member.id != me.id).collect();
        let addresses: Vec<&str> = others.iter().map(|member| member.address.as_str()).collect();
        let addresses = addresses.join(",");
        // The roles may be older than the damage, so the advice lets the operator check them.
        if !others.iter().any(|member| matches!(member.role, VOTER | STAND_BY)) {
            let advice = self.salvage(me, snapshots, segments);
            return match others.is_empty() {
                true => advice,
                false => format!(
                    "The other members are spares, as far as this directory knows. If dqlitepy status {addresses} shows a \
                     leader, start this node with an empty directory and ignore the rest. {advice}"
                ),
            };
        }
        // A member that continued with a part of its log could vote for a leader that lacks acknowledged writes.
        self.set_aside(&RAFT_FILES);
        format!(
            "While the other members have a leader, run the commands below, and start the node with --cluster {addresses},{}. \
             It joins anew and gets the data from the leader. If they have no majority without this node, first stop them and \
             follow dqlitepy recover on their directories",
            me.address
        )
    }

    /// Keeps the newest whole snapshot and the entries that follow it without a gap.
    fn salvage(&mut self, me: &Entry, snapshots: &[Snapshot], segments: &[Segment]) -> String {
        let base = snapshots.iter().rposition(|snapshot| snapshot.state == State::Whole);
        let covered = base.map_or(0, |base| snapshots[base].index);
        if has_two_histories(covered, segments) {
            return "The files may hold different writes under the same numbers, as after putting back an old file when the \
                    node has written again. Only you know which ones count: copy the directory, move the files of the other \
                    time away, and run doctor again"
                .to_owned();
        }
        let newer = &snapshots[base.map_or(0, |base| base + 1)..];
        let mut aside: Vec<String> = snapshots
            .iter()
            .filter(|snapshot| snapshot.state != State::Whole)
            .flat_map(|snapshot| [snapshot.name.clone(), snapshot.meta()])
            .collect();
        let (mut reach, mut copies) = (covered, Vec::new());
        // An open segment without a stored index is numbered by the segments before it. If the log then ends before a snapshot,
        // one of them is missing.
        let newest = snapshots.iter().rfind(|snapshot| snapshot.bytes > 0);
        let end = segments.iter().map(|segment| segment.last_index).max().unwrap_or(0);
        let mut is_numbered = newest.is_none_or(|newest| end >= newest.index);
        let mut is_lost = newer.iter().any(|snapshot| snapshot.index > end);
        for segment in segments.iter().filter(|segment| !segment.is_unused) {
            let (first, last) = (
                segment.first_index,
                (segment.first_index + segment.entries).saturating_sub(1),
            );
            let is_intact = !segment.open && segment.damage.is_none();
            let follows =
                (1..=reach + 1).contains(&first) && last > reach && (reach > 0 || segment.begins_with_members);
            let is_kept = match segment.expected_index {
                Some(_) => follows && first == reach + 1,
                None => follows && (is_numbered || !segment.open),
            };
            if is_kept {
                reach = last;
            }
            if !is_intact || (!is_kept && last > covered) {
                aside.push(segment.name.clone());
            }
            if is_kept && !is_intact {
                let name = format!("{first:016}-{last:016}");
                let (from, size) = (format!("{}{}", self.prefix, segment.name), segment.readable);
                copies.push(format!(
                    "cp -p {from} {name} && truncate -s {size} {name} && sync {name}"
                ));
            }
            is_numbered &= !segment.open || segment.damage.is_none();
            is_lost |= segment.open && !is_numbered;
        }
        if reach == 0 {
            self.set_aside(&[&RAFT_FILES[..], &["info.yaml", "cluster.yaml"]].concat());
            return format!(
                "No other member has the data, and none of it can be read. Restore the directory from a copy. Or run the \
                 commands below, start the node with --address {} --id {}, and restore a backup of each database",
                me.address, me.id
            );
        }
        self.set_aside(&aside);
        self.steps.append(&mut copies);
        if is_lost || reach < end {
            return format!(
                "No other member has the data. Put missing files back, or restore the directory from a copy. Or run the \
                 commands below, after which the node starts with the entries up to {reach}; later writes are lost \
                 unless a backup has them"
            );
        }
        "Run the commands below. The other files hold the same, so nothing is lost".to_owned()
    }
}

/// Whether a segment repeats indexes of the log before it. `covered` is the last entry of the snapshot.
fn has_two_histories(covered: u64, segments: &[Segment]) -> bool {
    let used: Vec<&Segment> = segments.iter().filter(|segment| !segment.is_unused).collect();
    used.iter().enumerate().any(|(at, segment)| {
        let expected = segment.expected_index.or_else(|| overlapped(Some(covered), &used, at));
        expected.is_some_and(|expected| segment.first_index < expected)
    })
}

/// Quotes a text for the shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
