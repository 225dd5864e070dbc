//! Encodes and decodes the responses to SESSIONS and PROGRESS requests. Also handles the process id and name that a client sends
//! in an OPEN request. [protocol 5.11]

use std::time::Duration;

use super::cursor::{Cursor, Malformed, put_text, put_u64};

/// The text in an error message that tells a client that the node has ended its session. Clients match on this text because the
/// error code is "not leader", the same as after a leader change.
pub const SESSION_ENDED: &str = "has ended the session";

/// The wire value for an absent duration.
const NONE: u64 = u64::MAX;

/// The flag bit that marks a session opened by the SQLite extension.
const EXTENSION: u64 = 1;

/// The maximum length of a process name, in characters. Longer names are truncated.
const LONGEST_NAME: usize = 32;

/// A session's current activity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Idle,
    IdleInTransaction,
    Running,
    /// The session's statement is waiting for the write lock.
    Waiting,
    Committing,
    /// The session's statement is waiting for the client to read its rows.
    Sending,
    /// The node has ended the session, and its client has not noticed yet.
    Ended,
}

impl State {
    /// All states, in the order of their numbers on the wire.
    pub const ALL: [Self; 7] = [
        Self::Idle,
        Self::IdleInTransaction,
        Self::Running,
        Self::Waiting,
        Self::Committing,
        Self::Sending,
        Self::Ended,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::IdleInTransaction => "idle_in_transaction",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Committing => "committing",
            Self::Sending => "sending",
            Self::Ended => "ended",
        }
    }
}

/// The id and name of a client's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub id: u32,
    /// The program's name. Empty if it is unknown.
    pub name: String,
}

impl Process {
    /// Creates a `Process`. `name` is truncated and stripped of special characters, because it comes from an untrusted client and
    /// appears in logs and error messages.
    pub fn new(id: u32, name: &str) -> Self {
        let is_plain = |c: &char| c.is_alphanumeric() || " ._-:/+".contains(*c);
        let name = name.chars().filter(is_plain).take(LONGEST_NAME).collect();
        Self { id, name }
    }

    /// Formats the process as "process ID NAME", which a client sends in the last field of an OPEN request.
    pub fn announcement(&self) -> String {
        format!("process {} {}", self.id, self.name)
    }

    /// Parses "process ID NAME" from the last field of an OPEN request. Returns None for any other text, such as the VFS name
    /// that other dqlite clients send there.
    pub fn announced(text: &str) -> Option<Self> {
        let (id, name) = text.strip_prefix("process ")?.split_once(' ')?;
        Some(Self::new(id.parse().ok()?, name))
    }
}

/// Returns the characters with which a client ends its announcement, to name the node on its host. They are a hash of the node's
/// address, in punctuation that every release strips from the name of a process.
pub fn host_mark(address: &[u8]) -> [u8; 11] {
    let hash = address.iter().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    });
    std::array::from_fn(|digit| b'!' + ((hash >> (3 * digit)) & 7) as u8)
}

/// Returns true if an announcement ends with any `host_mark`.
pub fn has_host_mark(announcement: &[u8]) -> bool {
    matches!(announcement, [.., b'!'..=b'('])
}

/// A snapshot of the state of one client connection (session).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionInfo {
    /// The session's id, which is never 0.
    pub id: u64,
    pub state: State,
    pub is_extension: bool,
    /// If this session is waiting for a write lock, the id of the session that holds the lock.
    pub waits_for: Option<u64>,
    /// The time since the client connected.
    pub connected: Duration,
    /// The time since the running statement began. If none is running, the time since the session became idle.
    pub in_state: Duration,
    /// The age of the open transaction, if any. A running autocommit statement counts as a transaction.
    pub transaction: Option<Duration>,
    /// How long the session has held the write lock.
    pub write_lock: Option<Duration>,
    /// The client's address, "local" for a Unix socket, or "in-process".
    pub peer: String,
    pub process: Option<Process>,
    pub database: Option<String>,
    /// The first part of the running statement's SQL text, if any.
    pub statement: Option<String>,
}

impl SessionInfo {
    /// Appends the session as an entry of the answer to SESSIONS. Its texts must not contain a NUL.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let millis = |time: Option<Duration>| time.and_then(|time| time.as_millis().try_into().ok()).unwrap_or(NONE);
        let process = self.process.as_ref();
        for word in [
            self.id,
            self.state as u64,
            if self.is_extension { EXTENSION } else { 0 },
            self.waits_for.unwrap_or(0),
            millis(Some(self.connected)),
            millis(Some(self.in_state)),
            millis(self.transaction),
            millis(self.write_lock),
            process.map_or(0, |process| process.id.into()),
        ] {
            put_u64(word, out);
        }
        let name = process.map(|process| &process.name);
        for text in [name, Some(&self.peer), self.database.as_ref(), self.statement.as_ref()] {
            put_text(text.map_or(&[], String::as_bytes), out);
        }
    }

    fn decode(id: u64, from: &mut Cursor<'_>) -> Result<Self, Malformed> {
        let state = usize::try_from(from.u64("state")?).ok();
        let Some(&state) = state.and_then(|state| State::ALL.get(state)) else {
            return from.malformed("state");
        };
        let (flags, waits_for) = (from.u64("flags")?, from.u64("lock holder")?);
        let mut time = || {
            from.u64("time")
                .map(|ms| (ms != NONE).then(|| Duration::from_millis(ms)))
        };
        let (connected, in_state, transaction, write_lock) = (time()?, time()?, time()?, time()?);
        let process = u32::try_from(from.u64("process id")?).ok().filter(|id| *id != 0);
        let name = text(from, "process name")?;
        Ok(Self {
            id,
            state,
            is_extension: flags & EXTENSION != 0,
            waits_for: Some(waits_for).filter(|id| *id != 0),
            connected: connected.unwrap_or_default(),
            in_state: in_state.unwrap_or_default(),
            transaction,
            write_lock,
            process: process.map(|id| Process { id, name }),
            peer: text(from, "peer")?,
            database: Some(text(from, "database")?).filter(|name| !name.is_empty()),
            statement: Some(text(from, "statement")?).filter(|sql| !sql.is_empty()),
        })
    }
}

/// A member that a leader replicates to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follower {
    pub id: u64,
    pub address: String,
    /// The number of the leader's log entries that the member has not acknowledged.
    pub lag: u64,
}

pub(super) fn sessions(from: &mut Cursor<'_>) -> Result<Vec<SessionInfo>, Malformed> {
    until_zero(from, SessionInfo::decode)
}

pub(super) fn followers(from: &mut Cursor<'_>) -> Result<Vec<Follower>, Malformed> {
    until_zero(from, |id, from| {
        Ok(Follower {
            id,
            address: text(from, "member address")?,
            lag: from.u64("lag")?,
        })
    })
}

/// Decodes a list in which each entry begins with an id, and an id of 0 ends the list. `entry` decodes the rest of one entry.
pub(super) fn until_zero<T>(
    from: &mut Cursor<'_>,
    entry: impl Fn(u64, &mut Cursor<'_>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let mut entries = Vec::new();
    while let id @ 1.. = from.u64("id")? {
        if entries.try_reserve(1).is_err() {
            return from.malformed("entry, for which there is no memory,");
        }
        entries.push(entry(id, from)?);
    }
    Ok(entries)
}

/// The maximum length of a decoded text, in bytes. Longer texts are truncated. This library's nodes stay below the limit.
const LONGEST_TEXT: usize = 4096;

pub(super) fn text(from: &mut Cursor<'_>, what: &'static str) -> Result<String, Malformed> {
    let bytes = from.text(what)?;
    Ok(String::from_utf8_lossy(&bytes[..bytes.len().min(LONGEST_TEXT)]).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_survive_the_wire_and_a_cut_answer_is_refused() {
        let busy = SessionInfo {
            id: 7,
            state: State::Waiting,
            is_extension: true,
            waits_for: Some(8),
            connected: Duration::from_millis(4),
            in_state: Duration::from_millis(3),
            transaction: Some(Duration::from_millis(2)),
            write_lock: Some(Duration::ZERO),
            peer: "10.0.0.1:5".to_owned(),
            process: Some(Process::new(9, "python3")),
            database: Some("app.db".to_owned()),
            statement: Some("SELECT 'ä'".to_owned()),
        };
        let all = State::ALL.map(|state| SessionInfo {
            id: 1,
            state,
            ..SessionInfo::default()
        });
        let all = [&[busy], &all[..]].concat();
        let mut body = Vec::new();
        all.iter().for_each(|session| session.encode(&mut body));
        put_u64(0, &mut body);
        assert_eq!(sessions(&mut Cursor::new(&body)), Ok(all));
        assert!((0..body.len()).all(|end| sessions(&mut Cursor::new(&body[..end])).is_err()));
    }

    #[test]
    fn an_announced_name_is_plain_and_short() {
        let process = Process::new(12, "gunicorn: worker");
        let marked = process.announcement() + &String::from_utf8_lossy(&host_mark(b"10.0.0.1:9001"));
        assert_eq!(Process::announced(&marked).as_ref(), Some(&process));
        assert_eq!(Process::announced(&process.announcement()), Some(process));
        assert_eq!(Process::announced("process 1 a\n\x1b[0m").unwrap().name, "a0m");
        assert_eq!(Process::new(1, &"ä".repeat(99)).name.chars().count(), LONGEST_NAME);
        for other in ["volatile", "", "process x y", "process 1"] {
            assert_eq!(Process::announced(other), None);
        }
    }
}
