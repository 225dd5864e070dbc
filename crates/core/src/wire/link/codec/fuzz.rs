//! Fuzzes deltas and the messages that carry them. No input may panic, and no damage may give a wrong page.

use super::{Codec, PREAMBLE, token_in};
use crate::pages::{PAGE_SIZE, Page, delta};
use crate::wire::link::samples;

/// Both ends of a raft connection.
#[derive(Default)]
pub(super) struct Ends(pub(super) Codec);

impl Ends {
    pub(super) fn connect(&mut self) {
        self.0.close(0);
        let mut heartbeat = samples::entries(1, (0, 0), &[]);
        self.0.encode(0, &mut heartbeat, std::iter::empty());
        self.0.accept(token_in(&heartbeat).unwrap_or(0));
    }

    pub(super) fn send(&mut self, entries: &[&[u8]]) -> Option<Vec<u8>> {
        let mut head = samples::entries(1, (0, 0), &vec![(1, 1, Vec::new()); entries.len()]);
        Some(self.0.encode(0, &mut head, entries.iter().copied())?[PREAMBLE..].to_vec())
    }

    pub(super) fn receive(&mut self, message: &[u8], size: usize) -> Option<Vec<u8>> {
        let mut entries = vec![0; size];
        self.0.decode(0, message, &mut entries).map(|()| entries)
    }
}

/// Returns a log entry that writes one page.
pub(super) fn entry(database: &str, number: u64, page: &Page) -> Vec<u8> {
    let mut entry = samples::frames(database, 1, PAGE_SIZE as u16, &[number], 1);
    entry.truncate(entry.len() - PAGE_SIZE);
    entry.extend_from_slice(page);
    entry
}

/// Takes `data` as a delta, as a message, and as steps of six bytes, each of which changes a page and sends it.
pub fn deltas(data: &[u8]) {
    let mut ends = Ends::default();
    delta::apply(&mut { data }, &mut [1; PAGE_SIZE]);
    ends.receive(data, 2 * PAGE_SIZE);
    ends.connect();
    let mut pages = [[0; PAGE_SIZE]; 4];
    for [fault, which, low, high, length, value] in data.as_chunks().0.iter().copied().take(32) {
        let (page, at) = (
            &mut pages[usize::from(which % 4)],
            usize::from(u16::from_le_bytes([low, high])),
        );
        let start = at % PAGE_SIZE;
        page[start..PAGE_SIZE.min(start + 17 * usize::from(length))].fill(value);
        let entry = entry(["a", "b"][usize::from(which % 2)], u64::from(which / 2) + 2, page);
        let entries = [&data[..data.len().min(length.into())], &entry];
        let (whole, mut message) = (entries.concat(), ends.send(&entries).unwrap_or_default());
        match fault % 8 {
            0 => ends.0.note_unsent(0),
            1 => ends.connect(),
            2 => {
                let place = at % message.len();
                message[place] ^= value;
                assert!(ends.receive(&message, whole.len()).is_none_or(|it| it.ends_with(page)));
                ends.connect();
            }
            _ => assert_eq!(ends.receive(&message, whole.len()), Some(whole)),
        }
    }
}
