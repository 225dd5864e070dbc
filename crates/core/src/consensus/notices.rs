//! Decides whether a leader tells followers of a commit at once, or lets the next entry carry the commit index.
//!
//! A notice only ends a reader's wait, so no rule of safety depends on it.

/// An entry is prompt if it follows a commit within this time.
const PROMPT_MS: u64 = 1;
/// A writer that waits for a reader on a follower sends no entry until the notice arrives. It loses time once in so many commits.
const LEAST_PROMPT: u32 = 8;

#[derive(Default)]
pub struct Notices {
    committed_at: u64,
    /// The number of prompt entries in a row.
    prompt: u32,
}

impl Notices {
    /// Returns for how many ms the notice of a new commit may wait for an entry.
    pub fn note_commit(&mut self, now: u64) -> u64 {
        self.committed_at = now;
        // Timers count whole milliseconds, and the present one may be nearly over.
        if self.prompt >= LEAST_PROMPT { PROMPT_MS + 1 } else { 0 }
    }

    /// Call it for the first entry after a commit.
    pub fn note_entry(&mut self, now: u64) {
        self.prompt = match now <= self.committed_at + PROMPT_MS {
            true => self.prompt.saturating_add(1),
            false => 0,
        };
    }

    /// A notice has waited in vain.
    pub fn note_timeout(&mut self) {
        self.prompt = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_wait_only_while_entries_follow_promptly() {
        let waiting = |notices: &mut Notices, pause: u64| {
            let waits = |commit: &u64| {
                let wait = notices.note_commit(10 * commit);
                notices.note_entry(10 * commit + pause);
                wait > 0
            };
            (0..100).filter(waits).count()
        };
        let mut notices = Notices::default();
        assert_eq!(
            [2, 1, 0, 2, 0].map(|pause| waiting(&mut notices, pause)),
            [0, 92, 100, 1, 92]
        );
        notices.note_timeout();
        assert_eq!(waiting(&mut notices, 0), 92);
    }
}
