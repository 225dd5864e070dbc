//! Encodes and decodes a node's setup, which follows its note. [protocol 5.7]

use super::cursor::{Cursor, Malformed, put_text, put_u64};

/// The size limits of two texts, in bytes. With these limits a setup fits into GLUE_PROFILE_SIZE after the longest note, and has
/// 700 bytes for its settings.
const LONGEST_LIST: usize = 2500;
const LONGEST_PROBLEM: usize = 1000;

const VOLATILE: u64 = 1;
const LISTED_ELSEWHERE: u64 = 2;

/// Says which cluster the operator intends, and whether the node could start again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    pub voters: u64,
    /// The configured list. A very long one loses its end on the wire.
    pub cluster: Vec<String>,
    /// The start and the end of the first certificate to expire in the node's chain, in seconds since 1970.
    pub validity: Option<(u64, u64)>,
    /// How long ago the last complete check of the node's files began.
    pub checked_ms_ago: Option<u64>,
    /// Why a start would fail, according to that check.
    pub problem: Option<String>,
    /// Whether a reboot empties the data directory.
    pub is_volatile: bool,
    /// Whether the node is alone, and another running cluster has a member at its address.
    pub is_listed_elsewhere: bool,
    pub settings: Vec<SharedSetting>,
}

/// A setting that should be the same on each member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedSetting {
    pub key: String,
    pub value: String,
    /// Whether a difference can cost data or the service.
    pub must_agree: bool,
}

impl Setup {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (start, end) = self.validity.unwrap_or_default();
        for word in [self.voters, start, end, self.checked_ms_ago.unwrap_or(u64::MAX)] {
            put_u64(word, out);
        }
        let mut list = self.cluster.join(",");
        while list.len() > LONGEST_LIST {
            list.truncate(list.rfind(',').unwrap_or(0));
        }
        put_text(list.as_bytes(), out);
        let problem = self.problem.as_deref().unwrap_or_default().as_bytes();
        put_text(&problem[..problem.len().min(LONGEST_PROBLEM)], out);
        let flags = u64::from(self.is_volatile) * VOLATILE + u64::from(self.is_listed_elsewhere) * LISTED_ELSEWHERE;
        put_u64(flags, out);
        put_u64(self.settings.len() as u64, out);
        for setting in &self.settings {
            put_text(setting.key.as_bytes(), out);
            put_text(setting.value.as_bytes(), out);
            put_u64(setting.must_agree.into(), out);
        }
    }

    pub(super) fn decode(from: &mut Cursor<'_>) -> Result<Self, Malformed> {
        let (voters, start, end) = (from.u64("voters")?, from.u64("valid from")?, from.u64("valid until")?);
        let age = from.u64("age of the check")?;
        let text = |from: &mut Cursor<'_>, what| from.text(what).map(|it| String::from_utf8_lossy(it).into_owned());
        let mut setup = Self {
            voters,
            cluster: text(from, "cluster list")?
                .split_terminator(',')
                .map(str::to_owned)
                .collect(),
            validity: (end != 0).then_some((start, end)),
            checked_ms_ago: (age != u64::MAX).then_some(age),
            problem: Some(text(from, "problem")?).filter(|it| !it.is_empty()),
            ..Self::default()
        };
        let flags = from.u64("setup flags")?;
        (setup.is_volatile, setup.is_listed_elsewhere) = (flags & VOLATILE != 0, flags & LISTED_ELSEWHERE != 0);
        for _ in 0..from.u64("number of settings")? {
            setup.settings.push(SharedSetting {
                key: text(from, "key")?,
                value: text(from, "value")?,
                must_agree: from.u64("rule")? & 1 != 0,
            });
        }
        Ok(setup)
    }
}
