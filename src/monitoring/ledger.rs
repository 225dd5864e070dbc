//! Sums up a node's statements by their masked text, in bounded memory. Only a masked text that is new needs an allocation.

use std::collections::BTreeMap;
use std::sync::Arc;

use dqlitepy_common::sql::Tokens;
use twox_hash::XxHash3_64;

use super::literals::{LookUp, mask};
use crate::wire::{StatementLine, Subject, Totals};

/// The number of bytes of a statement that tell it from others.
pub(crate) const LONGEST_SUMMED: usize = 2000;
/// The number of lines. When a further one is needed, the cheapest quarter is dropped.
pub(super) const LINES: usize = 1000;
const RECENT: usize = 512;
const TRANSACTION_VERBS: [&str; 6] = ["BEGIN", "SAVEPOINT", "RELEASE", "COMMIT", "END", "ROLLBACK"];

/// The hash of a line's text. 0 means none.
pub(crate) type Key = u64;

/// A statement without its literals, as its line shows it.
#[derive(Clone)]
pub(crate) struct Masked(Key, Arc<str>);

impl Masked {
    pub(crate) fn new(sql: &[u8], look_up: LookUp<'_>) -> Self {
        let mut text = String::new();
        mask_start(sql, look_up, &mut text);
        Self(key_of(Subject::Statement, &text), text.into())
    }

    pub(crate) fn key(&self) -> Key {
        self.0
    }

    pub(crate) fn text(&self) -> &str {
        &self.1
    }
}

fn mask_start(sql: &[u8], look_up: LookUp<'_>, out: &mut String) {
    let start = &sql[..sql.len().min(LONGEST_SUMMED)];
    mask(start, start.len() < sql.len(), Some(look_up), out);
}

fn key_of(subject: Subject, text: &str) -> Key {
    XxHash3_64::oneshot(text.as_bytes()).wrapping_add(subject as u64).max(1)
}

struct Line {
    shown: StatementLine,
    /// The line's cost, which shrinks at each eviction so that old lines give way.
    weight: u64,
    controls_transaction: bool,
}

pub(super) struct Ledger {
    lines: BTreeMap<Key, Line>,
    /// The hashes of recent exact texts with their keys, which spare a repeated statement the masking.
    recent: Vec<(u64, Key)>,
    masked: String,
    dropped: Totals,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self {
            lines: BTreeMap::new(),
            recent: vec![(0, 0); RECENT],
            masked: String::new(),
            dropped: Totals::default(),
        }
    }

    /// Returns the key of a statement's line, which it adds if necessary. `sql` may end after `LONGEST_SUMMED` + 1 bytes.
    #[inline]
    pub(super) fn line_of_statement(&mut self, sql: &[u8], look_up: LookUp<'_>) -> Key {
        let exact = XxHash3_64::oneshot(sql);
        let place = exact as usize % RECENT;
        if !matches!(self.recent[place], (hash, 1..) if hash == exact) {
            self.recent[place] = (exact, self.line_of_unmasked(sql, look_up));
        }
        self.recent[place].1
    }

    fn line_of_unmasked(&mut self, sql: &[u8], look_up: LookUp<'_>) -> Key {
        let mut masked = std::mem::take(&mut self.masked);
        mask_start(sql, look_up, &mut masked);
        let key = self.line_of(Subject::Statement, &masked);
        self.masked = masked;
        key
    }

    /// Returns the key of the line with this text, which it adds if necessary.
    pub(super) fn line_of(&mut self, subject: Subject, text: &str) -> Key {
        let key = key_of(subject, text);
        if !self.has(key) {
            if self.lines.len() >= LINES {
                self.evict();
            }
            let verb = Tokens::new(text).next();
            let line = Line {
                controls_transaction: verb.is_some_and(|verb| TRANSACTION_VERBS.iter().any(|it| verb.is(it))),
                shown: StatementLine {
                    subject,
                    text: text.to_owned(),
                    totals: Totals::default(),
                },
                weight: 0,
            };
            self.lines.insert(key, line);
        }
        key
    }

    fn evict(&mut self) {
        let mut order: Vec<_> = self.lines.iter().map(|(key, line)| (line.weight, *key)).collect();
        order.sort_unstable();
        for line in order
            .iter()
            .take(LINES / 4)
            .filter_map(|(_, key)| self.lines.remove(key))
        {
            self.dropped.add(&line.shown.totals);
        }
        self.lines.values_mut().for_each(|line| line.weight -= line.weight / 16);
        self.recent.fill((0, 0));
    }

    pub(super) fn has(&self, key: Key) -> bool {
        self.lines.contains_key(&key)
    }

    /// Returns true if the line is unknown, or only controls a transaction, as BEGIN does. Such a line does not show what
    /// the transaction does.
    pub(super) fn is_vague(&self, key: Key) -> bool {
        self.lines.get(&key).is_none_or(|line| line.controls_transaction)
    }

    /// Returns the masked text of a statement's line.
    pub(super) fn statement(&self, key: Key) -> Option<String> {
        let line = &self.lines.get(&key)?.shown;
        (line.subject == Subject::Statement).then(|| line.text.clone())
    }

    #[inline]
    pub(super) fn add(&mut self, key: Key, more: &Totals) {
        match self.lines.get_mut(&key) {
            Some(line) => {
                line.shown.totals.add(more);
                line.weight = line.weight.saturating_add(more.cost());
            }
            None => self.dropped.add(more),
        }
    }

    pub(super) fn lines(&self) -> Vec<StatementLine> {
        let dropped = (self.dropped != Totals::default()).then(|| StatementLine {
            subject: Subject::Dropped,
            text: String::new(),
            totals: self.dropped,
        });
        self.lines
            .values()
            .map(|line| line.shown.clone())
            .chain(dropped)
            .collect()
    }
}
