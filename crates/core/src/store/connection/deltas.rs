//! Computes the pages of a commit that has arrived as deltas (docs/internals/protocol.md, 5.15).

use super::Connection;
use crate::pages::{PAGE_SIZE, delta};
use crate::store::answers::Answer;
use crate::store::blocks::Access;
use crate::store::fault::{Fault, Wait};

const MISMATCH: Fault = Fault::Malformed("a delta");

impl Connection {
    /// Returns the job that writes `head` and then the blob of whole pages. `head` ends with the numbers of the `count` pages. The
    /// bases are the pages that the holder of the write lock sees. Returns None if the request is too large.
    pub fn expand_deltas(&self, head: &[u8], count: usize, deltas: &[u8]) -> Option<Answer> {
        if count > delta::MOST_PAGES || head.len() > PAGE_SIZE || deltas.len() > count * delta::LARGEST {
            return None;
        }
        let (view, numbers_at) = (self.view.clone()?, head.len().checked_sub(8 * count)?);
        let (head, mut kept) = (head.to_vec(), Vec::new());
        kept.try_reserve_exact(deltas.len()).ok()?;
        kept.extend_from_slice(deltas);
        Some(Answer::new(
            head.len() + 8 + count * PAGE_SIZE,
            move |blocks, out, wait| {
                out.bytes(&head);
                out.words([(count * PAGE_SIZE) as u64]);
                let mut from = &kept[..];
                for word in head[numbers_at..].as_chunks().0 {
                    let (number, page) = (u64::from_le_bytes(*word), out.next());
                    if delta::has_base(from) {
                        if !(1..=u64::from(view.id_and_size().1)).contains(&number) {
                            return Err(MISMATCH);
                        }
                        // The client has the whole page, so a damaged base need not wait for its repair.
                        view.read(blocks, number as u32, page, Access::cached(wait.min(Wait::Disk)))?;
                    }
                    delta::apply(&mut from, page).ok_or(MISMATCH)?;
                }
                from.is_empty().then_some(()).ok_or(MISMATCH)
            },
        ))
    }
}
