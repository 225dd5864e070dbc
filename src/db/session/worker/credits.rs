//! Limits the requests that attempts add. A missing page costs a request, as much as the whole statement costs on the node.
//!
//! A request costs one credit. An answer in this process earns one, and an answer of the node an eighth. So, apart from the first
//! credits, a worker sends at most an eighth more requests than it would without attempts.

use std::collections::BTreeMap;

/// Balances count eighths.
const CREDIT: i32 = 8;
/// The highest balance of a text, and the lowest with which it gets an attempt.
const MOST: i32 = 32 * CREDIT;
const LEAST: i32 = 4 * CREDIT;
/// The highest and the first balance of the shared account.
const MOST_SHARED: i32 = 128 * CREDIT;
/// The price of an attempt that has failed although it had its pages. The next one is likely to waste its time too.
const FAILURE: i32 = 16 * CREDIT;
const MOST_ACCOUNTS: usize = 4096;
/// Parsing a page of a schema takes about 50 us. So many reads pay for one, which adds about 3 us to each.
const READS_FOR_PARSING: i64 = 16;
/// The debt at which no further schema is parsed.
const MOST_PARSING: i64 = 2048 * READS_FOR_PARSING;

/// The hashes of a database's name, and of a text without its literals.
pub(super) type Account = (u32, u32);

#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Answered,
    LacksPages,
    Failed,
}

/// What an attempt has done besides running its statement.
#[derive(Clone, Copy, Default)]
pub(super) struct Extras {
    pub(super) requests: u32,
    /// Whether one of them was VERSION.
    pub(super) has_asked_version: bool,
    /// The number of pages from which SQLite has parsed the schema.
    pub(super) parsed: u32,
    pub(super) has_compiled: bool,
}

impl Extras {
    /// Returns the credits that this work costs. Parsing a page of the schema takes about as long as a request, and a worker that
    /// alternates between many databases does that for every read.
    ///
    /// In the node's process an answer saves no wake-up, but only about half of a request. Compiling a text that the node has
    /// compiled too then counts as well. VERSION keeps its price, or a commit before each read would end the attempts, and the
    /// reads would wait for unrelated entries.
    pub(super) fn cost(self, is_in_node: bool) -> u32 {
        let work = self.requests + self.parsed.min(16);
        match is_in_node {
            true => 2 * (work + 2 * u32::from(self.has_compiled)) - u32::from(self.has_asked_version),
            false => work,
        }
    }
}

/// Limits the time that a process spends on schemas that are too large, or too many to keep. Credits cannot do that, because one
/// schema may cost more than a text's highest balance.
#[derive(Default)]
pub(super) struct Parsing {
    /// In reads.
    debt: i64,
}

impl Parsing {
    pub(super) fn pay(&mut self, reads: u32) {
        self.debt = (self.debt - i64::from(reads)).max(0);
    }

    /// Returns true if a new reader may be opened.
    pub(super) fn allows(&self) -> bool {
        self.debt < MOST_PARSING
    }

    pub(super) fn settle(&mut self, parsed_pages: u32) {
        self.debt += i64::from(parsed_pages) * READS_FOR_PARSING;
    }
}

/// Texts share one account until their first loss. A text then takes its balance from there, so new texts create no credit.
pub(super) struct Credits {
    shared: i32,
    own: BTreeMap<Account, i32>,
}

impl Default for Credits {
    fn default() -> Self {
        Self {
            shared: MOST_SHARED,
            own: BTreeMap::new(),
        }
    }
}

impl Credits {
    /// Returns how many requests an attempt may send, or None if the text gets no attempt.
    pub(super) fn requests(&self, account: Account) -> Option<u32> {
        let balance = self.own.get(&account).copied().unwrap_or(self.shared.min(MOST));
        (balance >= LEAST).then_some((balance / CREDIT).unsigned_abs())
    }

    /// Like `requests`. If the text gets no attempt, it earns the small credit for a read that the node answers.
    pub(super) fn allow(&mut self, account: Account) -> Option<u32> {
        let requests = self.requests(account);
        if requests.is_none() {
            self.add(account, 1);
        }
        requests
    }

    pub(super) fn settle(&mut self, account: Account, cost: u32, outcome: Outcome) {
        let earned = match outcome {
            Outcome::Answered => CREDIT,
            Outcome::LacksPages => 1,
            Outcome::Failed => 1 - FAILURE,
        };
        self.add(account, earned - cost.cast_signed() * CREDIT);
    }

    fn add(&mut self, account: Account, amount: i32) {
        let to_shared = match self.own.get_mut(&account) {
            Some(balance) => {
                let surplus = (*balance + amount - MOST).max(0);
                *balance += amount - surplus;
                surplus
            }
            None if amount >= 0 => amount,
            None => {
                if self.own.len() >= MOST_ACCOUNTS {
                    self.own.clear();
                }
                let taken = self.shared.min(MOST);
                self.own.insert(account, taken + amount);
                -taken
            }
        };
        self.shared = MOST_SHARED.min(self.shared + to_shared);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of requests for a statement that misses so many pages.
    fn read(credits: &mut Credits, account: Account, misses: u32) -> u32 {
        let Some(allowed) = credits.allow(account) else {
            return 1;
        };
        let (requests, outcome) = match misses <= allowed {
            true => (misses, Outcome::Answered),
            false => (allowed, Outcome::LacksPages),
        };
        credits.settle(account, requests, outcome);
        requests + u32::from(misses > allowed)
    }

    #[test]
    fn attempts_add_at_most_an_eighth_to_the_requests() {
        const READS: u32 = 80_000;
        for texts in [1, 100, READS] {
            for misses in [0, 1, 2, 5, 100] {
                let mut credits = Credits::default();
                let requests: u32 = (0..READS).map(|at| read(&mut credits, (0, at % texts), misses)).sum();
                assert!(
                    requests <= READS * 9 / 8 + 128,
                    "{texts} texts, {misses} misses: {requests}"
                );
            }
        }
    }

    #[test]
    fn a_text_that_misses_pages_neither_stops_the_others_nor_stays_on_the_node() {
        let (mut credits, cold, hot) = (Credits::default(), (0, 1), (0, 2));
        for _ in 0..1000 {
            read(&mut credits, cold, 100);
            assert_eq!(read(&mut credits, hot, 0), 0);
        }
        assert!((0..1000).map(|_| read(&mut credits, cold, 0)).sum::<u32>() <= 32);
    }
}
