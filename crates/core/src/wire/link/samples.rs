//! Encodes valid and malformed Raft messages, for the tests of this crate and for those that send them to the engine.

/// The type code of Raft's AppendEntries message. The constants below hold the other message types and the log entry types.
pub const APPEND_ENTRIES: u64 = 1;
pub const APPEND_ENTRIES_RESULT: u64 = 2;
pub const REQUEST_VOTE: u64 = 3;
pub const REQUEST_VOTE_RESULT: u64 = 4;
pub const INSTALL_SNAPSHOT: u64 = 5;
pub const TIMEOUT_NOW: u64 = 6;
pub const COMMAND: u64 = 1;
pub const BARRIER: u64 = 2;
pub const CHANGE: u64 = 3;
pub const WITH_DELTAS: u64 = 200;

pub fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

pub fn message(kind: u64, header: &[u8]) -> Vec<u8> {
    [&words(&[kind, header.len() as u64]), header].concat()
}

/// Encodes an APPEND_ENTRIES message. Each entry is (term, type, content). `before` is the (index, term) of the preceding entry.
pub fn entries(term: u64, before: (u64, u64), entries: &[(u64, u64, Vec<u8>)]) -> Vec<u8> {
    let mut header = words(&[
        term,
        before.0,
        before.1,
        before.0.wrapping_add(10),
        entries.len() as u64,
    ]);
    for (term, kind, content) in entries {
        header.extend(words(&[*term, kind | (content.len() as u64) << 32]));
    }
    // As the engine has it; the word means nothing.
    header.extend([0; 8]);
    let contents: Vec<_> = entries.iter().flat_map(|(.., content)| content.clone()).collect();
    [message(APPEND_ENTRIES, &header), contents].concat()
}

pub fn configuration(members: &[(u64, &str, u8)]) -> Vec<u8> {
    let mut bytes = vec![1];
    bytes.extend((members.len() as u64).to_le_bytes());
    for (id, address, role) in members {
        bytes.extend(id.to_le_bytes());
        bytes.extend(address.as_bytes());
        bytes.extend([0, *role]);
    }
    bytes.resize(bytes.len().next_multiple_of(8), 0);
    bytes
}

/// Encodes a FRAMES command, the log entry that holds a transaction's pages. It contains one zeroed page for each page number in
/// `numbers`. `count` and `size` are the page count and page size that it declares, and `commits` is its commit flag.
pub fn frames(name: &str, count: u32, size: u16, numbers: &[u64], commits: u8) -> Vec<u8> {
    let mut bytes = vec![1, 2, 0, 0, 0, 0, 0, 0];
    bytes.extend(name.as_bytes());
    bytes.resize(bytes.len() / 8 * 8 + 8, 0);
    bytes.extend([0; 12]);
    bytes.extend([commits, 0, 0, 0]);
    bytes.extend(count.to_le_bytes());
    bytes.extend(u32::from(size).to_le_bytes());
    bytes.extend(words(numbers));
    bytes.resize(bytes.len() + 4096 * numbers.len(), 0);
    bytes
}

pub fn snapshot(term: u64, last: (u64, u64), configured: (u64, &[u8]), data: &[u8]) -> Vec<u8> {
    let mut header = words(&[term, last.0, last.1, configured.0, configured.1.len() as u64]);
    header.extend(configured.1);
    header.extend(words(&[data.len() as u64]));
    [message(INSTALL_SNAPSHOT, &header), data.to_vec()].concat()
}

/// Encodes a snapshot of one database. `length` and `wal` are the declared sizes of its file and WAL. `rest` is the number of
/// bytes that actually follow.
pub fn database(length: u64, wal: u64, rest: usize) -> Vec<u8> {
    let mut bytes = words(&[1, 1]);
    bytes.extend(b"test.db\0");
    bytes.extend(words(&[length, wal]));
    let pages = bytes.len();
    bytes.extend(b"SQLite format 3\0\x10\0");
    bytes.resize(pages + rest, 0);
    bytes
}

pub fn members() -> Vec<u8> {
    configuration(&[(1, "127.0.0.1:1", 1), (2, "127.0.0.1:2", 1)])
}

/// Returns (description, message) pairs, each message with one defect. `term` and `last` are the receiver's term and last log
/// index.
pub fn torn(term: u64, last: u64) -> Vec<(&'static str, Vec<u8>)> {
    let next = term + 1;
    let with = |kind, content: Vec<u8>| entries(next, (last, term), &[(next, kind, content)]);
    let with_deltas = |size: u64, rest: &[u64]| {
        let header = [next, last, term, last, 1, next, COMMAND | size << 32, 0];
        message(WITH_DELTAS, &words(&[&header, rest].concat()))
    };
    let counted = |count: u64| message(APPEND_ENTRIES, &words(&[next, last, term, last, count, next, COMMAND]));
    let header = |kind: u64, sizes: &[u64]| {
        let mut all = words(&[next, last, term, last, sizes.len() as u64]);
        for size in sizes {
            all.extend(words(&[next, kind | size << 32]));
        }
        [message(APPEND_ENTRIES, &all), vec![7; 64]].concat()
    };
    let sent = |data: &[u8]| snapshot(next, (last + 50, term), (1, &members()), data);
    let of = |configuration: &[u8]| snapshot(next, (last + 50, term), (1, configuration), &database(4096, 0, 4096));
    vec![
        (
            "deltas without entries",
            message(WITH_DELTAS, &words(&[next, last, term, last, 0, 0])),
        ),
        ("deltas that are not there", with_deltas(4096, &[])),
        ("deltas for all memory", with_deltas(1 << 31, &[])),
        ("a delta with a wrong hash", with_deltas(4096, &[1 << 32, 0, 7])),
        ("more entries than 32 bits count", counted((1 << 32) + 1)),
        ("entries for all memory", counted(u64::from(u32::MAX))),
        ("entries that are not there", counted(1000)),
        ("an entry of 5 bytes before another", header(COMMAND, &[5, 8])),
        ("an entry of no bytes", header(COMMAND, &[0, 8])),
        ("an unknown kind", header(9, &[8])),
        ("no term", entries(next, (last, term), &[(0, COMMAND, vec![0; 8])])),
        (
            "a term to come",
            entries(next, (last, term), &[(next + 5, COMMAND, vec![0; 8])]),
        ),
        (
            "falling terms",
            entries(next, (last, next), &[(term, COMMAND, vec![0; 8])]),
        ),
        (
            "entries near the last index",
            entries(next, (u64::MAX, 1), &[(next, COMMAND, vec![0; 8])]),
        ),
        ("a command of zeros", with(COMMAND, vec![0; 8])),
        (
            "a command that is cut off",
            with(COMMAND, frames("test.db", 1, 4096, &[1], 1)[..40].to_vec()),
        ),
        (
            "more pages than there are",
            with(COMMAND, frames("test.db", 1 << 31, 4096, &[1], 1)),
        ),
        (
            "pages times their size overflow",
            with(COMMAND, frames("test.db", 1 << 20, 4096, &[1], 1)),
        ),
        ("no pages", with(COMMAND, frames("test.db", 0, 4096, &[], 1))),
        ("small pages", with(COMMAND, frames("test.db", 1, 512, &[1], 1))),
        ("page 0", with(COMMAND, frames("test.db", 1, 4096, &[0], 1))),
        (
            "a page beyond 32 bits",
            with(COMMAND, frames("test.db", 1, 4096, &[1 << 40], 1)),
        ),
        (
            "a deletion with other pages",
            with(COMMAND, frames("test.db", 2, 4096, &[1, 2], 1)),
        ),
        ("half a transaction", with(COMMAND, frames("test.db", 1, 4096, &[1], 0))),
        ("a WAL's name", with(COMMAND, frames("test.db-wal", 1, 4096, &[1], 1))),
        ("no name", with(COMMAND, frames("", 1, 4096, &[1], 1))),
        ("a long name", with(COMMAND, frames(&"x".repeat(600), 1, 4096, &[1], 1))),
        ("no members", with(CHANGE, configuration(&[]))),
        ("member 0", with(CHANGE, configuration(&[(0, "a", 1)]))),
        ("no voter", with(CHANGE, configuration(&[(1, "a", 2)]))),
        ("another role", with(CHANGE, configuration(&[(1, "a", 9)]))),
        (
            "members that are not there",
            with(CHANGE, [&[1][..], &words(&[1 << 60]), &[0; 7]].concat()),
        ),
        (
            "an address without an end",
            with(CHANGE, [&[1][..], &words(&[1, 1]), &[7; 7]].concat()),
        ),
        ("a snapshot of no members", of(&configuration(&[]))),
        ("a snapshot of member 0", of(&configuration(&[(0, "a", 1)]))),
        ("a snapshot of another format", of(&[9; 24])),
        ("a snapshot of no configuration", of(&[])),
        (
            "a snapshot of nothing",
            snapshot(next, (0, term), (1, &members()), &database(4096, 0, 4096)),
        ),
        (
            "a snapshot of no term",
            snapshot(next, (last + 50, 0), (1, &members()), &database(4096, 0, 4096)),
        ),
        (
            "a snapshot to come",
            snapshot(next, (last + 50, next + 5), (1, &members()), &database(4096, 0, 4096)),
        ),
        (
            "a snapshot without end",
            snapshot(next, (u64::MAX, term), (1, &members()), &database(4096, 0, 4096)),
        ),
        (
            "a snapshot configured later",
            snapshot(
                next,
                (last + 50, term),
                (last + 51, &members()),
                &database(4096, 0, 4096),
            ),
        ),
        ("a snapshot without data", sent(&[])),
        ("a snapshot of zeros", sent(&[0; 64])),
        ("a snapshot of many databases", sent(&words(&[1, 1 << 40]))),
        ("a database of no pages", sent(&database(4095, 0, 8192))),
        ("a database that is not there", sent(&database(1 << 40, 0, 4096))),
        ("lengths that overflow", sent(&database(u64::MAX - 4095, 8192, 4096))),
        ("half a WAL", sent(&database(4096, 4000, 8096))),
        (
            "a WAL without an end",
            sent(&database(4096, 32 + 24 + 4096, 32 + 24 + 8192)),
        ),
        ("a short vote", message(REQUEST_VOTE, &words(&[next, 2]))),
        ("a long promise", message(REQUEST_VOTE_RESULT, &[0; 64])),
        ("a short answer", message(APPEND_ENTRIES_RESULT, &words(&[term]))),
        ("the lead, cut off", message(TIMEOUT_NOW, &[1; 23])),
        ("nothing", message(APPEND_ENTRIES, &[])),
    ]
}
