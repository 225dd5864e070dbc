//! Plans the repair of a node's damaged data directory. The plan consists of advice for the operator, and shell commands that let
//! the node start again. No command deletes a file.

use std::path::Path;

use super::Damage;
use super::salvage::Salvage;
use crate::engine::doubt_files::{MARK, text_of_mark};
use crate::engine::store::files::{PAGES, has_pages};
use crate::node::directory::files::{self, Entry};
use crate::raft_log::manifest::{EVIDENCE, VOTE_FILES};

/// Collects shell commands that repair a directory. Each repair method adds commands and returns advice for the operator.
pub(super) struct Repair<'a> {
    dir: &'a Path,
    /// The node that the directory belongs to, if known.
    me: Option<&'a Entry>,
    members: &'a [Entry],
    /// The names of all of raft's files. A pattern would also match the operator's.
    raft_files: Vec<&'a str>,
    /// The repair commands add this prefix to the names of damaged files. Its format is `corrupt-<time>-`. A node uses the same
    /// format when it repairs its directory at startup.
    prefix: String,
    /// Whether the disk returns errors for some files, so that a start repairs nothing.
    has_read_errors: bool,
    steps: Vec<String>,
}

impl<'a> Repair<'a> {
    pub(crate) fn new(
        dir: &'a Path,
        me: Option<&'a Entry>,
        members: &'a [Entry],
        names: &'a [String],
        has_read_errors: bool,
    ) -> Self {
        let raft_files = names
            .iter()
            .map(String::as_str)
            .filter(|name| files::is_raft_file(name));
        Self {
            dir,
            me,
            members,
            raft_files: raft_files.chain(EVIDENCE).collect(),
            prefix: files::aside_prefix(),
            has_read_errors,
            steps: Vec::new(),
        }
    }

    pub(super) fn into_commands(self) -> Vec<String> {
        let dir = std::path::absolute(self.dir).unwrap_or_else(|_| self.dir.to_owned());
        let in_dir = |step: &String| format!("(cd {} && {step} && sync .)", quoted(&dir.to_string_lossy()));
        self.steps.iter().map(in_dir).collect()
    }

    /// Adds a command that prepends `self.prefix` to the names of files. `names` are file names that need no quoting.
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

    /// Adds commands that restore the files `names` from their `.copy` files, stripping the checksum line. Returns the advice for
    /// the operator.
    pub(crate) fn own_files(&mut self, names: &[&str]) -> String {
        self.set_aside(names);
        let restore = |name| format!("sed '$d' {name}.copy > {name} && sync {name}");
        self.steps.extend(names.iter().map(restore));
        "Start the node, which restores it from the copy, or run the commands below. Nothing is lost".to_owned()
    }

    pub(crate) fn votes(&mut self) -> String {
        self.set_aside(&VOTE_FILES);
        format!(
            "{}. The node then continues in a term in which it cannot have voted, which loses no write",
            self.ways()
        )
    }

    fn ways(&self) -> &'static str {
        match self.has_read_errors {
            true => "Check the disk. If the error stays, run the commands below and start the node",
            false => "Start the node with auto-recovery, or run the commands below",
        }
    }

    /// Adds commands that repair the snapshots and the log, and returns the advice for the operator.
    pub(crate) fn data(&mut self, salvage: &Salvage, damage: &Damage) -> String {
        let has_other_voters = damage.has_other_voters;
        let Some(me) = self.me else {
            return "Repair info.yaml first".to_owned();
        };
        let needs_doubt = has_other_voters && salvage.drops_unclear_write;
        if !salvage.is_lossy && !needs_doubt {
            self.apply(salvage);
            let ways = match self.has_read_errors {
                true => self.ways(),
                false => "Run the commands below; a start with auto-recovery repairs only the files that it needs",
            };
            return format!("{ways}. The other files hold the same, so nothing is lost");
        }
        // The member finds the others in cluster.yaml, because the log that remains may not name them.
        if has_other_voters
            && (self.has_read_errors || salvage.has_unknown_end)
            && files::load_cluster(self.dir).len() > 1
        {
            return self.continue_in_doubt(damage);
        }
        let others = self.members.iter().filter(|member| member.id != me.id);
        let addresses = others
            .map(|member| member.address.as_str())
            .collect::<Vec<_>>()
            .join(",");
        if has_other_voters {
            // A member that continued with a part of its log, and without the mark of doubt, could vote for a leader that lacks
            // acknowledged writes.
            self.set_aside(&self.raft_files.clone());
            return format!(
                "Start the node with auto-recovery, which is the default: it sets the files aside and gets the data from the \
                 other members. While the other members have a leader, you can instead run the commands below, and start the \
                 node with --cluster {addresses},{}. It then joins anew. If the other members are lost, start the node once, \
                 stop it, and use dqlitepy recover; the entries after {} are then lost",
                me.address, salvage.reach
            );
        }
        let advice = self.accept_loss(me, salvage);
        // The roles may be older than the damage, so the advice lets the operator check them.
        match addresses.is_empty() {
            true => advice,
            false => format!(
                "No other member votes, as far as this directory knows, so it may hold the only copy of the newest writes. If \
                 dqlitepy status {addresses} shows a leader, start this node with an empty directory. A stand-by or a former \
                 voter may have more than the {} entries that remain here: dqlitepy doctor shows its last entry, and dqlitepy \
                 recover continues from its directory. Otherwise: {advice}. If the node then finds no leader, use dqlitepy \
                 recover",
                salvage.reach
            ),
        }
    }

    /// Adds a command that does what a start with auto-recovery would, and returns the advice for the operator.
    fn continue_in_doubt(&mut self, damage: &Damage) -> String {
        let text = text_of_mark(self.dir, &damage.description, damage.of_votes, damage.salvage.known_end);
        let lines: Vec<String> = text.lines().map(quoted).collect();
        let first = self.steps.len();
        self.steps
            .push(format!("printf '%s\\n' {} > {MARK} && sync {MARK}", lines.join(" ")));
        self.apply(&damage.salvage);
        self.set_aside(&EVIDENCE);
        // As one command, so that nothing is dropped if the mark cannot be written.
        let all = self.steps.split_off(first).join(" && sync . && ");
        self.steps.push(all);
        format!(
            "{}. The node keeps the entries up to {}, gets the rest from the other members, and does not vote until that is safe",
            self.ways(),
            damage.salvage.reach
        )
    }

    /// Adds shell commands that let the node start with its remaining data, and returns advice for the operator. Used when no
    /// other member can supply the lost log entries.
    fn accept_loss(&mut self, me: &Entry, salvage: &Salvage) -> String {
        if salvage.has_two_histories {
            return "The files may hold different writes under the same numbers, as after putting back an old file when the \
                    node has written again. Only you know which ones count: copy the directory, move the files of the other \
                    time away, and run doctor again"
                .to_owned();
        }
        if salvage.reach == 0 {
            let others = ["info.yaml", "cluster.yaml", "cluster.yaml.copy", "pages"];
            // A first start fails if it cannot read these, and it writes them anew.
            let derived = ["cluster-id.copy", "like-indexes"];
            self.set_aside(&[&self.raft_files[..], &others, &derived].concat());
            return format!(
                "No other member has the data, and the node can load none of it. First save what is intact with dqlitepy \
                 extract. Then restore the directory from a copy. Or run the \
                 commands below, start the node with --address {} --id {}, and restore a backup of each database",
                me.address, me.id
            );
        }
        self.apply(salvage);
        self.set_aside(&EVIDENCE);
        format!(
            "No other member has the data; dqlitepy extract saves what is intact. Put missing files back, or \
             restore the directory from a copy. Or run the \
             commands below, after which the node starts with the entries up to {}; {}later writes are lost unless a backup \
             has them",
            salvage.reach,
            if salvage.has_unknown_end {
                "that may be all, but any "
            } else {
                ""
            }
        )
    }

    fn apply(&mut self, salvage: &Salvage) {
        self.set_aside(&salvage.aside);
        for prefix in &salvage.prefixes {
            let (from, to, size) = (format!("{}{}", self.prefix, prefix.from), &prefix.to, prefix.size);
            // The rest of the file may be unreadable.
            self.steps.push(format!(
                "cp -p --attributes-only {from} {to} && head -c {size} {from} > {to} && sync {to}"
            ));
        }
        // The node would overwrite the pages of the snapshots that were set aside. The empty file keeps the storage mode.
        if salvage.drops_all_snapshots && has_pages(self.dir) {
            self.set_aside(&[PAGES]);
            self.steps
                .push(format!("cp -p --attributes-only {}{PAGES} {PAGES}", self.prefix));
        }
    }
}

/// Quotes a text for the shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
