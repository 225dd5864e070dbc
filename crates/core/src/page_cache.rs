//! Caches the pages of one database for all connections of a process. A commit drops only the pages that it has changed.

use std::collections::BTreeMap;

use crate::pages::{Field, MOST_FETCHED, PAGE_SIZE, Page, PageSource, Position, new_page};
use crate::variation::{keeps, tunable};
use crate::wire::Update;

/// The cache's capacity: 64 MiB.
const MOST_PAGES: usize = (64 << 20) / PAGE_SIZE;

/// The node that has answered a request for database pages: the leader, or the follower on this host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Leader,
    OwnCopy,
}

/// Identifies one version of the database, to decide which cached pages are valid for it.
#[derive(Clone, Copy, Debug, Default)]
pub struct State {
    pub position: Position,
    /// A Raft log index. The database has not changed between this index and `position`.
    last_change: u64,
    /// Counts the resets of the cache. The cache is reset when the cluster's id or a node's `Position::lineage` changes, and when
    /// two nodes' checksums differ. Log indexes from different epochs are not comparable, because they may refer to different Raft
    /// logs or to a wrong copy.
    epoch: u64,
}

impl State {
    /// Returns true if both states are known to be versions of the same database, with no deletion or replacement in between.
    #[inline]
    pub fn has_history_of(&self, other: &Self) -> bool {
        self.epoch == other.epoch
    }

    /// Returns the database state that `update` describes, with the `epoch` of `self`. Call it on the result of `Cache::learn`,
    /// which may be a newer state than the one in `update`.
    pub fn back_at(self, update: &Update<'_>) -> Self {
        Self {
            position: update.position,
            last_change: update.last_change,
            epoch: self.epoch,
        }
    }

    /// Returns true if the database is known to have the same pages in both states.
    #[inline]
    pub fn has_content_of(&self, other: &Self) -> bool {
        self.epoch == other.epoch
            && self.last_change <= other.position.index
            && other.last_change <= self.position.index
    }
}

/// Decides how many pages to fetch: twice as many as before if the reader scans, up to `MOST_FETCHED`.
#[derive(Default)]
pub struct ReadAhead {
    /// The page number just past the last fetch, and the number of pages in that fetch.
    next: u32,
    last_count: u32,
}

impl ReadAhead {
    /// Returns the number of pages to fetch from page `number` on, in a database of `size` pages.
    pub fn next(&mut self, number: u32, size: u32) -> u32 {
        // A scan of a table meets the inner pages of its tree out of order, and skips them later.
        let is_scan = (self.next..self.next.saturating_add(4)).contains(&number);
        let count = if is_scan {
            (2 * self.last_count.max(1)).min(MOST_FETCHED)
        } else {
            1
        };
        let count = count.min(size.saturating_sub(number) + 1);
        (self.next, self.last_count) = (number.saturating_add(count), count);
        count
    }
}

struct Entry {
    /// The earliest Raft log index at which the page is known to have the cached content.
    since: u64,
    page: Box<Page>,
}

#[derive(Default)]
pub struct Cache {
    state: State,
    /// The last `Position::lineage` received from the leader and from the local replica, indexed by `Source`. Each node keeps a
    /// record of page changes, and the lineage is that record's random id. A new id resets the cache, because the node may now have
    /// a different Raft log.
    lineages: [u64; 2],
    /// Whether `state` has come from this host's follower, and the leader has not confirmed its checksum.
    is_unconfirmed: bool,
    /// The cached pages, by their numbers. When the database shrinks, the pages beyond its new end are dropped. They could
    /// otherwise become stale unnoticed, because nodes would not report them as changed if the database grew again.
    pages: BTreeMap<u32, Entry>,
    /// The page number of the last eviction. The next round-robin scan starts after it.
    hand: u32,
}

impl Cache {
    #[inline]
    pub fn state(&self) -> State {
        self.state
    }

    /// Applies `update` to the page cache. `update` lists the pages that have changed since the database state `asked`. Returns the
    /// newest database state that the cache knows. If another thread has updated the cache meanwhile, that state can be newer than
    /// the one in `update`.
    pub fn learn(&mut self, asked: &State, source: Source, update: &Update<'_>) -> State {
        let (now, known) = (update.position, self.state);
        let lineage = std::mem::replace(&mut self.lineages[source as usize], now.lineage);
        let is_same_state = known.has_content_of(&known.back_at(update));
        let is_contradicted = asked.position.contradicts(update.earlier_checksum)
            || (is_same_state && known.position.contradicts(now.checksum));
        if is_contradicted || lineage != now.lineage || known.position.cluster != now.cluster {
            let is_compared = is_same_state || (asked.epoch == known.epoch && update.changed.is_some());
            // The two nodes' pages may share the cache only after a comparison has found both copies equal.
            if is_contradicted || !is_compared {
                self.lineages = [0; 2];
                self.lineages[source as usize] = now.lineage;
            }
            self.clear();
            self.is_unconfirmed = source == Source::OwnCopy;
            self.state = State {
                position: now,
                last_change: update.last_change,
                epoch: known.epoch + 1,
            };
            return self.state;
        }
        if source == Source::Leader && is_same_state {
            self.is_unconfirmed = false;
        } else if source == Source::Leader && self.is_unconfirmed {
            self.drop_unconfirmed(asked, update);
        }
        if now.index <= known.position.index {
            return known;
        }
        (self.state.position, self.is_unconfirmed) = (now, source == Source::OwnCopy);
        if update.last_change <= known.position.index {
            return self.state;
        }
        self.state.last_change = update.last_change;
        let Some(changed) = update.changed.filter(|_| asked.epoch == known.epoch) else {
            self.clear();
            return self.state;
        };
        let mut size = u32::MAX;
        for (at, word) in changed.iter().enumerate() {
            let (number, page) = (u64::from_le_bytes(*word) as u32, update.pages.get(at));
            if number == 1 {
                size = page.map_or(0, |first| Field::Size.get(first));
            }
            // A page beyond the end would be stale when the database grows again.
            self.replace(number, page.filter(|_| number <= size || !keeps("cut_off_pages")));
        }
        self.state
    }

    /// Drops the pages that a writer could read in the state of the leader's `update`, but for which only the follower vouches.
    /// The leader has compared just the state `asked`. While its answer was on the way, another thread may have brought in an entry
    /// that the follower has applied wrongly, also to other pages than the leader lists.
    fn drop_unconfirmed(&mut self, asked: &State, update: &Update<'_>) {
        let is_compared = asked.epoch == self.state.epoch && update.earlier_checksum != 0;
        let Some(changed) = update.changed.filter(|_| is_compared) else {
            return self.clear();
        };
        if self.state.last_change <= asked.position.index {
            return;
        }
        let between = asked.position.index + 1..=update.position.index;
        self.pages.retain(|_, entry| !between.contains(&entry.since));
        // The follower may also have missed a change.
        for number in changed.iter().map(|word| u64::from_le_bytes(*word) as u32) {
            if (self.pages.get(&number)).is_some_and(|entry| entry.since <= update.position.index) {
                self.pages.remove(&number);
            }
        }
    }

    /// Updates the cache after this process has committed `pages` on top of the database state `base`. `size` is the database's
    /// new page count. Returns the database state right after the commit.
    pub fn learn_own(
        &mut self,
        base: &State,
        update: &Update<'_>,
        pages: &[(u32, &impl PageSource)],
        size: u32,
    ) -> State {
        let is_next = self.state.has_content_of(base)
            && self.state.position.cluster == update.position.cluster
            && self.lineages[Source::Leader as usize] == update.position.lineage;
        if !is_next {
            return self.learn(base, Source::Leader, update).back_at(update);
        }
        (self.state.position, self.state.last_change) = (update.position, update.last_change);
        self.is_unconfirmed = false;
        for (at, (number, page)) in pages.iter().enumerate() {
            self.replace(*number, page.in_memory().filter(|_| at < tunable(MOST_PAGES / 4)));
        }
        if self.pages.last_key_value().is_some_and(|(last, _)| *last > size) {
            self.pages.split_off(&(size + 1));
        }
        self.state
    }

    /// Returns the content that page `number` has in the database version `state`, or None if that content is not cached.
    #[inline]
    pub fn get(&self, number: u32, state: &State) -> Option<&Page> {
        let entry = self.pages.get(&number)?;
        let is_valid = state.epoch == self.state.epoch
            && (entry.since..=self.state.position.index).contains(&state.position.index);
        (is_valid || state.has_content_of(&self.state)).then_some(&entry.page)
    }

    /// Caches `pages`, numbered from `first`, which were read from the database version `state`. Returns false, and caches
    /// nothing, if the database has changed since that version.
    pub fn put(&mut self, first: u32, pages: &[Page], state: &State) -> bool {
        let is_current = state.has_content_of(&self.state);
        for (number, page) in (first..=u32::MAX).zip(pages).filter(|_| is_current) {
            if self.get(number, state).is_none() {
                self.replace(number, Some(page));
            }
        }
        is_current
    }

    /// Returns the number of cached pages.
    pub fn count(&self) -> usize {
        self.pages.len()
    }

    fn clear(&mut self) {
        self.pages.clear();
    }

    /// Replaces the cached page `number` with `content`. If `content` is None or memory is short, the old page is removed and
    /// nothing is cached in its place.
    fn replace(&mut self, number: u32, content: Option<&Page>) {
        let old = self.pages.remove(&number).map(|entry| entry.page);
        let Some(content) = content else { return };
        let is_full = self.count() >= tunable(MOST_PAGES);
        if let Some(mut page) = old.or_else(|| is_full.then(|| self.evict())?).or_else(new_page) {
            *page = *content;
            let since = self.state.last_change;
            self.pages.insert(number, Entry { since, page });
        }
    }

    /// Evicts one page and returns its buffer. Eviction is round-robin rather than LRU, because SQLite's own cache already keeps
    /// the most used pages.
    pub fn evict(&mut self) -> Option<Box<Page>> {
        let next = self.pages.range(self.hand.saturating_add(1)..).next();
        self.hand = *next.or_else(|| self.pages.first_key_value())?.0;
        self.pages.remove(&self.hand).map(|entry| entry.page)
    }
}

#[cfg(test)]
mod tests {
    use dqlitepy_random::{Random, chosen_seed};

    use super::*;

    fn update(lineage: u64, index: u64, last_change: u64, changed: Option<&[[u8; 8]]>) -> Update<'_> {
        let position = Position {
            lineage,
            index,
            term: 1,
            cluster: 1,
            checksum: 0,
        };
        Update {
            position,
            last_change,
            changed,
            pages: &[],
            pending: (&[], &[]),
            earlier_checksum: 0,
        }
    }

    /// The answer of a node whose checksum at each log index is that index plus `error`. Each entry changes page 2.
    fn answer(source: Source, error: u64, asked: &State, index: u64, finds_state: bool) -> Update<'static> {
        const CHANGED: &[[u8; 8]] = &[2_u64.to_le_bytes()];
        let since = Some(asked.position.index).filter(|since| finds_state && (1..=index).contains(since));
        let changed = since.map(|since| &CHANGED[..usize::from(since < index)]);
        let mut update = update(source as u64 + 1, index, index, changed);
        update.position.checksum = index + error;
        update.earlier_checksum = since.map_or(0, |since| since + error);
        update
    }

    /// Threads ask both nodes, and get their answers in any order. Page 1 holds the error of the copy from which it was read.
    /// Returns how often the cache had that page.
    fn run_threads(own_error: u8, random: &mut Random) -> usize {
        let (mut cache, mut index, mut hits) = (Cache::default(), 1, 0);
        let mut threads = [State::default(); 4];
        for _ in 0..200 {
            index += random.below(3) / 2;
            let asked = &mut threads[random.index(4)];
            let (source, error) = [(Source::Leader, 0), (Source::OwnCopy, own_error)][random.index(2)];
            let update = answer(source, u64::from(error) << 32, asked, index, random.below(8) != 0);
            let state = cache.learn(asked, source, &update);
            let copy = (state.position.checksum >> 32) as u8;
            assert_eq!(copy, error, "the state names the other copy");
            match cache.get(1, &state) {
                Some(page) => {
                    assert_eq!(page[0], error, "a page of the other copy");
                    hits += 1;
                }
                None => assert!(cache.put(1, &[[copy; PAGE_SIZE]], &state)),
            }
            *asked = state;
        }
        hits
    }

    #[test]
    fn the_pages_of_a_wrong_copy_never_serve_the_leaders_state() {
        let mut random = Random::new(chosen_seed(1));
        for _ in 0..100 {
            run_threads(1, &mut random);
        }
    }

    #[test]
    fn equal_copies_share_the_cache() {
        let mut random = Random::new(chosen_seed(2));
        assert!((0..20).map(|_| run_threads(0, &mut random)).sum::<usize>() > 20 * 150);
    }

    fn filled(lineage: u64) -> (Cache, State) {
        let mut cache = Cache::default();
        let state = cache.learn(&State::default(), Source::Leader, &update(lineage, 10, 9, None));
        assert!(cache.put(1, &[[1; PAGE_SIZE]; 3], &state));
        (cache, state)
    }

    #[test]
    fn a_change_drops_only_its_pages_and_is_hidden_from_older_states() {
        let (mut cache, old) = filled(7);
        let new = cache.learn(&old, Source::Leader, &update(7, 12, 11, Some(&[2_u64.to_le_bytes()])));
        assert!(cache.get(1, &old).is_some() && cache.get(1, &new).is_some() && cache.get(2, &new).is_none());
        assert!(!cache.put(2, &[[1; PAGE_SIZE]], &old));
        assert!(cache.put(2, &[[2; PAGE_SIZE]], &new));
        assert!(cache.get(2, &old).is_none());
        let late = cache.learn(&old, Source::Leader, &update(7, 10, 9, Some(&[])));
        assert_eq!(cache.get(2, &late), Some(&[2; PAGE_SIZE]));
    }

    #[test]
    fn another_record_or_unknown_changes_drop_everything() {
        for answer in [update(8, 10, 9, Some(&[])), update(7, 12, 11, None)] {
            let (mut cache, old) = filled(7);
            let new = cache.learn(&old, Source::Leader, &answer);
            assert!(cache.get(1, &new).is_none() && !new.has_content_of(&old));
        }
    }

    #[test]
    fn pages_beyond_the_size_are_not_kept_even_if_a_node_sends_them() {
        let (mut cache, old) = filled(7);
        let (changed, mut pages) = ([1, 2, 3].map(u64::to_le_bytes), [[2; PAGE_SIZE]; 3]);
        Field::Size.set(&mut pages[0], 2);
        let shrunk = Update {
            pages: &pages,
            ..update(7, 11, 11, Some(&changed))
        };
        let new = cache.learn(&old, Source::Leader, &shrunk);
        assert!(cache.get(2, &new).is_some() && cache.get(3, &new).is_none());
    }

    #[test]
    fn the_cache_is_limited() {
        let (mut cache, state) = filled(7);
        for number in 4..MOST_PAGES as u32 + 100 {
            cache.put(number, &[[1; PAGE_SIZE]], &state);
        }
        assert_eq!(cache.count(), MOST_PAGES);
    }
}
