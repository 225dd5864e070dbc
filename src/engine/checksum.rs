//! Computes the checksum that dqlite uses for Raft log segments and snapshots.

use std::slice;

use crc_fast::{CrcAlgorithm, Digest};

use crate::engine::boundary::or_fail_node;

pub(super) const POLYNOMIAL: u32 = 0x04c1_1db7;

/// Returns the CRC-32 of `bytes`, using `POLYNOMIAL`, most significant bit first and without inversion. `crc` is the checksum of
/// the preceding bytes, or 0 at the beginning.
pub(crate) fn checksum(bytes: &[u8], crc: u32) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Mpeg2, crc.into());
    digest.update(bytes);
    digest.finalize() as u32
}

/// Exposes `checksum` to the C code.
///
/// # Safety
/// `data` points to `size` bytes, unless `size` is 0.
// SAFETY: the C code does not define this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_crc32(data: *const u8, size: usize, crc: u32) -> u32 {
    or_fail_node(|| {
        if size == 0 {
            return crc;
        }
        // SAFETY: the caller's promise.
        checksum(unsafe { slice::from_raw_parts(data, size) }, crc)
    })
}

#[cfg(test)]
mod tests {
    use super::checksum;

    // SAFETY: the engine's src/raft/byte.h says the same.
    unsafe extern "C" {
        fn byteCrc32(data: *const u8, size: usize, crc: u32) -> u32;
    }

    /// `checksum` gives the same results as the C engine's CRC-32. They must agree, because the checksums are stored on disk.
    #[test]
    fn checksums_are_the_engines() {
        let bytes: Vec<u8> = (0..5016_u32)
            .map(|i| (i.wrapping_mul(i).wrapping_mul(0x9e37_79b9) >> 24) as u8)
            .collect();
        let mut crc = 0;
        for size in 0..5000 {
            let part = &bytes[crc as usize % 16..][..size];
            // SAFETY: the part has so many bytes.
            let expected = unsafe { byteCrc32(part.as_ptr(), size, crc) };
            assert_eq!(checksum(part, crc), expected, "{size} bytes");
            crc = expected;
        }
    }
}
