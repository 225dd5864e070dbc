//! Reads raft's files without changing them, and decides what is damaged. A start, a recovery, the repair and `doctor` all use it.

pub mod damage;
mod last_members;
pub mod log;
pub mod snapshots;
pub mod votes;

use super::entries::word;

/// A member of the cluster. The role has the protocol's number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub address: String,
    pub role: u64,
}

/// What a problem concerns. `dqlitepy_directory_inspect` reports these names in lower case, and explains them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Log,
    Manifest,
    Aside,
    Doubt,
    Replaced,
    Certificate,
    Other,
}

/// A finding about one file, to be shown to the operator: either damage or a harmless note.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub subject: Subject,
    /// Whether the node cannot start until the problem is repaired.
    pub severe: bool,
    /// One of a snapshot's two files is missing or empty, which is normal while a node writes or removes them.
    pub is_partial_snapshot: bool,
    pub file: String,
    pub what: String,
    pub advice: String,
}

impl Problem {
    pub fn damage(file: &str, what: &str) -> Self {
        Self {
            subject: Subject::Log,
            severe: true,
            is_partial_snapshot: false,
            file: file.to_owned(),
            what: what.to_owned(),
            advice: String::new(),
        }
    }

    pub fn note(file: &str, what: &str, advice: &str) -> Self {
        Self {
            severe: false,
            advice: advice.to_owned(),
            ..Self::damage(file, what)
        }
    }

    pub fn about(self, subject: Subject) -> Self {
        Self { subject, ..self }
    }

    /// Downgrades the problem to a harmless note if `is_needed` is false, that is, if the node can start without the file.
    fn needed_if(mut self, is_needed: bool) -> Self {
        if !is_needed {
            self.severe = false;
            self.what.push_str(", but the node does not need it");
        }
        self
    }
}

/// Returns true if the node has stored a snapshot or an entry.
pub fn has_log(snapshots: &[snapshots::Snapshot], log: &log::Log) -> bool {
    snapshots.iter().any(|snapshot| snapshot.is_listed()) || log.segments.iter().any(|segment| !segment.is_unused)
}

/// Parses a raft configuration: a version byte, the member count, then each member's id, address and role. [C
/// src/raft/configuration.c]
pub fn configuration(bytes: &[u8]) -> Option<Vec<Member>> {
    let (1, rest) = bytes.split_first()? else { return None };
    let count = word(rest, 0)?;
    let mut rest = rest.get(8..)?;
    let mut members = Vec::new();
    for _ in 0..count {
        let id = word(rest, 0)?;
        let text = rest.get(8..)?;
        let length = memchr::memchr(0, text)?;
        // raft numbers the roles in another way than the protocol.
        let role = match text.get(length + 1)? {
            0 => 1,
            1 => 0,
            _ => 2,
        };
        members.push(Member {
            id,
            address: String::from_utf8_lossy(&text[..length]).into_owned(),
            role,
        });
        rest = text.get(length + 2..)?;
    }
    Some(members)
}
