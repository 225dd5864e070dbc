//! Tests the validation of incoming Raft messages, with valid and malformed ones. `node::tests::link` sends the same messages to
//! dqlite's C code.

use super::codec::Codec;
use super::samples::*;
use super::{check_entry, check_message, check_snapshot};

/// Returns true if the message passes all checks. Like the C code in vendor/glue, it checks the header first, then each entry or
/// the snapshot.
fn is_whole(message: &[u8]) -> bool {
    let word = |at: usize| u64::from_le_bytes(message[at..at + 8].try_into().unwrap());
    let (kind, length) = (word(0), word(8) as usize);
    if check_message(kind as u16, &message[16..16 + length]).is_err() {
        return false;
    }
    let payload = &message[16 + length..];
    match kind {
        APPEND_ENTRIES => {
            let mut from = 0;
            (0..word(48) as usize).all(|entry| {
                let (kind, length) = (message[64 + 16 * entry], word(64 + 16 * entry) >> 32);
                from += length as usize;
                check_entry(kind.into(), &payload[from - length as usize..from]).is_ok()
            })
        }
        WITH_DELTAS => Codec::default().decode(0, &message[16..], &mut [0; 4096]).is_some(),
        INSTALL_SNAPSHOT => check_snapshot(payload).is_ok(),
        _ => true,
    }
}

#[test]
fn what_is_torn_is_refused() {
    for (what, message) in torn(3, 40) {
        assert!(!is_whole(&message), "{what}");
    }
}

#[test]
fn what_engines_send_is_whole() {
    let change = |count: u32, numbers: &[u64]| frames("test.db", count, 4096, numbers, 1);
    let checkpoint = b"\x01\x04\0\0\0\0\0\0test.db\0".to_vec();
    let all = [
        (3, CHANGE, members()),
        (3, BARRIER, vec![0; 8]),
        (4, COMMAND, change(2, &[2, 3])),
        (4, COMMAND, change(1, &[1])),
        (5, COMMAND, checkpoint),
    ];
    let old_wal = {
        let mut bytes = database(4096, 32 + 24 + 4096, 4096 + 32 + 24 + 4096);
        let frame = bytes.len() - 24 - 4096;
        bytes[frame + 3] = 1;
        bytes[frame + 7] = 1;
        bytes
    };
    let with = |data: &[u8]| snapshot(5, (40, 3), (1, &members()), data);
    for (at, message) in [
        entries(5, (40, 3), &[]),
        entries(5, (0, 0), &all[..1]),
        entries(5, (40, 3), &all),
        // Without the word that means nothing.
        message(APPEND_ENTRIES, &words(&[5, 40, 3, 40, 0])),
        message(APPEND_ENTRIES_RESULT, &words(&[5, 0, 40])),
        message(APPEND_ENTRIES_RESULT, &words(&[5, 0, 40, 1])),
        message(REQUEST_VOTE, &words(&[5, 2, 40, 3])),
        message(REQUEST_VOTE, &words(&[5, 2, 40, 3, 1])),
        message(REQUEST_VOTE_RESULT, &words(&[5, 1])),
        message(REQUEST_VOTE_RESULT, &words(&[5, 1, 1])),
        message(TIMEOUT_NOW, &words(&[5, 40, 3])),
        with(&database(8192, 0, 8192)),
        with(&old_wal),
        with(&words(&[1, 0])),
    ]
    .iter()
    .enumerate()
    {
        assert!(is_whole(message), "message {at}");
    }
}
