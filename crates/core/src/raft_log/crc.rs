//! Computes the checksum that dqlite uses for Raft log segments and snapshots.

use crc_fast::{CrcAlgorithm, Digest};

pub(super) const POLYNOMIAL: u32 = 0x04c1_1db7;

/// Returns the CRC-32 of `bytes`, using `POLYNOMIAL`, most significant bit first and without inversion. `crc` is the checksum of
/// the preceding bytes, or 0 at the beginning.
pub fn checksum(bytes: &[u8], crc: u32) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Mpeg2, crc.into());
    digest.update(bytes);
    digest.finalize() as u32
}

/// Returns the `crc` with which `checksum` gives `sum` for these bytes. The CRC is linear, so its steps can be undone.
pub(super) fn seed_of(bytes: &[u8], sum: u32) -> u32 {
    (0..8 * bytes.len()).fold(sum ^ checksum(bytes, 0), |crc, _| match crc & 1 {
        0 => crc >> 1,
        _ => ((crc ^ POLYNOMIAL) >> 1) | (1 << 31),
    })
}
