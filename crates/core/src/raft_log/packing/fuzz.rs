//! Fuzzes the decoder of packed segments. No input may panic, and what the packer has written must come back.

use lz4_flex::block::{compress_into, get_maximum_output_size};

use super::{Packer, plain};
use crate::pages::{PAGE_SIZE, Page};
use crate::raft_log::entries::{self, BATCH_HEADER, COMMAND, LogEntry, PACKED, PACKED_FORMAT};
use crate::wire::link::samples;

/// Returns a command that writes these pages.
pub(in crate::raft_log) fn command(database: &str, pages: &[(u64, Page)]) -> Vec<u8> {
    let numbers: Vec<_> = pages.iter().map(|(number, _)| *number).collect();
    let mut command = samples::frames(database, pages.len() as u32, PAGE_SIZE as u16, &numbers, 1);
    command.truncate(command.len() - pages.len() * PAGE_SIZE);
    pages.iter().for_each(|(_, page)| command.extend_from_slice(page));
    command
}

/// Returns a packed segment with a batch for each command.
pub(super) fn segment_of(commands: &[Vec<u8>]) -> Result<Vec<u8>, &'static str> {
    let (mut packer, mut segment) = (Packer::default(), PACKED_FORMAT.to_le_bytes().to_vec());
    for data in commands {
        let entry = LogEntry {
            term: 1,
            kind: COMMAND,
            data,
        };
        let mut batch = vec![0xee; BATCH_HEADER + entry.size()];
        let size = packer.encode([entry].into_iter(), 1, &mut batch)?;
        segment.extend_from_slice(&batch[..size]);
    }
    Ok(segment)
}

/// Appends any bytes as a packed entry with valid checksums.
pub(in crate::raft_log) fn with_packed(segment: &[u8], data: &[u8]) -> Vec<u8> {
    let entry = LogEntry {
        term: 1,
        kind: PACKED,
        data,
    };
    let mut batch = vec![0; BATCH_HEADER + entry.size()];
    entries::encode([entry].into_iter(), 1, &mut batch);
    [segment, &batch].concat()
}

pub(super) fn commands_in(segment: Vec<u8>) -> Vec<Vec<u8>> {
    let plain = plain(segment).unwrap_or_default();
    let (found, end) = entries::read(&plain);
    assert!(end == plain.len() && found.clone().all(|entry| entry.kind != PACKED));
    found.map(|entry| entry.data.to_vec()).collect()
}

/// Takes `data` as a segment, and as steps of five bytes that change pages. Behind the packed steps it then serves as a packed
/// entry, as its block, and as the content of that block.
pub fn packed(data: &[u8]) {
    commands_in(data.to_vec());
    let (mut pages, mut written, mut commands) = ([[0; PAGE_SIZE]; 4], Vec::new(), Vec::new());
    for [which, low, high, length, value] in data.as_chunks().0.iter().copied().take(8) {
        let page = &mut pages[usize::from(which % 4)];
        let start = usize::from(u16::from_le_bytes([low, high])) % PAGE_SIZE;
        page[start..PAGE_SIZE.min(start + 17 * usize::from(length))].fill(value);
        written.push((u64::from(which % 8), *page));
        if which < 128 {
            commands.push(command(
                ["a", "b"][usize::from(which / 64)],
                &std::mem::take(&mut written),
            ));
        }
    }
    // The first word has no seal, which the packer would verify.
    commands.push([&[0; 8], &data[..data.len() / 8 * 8]].concat());
    let segment = segment_of(&commands).unwrap_or_default();
    assert!(commands_in(with_packed(&segment, data)).starts_with(&commands));

    let Some((size, rest)) = data.split_first_chunk() else {
        return;
    };
    let mut compressed = vec![0; get_maximum_output_size(rest.len())];
    let length = compress_into(rest, &mut compressed).unwrap_or(0);
    for block in [rest, &compressed[..length]] {
        let sizes = u64::from(u16::from_le_bytes(*size)) | (block.len() as u64) << 32;
        let mut entry = [&sizes.to_le_bytes(), block].concat();
        entry.resize(entry.len().next_multiple_of(8), 0);
        assert!(commands_in(with_packed(&segment, &entry)).starts_with(&commands));
    }
}
