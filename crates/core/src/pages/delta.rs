//! Encodes a page as a *delta*: the words in which it differs from a base that the receiver has (docs/internals/protocol.md, 5.15).
//!
//! A delta ends with the page's hash, so a receiver with another base fails instead of computing a wrong page.

use twox_hash::XxHash3_64;

use super::{PAGE_SIZE, Page};

/// The most pages that a commit or a raft message sends as deltas. Bulk loads write new pages, which would only cost time.
pub const MOST_PAGES: usize = 64;

/// The size of the longest delta. A further run adds less than the unchanged word before it saves.
pub const LARGEST: usize = 1 + 4 + PAGE_SIZE + 2 + 8;

const WORDS: usize = PAGE_SIZE / 8;

/// Appends the delta of `page`, and returns the page's XXH3 hash. Without a `base`, it lists the words that are not zero.
pub fn encode(base: Option<&Page>, page: &Page, out: &mut Vec<u8>) -> u64 {
    out.push(base.is_some().into());
    let old = base.unwrap_or(&[0; PAGE_SIZE]).as_chunks::<8>().0;
    let new = page.as_chunks::<8>().0;
    let mut end = 0;
    while let Some(first) = next_change(old, new, end) {
        end = (first..WORDS).find(|at| old[*at] == new[*at]).unwrap_or(WORDS);
        out.extend(((end - first) as u16).to_le_bytes());
        out.extend((first as u16).to_le_bytes());
        out.extend_from_slice(new[first..end].as_flattened());
    }
    out.extend([0, 0]);
    // The hash comes last, so that it shows a bit that has flipped in `page` before or while its words were copied.
    let hash = XxHash3_64::oneshot(page);
    out.extend(hash.to_le_bytes());
    hash
}

/// Returns the first word from `at` on that differs. The base is seldom in the processor's cache, and with one branch for each cache
/// line more lines are loaded at once.
#[inline]
fn next_change(old: &[[u8; 8]], new: &[[u8; 8]], mut at: usize) -> Option<usize> {
    const LINE: usize = 8;
    while let (Some(old), Some(new)) = (old[at..].first_chunk::<LINE>(), new[at..].first_chunk::<LINE>()) {
        let mut difference = 0;
        for word in 0..LINE {
            difference |= u64::from_ne_bytes(old[word]) ^ u64::from_ne_bytes(new[word]);
        }
        if difference != 0 {
            break;
        }
        at += LINE;
    }
    (at..WORDS).find(|at| old[*at] != new[*at])
}

/// Returns true if the next delta in `from` needs a base.
pub fn has_base(from: &[u8]) -> bool {
    from.first() == Some(&1)
}

/// Takes a delta from `from`, and applies it to `page`, which holds its base. Returns None if the delta is malformed or the
/// result has another hash. `page` may then hold anything.
pub fn apply(from: &mut &[u8], page: &mut Page) -> Option<()> {
    (apply_unverified(from, page)? == XxHash3_64::oneshot(page)).then_some(())
}

/// Like `apply`, but returns the hash that the delta states. The caller must verify both that hash and `page`.
pub(crate) fn apply_unverified(from: &mut &[u8], page: &mut Page) -> Option<u64> {
    match from.split_off_first()? {
        0 => page.fill(0),
        1 => {}
        _ => return None,
    }
    while let length @ 1.. = words_in_bytes(from)? {
        let start = words_in_bytes(from)?;
        page.get_mut(start..start + length)?
            .copy_from_slice(from.split_off(..length)?);
    }
    Some(u64::from_le_bytes(from.split_off(..8)?.try_into().ok()?))
}

fn words_in_bytes(from: &mut &[u8]) -> Option<usize> {
    Some(8 * usize::from(u16::from_le_bytes(from.split_off(..2)?.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Page = [7; PAGE_SIZE];

    fn changed_at_every(step: usize) -> (Page, Vec<u8>) {
        let (mut page, mut delta) = (BASE, Vec::new());
        page.iter_mut().rev().step_by(step).for_each(|byte| *byte = 0);
        encode(Some(&BASE), &page, &mut delta);
        (page, delta)
    }

    #[test]
    fn a_delta_holds_only_the_changed_words() {
        for (step, size) in [(PAGE_SIZE, 11 + 12), (16, 11 + 256 * 12), (1, LARGEST)] {
            let (page, delta) = changed_at_every(step);
            let (mut from, mut result) = (&delta[..], BASE);
            assert_eq!(apply(&mut from, &mut result), Some(()));
            assert_eq!((result, delta.len(), from.len()), (page, size, 0));
        }
    }

    #[test]
    fn another_base_a_flipped_bit_and_a_cut_are_noticed() {
        let (_, delta) = changed_at_every(3000);
        let mut other = BASE;
        other[0] ^= 1;
        assert_eq!(apply(&mut &delta[..], &mut other), None);
        for bit in 0..8 * delta.len() {
            let mut flipped = delta.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for mut from in [&flipped[..], &delta[..bit / 8]] {
                assert_eq!(apply(&mut from, &mut { BASE }), None, "bit {bit}");
            }
        }
    }
}
