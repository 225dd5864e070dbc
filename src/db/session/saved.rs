//! Writes and parses the text with which one session continues another.
//!
//! The text is empty for a new session. Otherwise it is `1 FLAGS ROWID BUSY_MS`, followed by `;` and a PRAGMA for each setting. 1 is
//! the format, and a `BUSY_MS` of -1 means that no PRAGMA has set a timeout. Other releases read the text, so the flags keep their
//! values. The text may be forged, so it can only express what SQL and a lost connection can cause.
//!
//! If the open transaction has read pending commits, `;/*base TERM INDEX*/` follows the numbers. 0.10 skips that as a comment.

use std::time::Duration;

use crate::db::sql::{Kind as Sql, Lifetime, statements};
use crate::error::{Error, Result};

/// The limit of the text in bytes.
const LONGEST: usize = 2048;
/// The bytes of that limit that are reserved for the four numbers and the base.
const LONGEST_HEAD: usize = 100;
const BASE: &str = "/*base ";

/// The last log entry that a transaction has seen before it was durable.
#[derive(Clone, Copy)]
pub(super) struct Base {
    pub(super) term: u64,
    pub(super) index: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Flag {
    InTransaction = 1,
    /// The outcome of the transaction's COMMIT is unknown.
    MayBeCommitted = 2,
    LostObjects = 4,
    LostRowid = 8,
    LostChanges = 16,
    LostTotal = 32,
    KeysRequestedOff = 64,
    KeysSwitchedOn = 128,
    KeysDefaultRead = 256,
}

const ALL_FLAGS: u16 = 2 * Flag::KeysDefaultRead as u16 - 1;

#[derive(Default)]
pub(super) struct Saved {
    flags: u16,
    pub(super) base: Option<Base>,
    pub(super) rowid: i64,
    pub(super) busy: Option<Duration>,
    /// The name and the SQL of each setting.
    pub(super) pragmas: Vec<(String, String)>,
}

impl Saved {
    pub(super) fn add_if(&mut self, flag: Flag, is_set: bool) {
        self.flags |= if is_set { flag as u16 } else { 0 };
    }

    pub(super) fn has(&self, flag: Flag) -> bool {
        self.flags & flag as u16 != 0
    }

    /// Settings that do not fit into the text count as lost.
    pub(super) fn set_pragmas(&mut self, pragmas: &[(String, String)]) {
        let size: usize = pragmas.iter().map(|(_, sql)| sql.len() + 1).sum();
        match size <= LONGEST - LONGEST_HEAD {
            true => self.pragmas = pragmas.to_vec(),
            false => self.add_if(Flag::LostObjects, true),
        }
    }

    pub(super) fn text(&self) -> String {
        if self.flags == 0 && self.rowid == 0 && self.busy.is_none() && self.pragmas.is_empty() {
            return String::new();
        }
        let busy = self.busy.map_or(-1, |time| time.as_millis().cast_signed());
        let mut text = format!("1 {} {} {busy}", self.flags, self.rowid);
        text.extend(self.base.map(|Base { term, index }| format!(";{BASE}{term} {index}*/")));
        text.extend(self.pragmas.iter().flat_map(|(_, sql)| [";", sql.as_str()]));
        text
    }

    pub(super) fn parse(text: &str) -> Result<Self> {
        let saved = match text.len() {
            0 => Some(Self::default()),
            1..=LONGEST => Self::parse_fields(text),
            _ => None,
        };
        saved.ok_or_else(|| {
            Error::invalid(
                "the saved state of a session is damaged, or comes from a later release; nothing was changed",
            )
        })
    }

    fn parse_fields(text: &str) -> Option<Self> {
        let (head, sql) = text.split_once(';').unwrap_or((text, ""));
        let ["1", flags, rowid, busy] = head.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let pragmas = statements(sql).map(|it| match it.lifetime(false) {
            Lifetime::Session(name) if it.kind == Sql::Pragma && it.taints_session() => {
                Some((name, it.text.to_owned()))
            }
            _ => None,
        });
        let base = match sql.strip_prefix(BASE) {
            Some(rest) => Some(parse_base(rest)?),
            None => None,
        };
        Some(Self {
            base,
            flags: flags.parse().ok().filter(|flags| *flags <= ALL_FLAGS)?,
            rowid: rowid.parse().ok()?,
            busy: u64::try_from(busy.parse::<i32>().ok()?).ok().map(Duration::from_millis),
            pragmas: pragmas.collect::<Option<_>>()?,
        })
    }
}

fn parse_base(text: &str) -> Option<Base> {
    let (term, index) = text.split_once("*/")?.0.split_once(' ')?;
    Some(Base {
        term: term.parse().ok()?,
        index: index.parse().ok()?,
    })
}
