//! Encodes and decodes a node's setup, which follows its note. [protocol 5.7]

use super::cursor::{Cursor, Malformed, put_text, put_u64};

/// With texts of these many bytes, a setup fits into GLUE_PROFILE_SIZE after the longest note.
const LONGEST_LIST: usize = 3000;
const LONGEST_PROBLEM: usize = 1000;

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
    }

    pub(super) fn decode(from: &mut Cursor<'_>) -> Result<Self, Malformed> {
        let (voters, start, end) = (from.u64("voters")?, from.u64("valid from")?, from.u64("valid until")?);
        let age = from.u64("age of the check")?;
        let mut text = |what| from.text(what).map(|it| String::from_utf8_lossy(it).into_owned());
        Ok(Self {
            voters,
            cluster: text("cluster list")?.split_terminator(',').map(str::to_owned).collect(),
            validity: (end != 0).then_some((start, end)),
            checked_ms_ago: (age != u64::MAX).then_some(age),
            problem: Some(text("problem")?).filter(|it| !it.is_empty()),
        })
    }
}
