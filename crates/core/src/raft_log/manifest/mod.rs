//! Defines the file `manifest`, which records the content of Raft's files so that a starting node detects missing or swapped
//! files.
//!
//! Each line states one fact about those files. A line is written after its fact has become true on disk. The line is removed
//! before the fact becomes false. So any mixture of old and new lines is true, and the file needs neither atomic nor synchronous
//! writes.
//!
//! Each line has a checksum, which is seeded with a random number (the *token*). The file `.probe` stores that number. go-dqlite
//! and version 0.2 of this library change the directory without updating the manifest, but they delete `.probe` at startup. So once
//! another version has used the directory, only the recorded end of the log counts.
//!
//! A log that has lost its last entries looks whole, so losing the record of its end is damage too. The first and the last line
//! both state the end, and two other files (`WITNESSES`) show that there was a manifest. docs/internals/data-directory.md describes
//! the format.

pub(super) mod recorder;

use std::io::{self, ErrorKind};

use super::crc::{checksum, seed_of};
use super::disk::{Files, if_found};
use super::entries::{self, FORMAT, word};
use super::names;
pub use super::names::VOTE_FILES;
use super::tail::is_blank;
use crate::variation::keeps;

pub const MANIFEST: &str = "manifest";
const TOKEN: &str = ".probe";
/// The node writes this file only while it has a token.
const COPY: &str = "info.yaml.copy";
/// The files that are written only when the manifest is durable. If one of them exists, a missing manifest has been lost.
pub const WITNESSES: [&str; 2] = [COPY, TOKEN];
/// What has to be removed, in this order, for a start to accept the log as it is.
pub const EVIDENCE: [&str; 3] = [COPY, TOKEN, MANIFEST];
/// Precedes the token in `.probe` if the release never leaves `WITNESSES` without a manifest. Releases before 0.9 parse this
/// character as the number's sign.
const PROMISE: &str = "+";

/// The size of a manifest line in bytes. It divides the sector size, so a power loss cannot leave a line half written.
const LINE: usize = 128;

/// Reads a random number from the file `.probe`. That number seeds the checksums in the file `manifest`. Returns None if `.probe`
/// is missing or invalid. This happens after go-dqlite or version 0.2 of this library has used the directory.
pub fn token(files: &dyn Files) -> Option<u32> {
    hexadecimal(&files.read(TOKEN).ok()?)
}

/// Returns the token with which the manifest was written. Another engine may have used the directory since.
pub fn former_token(files: &dyn Files) -> Option<u32> {
    token_of_lines(&files.read(MANIFEST).ok()?)
}

fn hexadecimal(line: &[u8]) -> Option<u32> {
    u32::from_str_radix(str::from_utf8(line).ok()?.strip_suffix('\n')?, 16).ok()
}

/// Returns the token with which a manifest was written. A damaged line yields a token too, so two lines have to agree.
fn token_of_lines(bytes: &[u8]) -> Option<u32> {
    let token = |line: &[u8]| {
        let (text, sum) = line.split_at(LINE - 9);
        Some(seed_of(text, hexadecimal(sum)?))
    };
    let tokens: Vec<u32> = bytes.chunks_exact(LINE).filter_map(token).collect();
    // Before 0.9, a node without a log and a vote wrote only one line.
    let is_confirmed = |token: &u32| bytes.len() == LINE || tokens.iter().filter(|it| *it == token).count() > 1;
    tokens.iter().copied().find(is_confirmed)
}

/// Raft's stored term and vote: the content of the file `metadata1` or `metadata2`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote {
    pub version: u64,
    pub term: u64,
    pub voted_for: u64,
}

impl Vote {
    pub const SIZE: usize = 32;

    /// Parses a Raft metadata file. Returns None if dqlite's C code would reject the file.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let vote = Self {
            version: word(bytes, 8)?,
            term: word(bytes, 16)?,
            voted_for: word(bytes, 24)?,
        };
        (bytes.len() == Self::SIZE && word(bytes, 0)? == FORMAT && vote.version > 0).then_some(vote)
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [FORMAT, self.version, self.term, self.voted_for]
            .map(u64::to_le_bytes)
            .concat()
    }

    /// Returns the name of the Raft metadata file that stores this vote: `metadata1` if `version` is odd, or else `metadata2`.
    pub fn file(self) -> &'static str {
        VOTE_FILES[usize::from(self.version.is_multiple_of(2))]
    }
}

/// A fingerprint of a prefix of a log segment: the index range and the hash of its entries. The prefix ends at a batch boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    first: u64,
    last: u64,
    /// A hash over the checksums of the write batches that hold the log entries `first..=last`.
    digest: u64,
    /// The N in the segment's original file name `open-N`, or 0 if unknown.
    open: u64,
}

impl Run {
    fn empty(first: u64) -> Self {
        Self {
            first,
            last: first.saturating_sub(1),
            digest: 0,
            open: 0,
        }
    }

    /// Returns the fingerprint of a whole, verified segment, or None if it has no entries.
    pub(super) fn of(first: u64, segment: &[u8]) -> Option<Self> {
        Self::empty(first).extended(segment.get(8..)?).last()
    }

    /// Adds the batches of log entries in `batches` to this `Run`, one at a time. Yields the updated index range and hash after
    /// each batch. Does not verify the batches' checksums, so the caller must know that they are valid.
    fn extended(self, batches: &[u8]) -> impl Iterator<Item = Self> {
        entries::outlines(batches).scan(self, |run, batch| {
            run.last = run.last.saturating_add(batch.count as u64);
            run.digest = (run.digest.rotate_left(23) ^ batch.checksums).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            Some(*run)
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fact {
    /// The log or a snapshot on disk reaches at least this log index.
    End(u64),
    Vote(Vote),
    /// The index range and hash of the first entries of a log segment on disk.
    Log(Run),
}

impl Fact {
    fn line(self, token: u32) -> String {
        let text = match self {
            Self::End(index) => format!("end {index}"),
            Self::Vote(vote) => format!("vote {} {} {}", vote.version, vote.term, vote.voted_for),
            Self::Log(run) => format!("log {} {} {} {}", run.first, run.last, run.digest, run.open),
        };
        // The formatter would pad one character at a time.
        let mut line = text + &" ".repeat(LINE);
        line.truncate(LINE - 9);
        let sum = checksum(line.as_bytes(), token);
        line + &format!("{sum:08x}\n")
    }

    fn parse(line: &[u8], token: u32) -> Option<Self> {
        let mut words = str::from_utf8(line.get(..LINE - 9)?).ok()?.split(' ');
        let kind = words.next()?;
        let mut number = || words.next()?.parse().ok();
        let fact = match kind {
            "end" => Self::End(number()?),
            "vote" => Self::Vote(Vote {
                version: number()?,
                term: number()?,
                voted_for: number()?,
            }),
            "log" => Self::Log(Run {
                first: number()?,
                last: number()?,
                digest: number()?,
                open: number()?,
            }),
            _ => return None,
        };
        (fact.line(token).as_bytes() == line).then_some(fact)
    }
}

/// The parsed file `manifest`, which records what Raft's files in a data directory should contain.
#[derive(Debug, Default)]
pub struct Manifest {
    /// The parsed lines of the manifest file. Each line states one fact about Raft's files. None marks a line that is damaged or
    /// was lost in a power failure. Empty if the lines have another token than `.probe`.
    lines: Vec<Option<Fact>>,
    /// The log's end according to lines with another token. Another engine may have changed any file, but has kept all committed
    /// entries.
    former_end: u64,
    /// The token in `.probe`, unless the lines have another one.
    token: Option<u32>,
    has_promise: bool,
    record: Record,
}

/// The state of the record of the log's end.
#[derive(Debug, Default)]
enum Record {
    /// Nothing shows that the directory ever had this record.
    #[default]
    Absent,
    Readable,
    /// A release before 0.9 has left no record. Such a release omits the record on a full disk and in a repair, and these cases
    /// cannot be told from a loss.
    Omitted,
    Lost(io::Error),
}

impl Manifest {
    pub fn read(files: &dyn Files) -> Self {
        // The witnesses are read before the manifest, because a running node writes them after the manifest.
        let has_copy = !matches!(if_found(files.size(COPY)), Ok(None | Some(0)));
        let probe = if_found(files.read(TOKEN));
        let may_have_witness = has_copy || probe.is_err();
        let probe = probe.ok().flatten().unwrap_or_default();
        let bytes = match if_found(files.read(MANIFEST)) {
            Ok(bytes) => bytes.unwrap_or_default(),
            Err(error) => {
                let record = Record::Lost(io::Error::new(error.kind(), format!("cannot be read ({error})")));
                return Self {
                    record,
                    ..Self::default()
                };
            }
        };
        let (token, has_promise) = (hexadecimal(&probe), probe.starts_with(PROMISE.as_bytes()));
        let mut manifest = Self {
            has_promise,
            ..Self::parse(&bytes, token)
        };
        if !manifest.is_current()
            && let Some(other) = token_of_lines(&bytes).filter(|_| keeps("end_without_token"))
        {
            let former = Self::parse(&bytes, Some(other));
            manifest = Self {
                former_end: former.end(),
                record: former.record,
                ..Self::default()
            };
        }
        if matches!(manifest.record, Record::Absent) && (token.is_some() || may_have_witness) && keeps("miss_manifest")
        {
            let lost = |what| Record::Lost(io::Error::new(ErrorKind::InvalidData, what));
            manifest.record = match bytes.chunks(LINE).next().is_none_or(is_blank) {
                true if token.is_some() && !has_promise => Record::Omitted,
                _ if bytes.is_empty() => lost("is missing or empty"),
                _ => lost("is damaged"),
            };
        }
        manifest
    }

    fn parse(bytes: &[u8], token: Option<u32>) -> Self {
        let parse = |token| bytes.chunks(LINE).map(|line| Fact::parse(line, token)).collect();
        let lines: Vec<_> = token.map_or_else(Vec::new, parse);
        let has_end = match lines[..] {
            // Before 0.9, the index 0 left the end to the last line. A power loss may leave that one blank.
            [Some(Fact::End(0)), .., None] => bytes.chunks(LINE).next_back().is_some_and(is_blank),
            [Some(Fact::End(_)), ..] | [.., Some(Fact::End(_) | Fact::Log(_))] => true,
            _ => false,
        };
        let record = if has_end { Record::Readable } else { Record::Absent };
        Self {
            lines,
            token,
            record,
            ..Self::default()
        }
    }

    /// Says what has happened to the file, if the record of the log's end is lost. The log may then lack acknowledged entries.
    pub fn loss(&self) -> Option<&io::Error> {
        match &self.record {
            Record::Lost(error) => Some(error),
            _ => None,
        }
    }

    /// Returns true if a release before 0.9 has either lost the manifest, or has left an intact log without one.
    pub fn is_omitted(&self) -> bool {
        matches!(self.record, Record::Omitted)
    }

    fn facts(&self) -> impl Iterator<Item = Fact> {
        self.lines.iter().flatten().copied()
    }

    /// Returns true if the file `manifest` has a line with a valid checksum. The checksums depend on a seed in the file `.probe`,
    /// and any other dqlite implementation deletes that file when it starts. A valid line therefore proves that this library wrote
    /// the directory's open log segments.
    pub fn is_current(&self) -> bool {
        self.facts().next().is_some()
    }

    pub fn has_unreadable_lines(&self) -> bool {
        self.lines.contains(&None) && self.loss().is_none()
    }

    /// Returns the highest log index that is known to have been on disk, or 0.
    pub fn end(&self) -> u64 {
        let end = |fact| match fact {
            Fact::End(index) => index,
            Fact::Log(run) => run.last,
            Fact::Vote(_) => 0,
        };
        self.facts().map(end).fold(self.former_end, u64::max)
    }

    pub fn votes(&self) -> impl Iterator<Item = Vote> {
        self.facts().filter_map(|fact| match fact {
            Fact::Vote(vote) => Some(vote),
            _ => None,
        })
    }

    fn runs(&self) -> impl Iterator<Item = Run> {
        self.facts().filter_map(|fact| match fact {
            Fact::Log(run) => Some(run),
            _ => None,
        })
    }

    /// Returns the possible file names of the segment that held entry `index`: `FIRST-LAST`, and `open-N` if N is known.
    pub fn segment_of(&self, index: u64) -> Option<(String, Option<String>)> {
        let run = self.runs().find(|run| (run.first..=run.last).contains(&index))?;
        let open = (run.open > 0).then(|| names::open(run.open));
        Some((names::closed(run.first, run.last), open))
    }

    /// Returns true if the log segment `segment`, whose first index is `first`, holds different entries than the manifest
    /// records. `segment` must end at a batch boundary. Returns false for a segment that only lacks its last entries, because
    /// other checks detect that: the log then has a gap or ends before `Self::end`.
    pub fn contradicts(&self, first: u64, segment: &[u8]) -> bool {
        self.runs().filter(|run| run.first == first).any(|recorded| {
            let mut found = Run::empty(first).extended(segment.get(8..).unwrap_or_default());
            found
                .find(|run| run.last >= recorded.last)
                .is_some_and(|run| (run.last, run.digest) != (recorded.last, recorded.digest))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_counts_only_if_it_is_whole_and_has_the_token() {
        let [first, last, digest, open] = [u64::MAX; 4];
        for fact in [
            Fact::End(0),
            Fact::Log(Run {
                first,
                last,
                digest,
                open,
            }),
        ] {
            let line = fact.line(7).into_bytes();
            assert_eq!(line.len(), LINE);
            assert_eq!(Fact::parse(&line, 7), Some(fact));
            assert_eq!(Fact::parse(&line, 8), None);
            for bit in 0..8 * LINE {
                let mut damaged = line.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(Fact::parse(&damaged, 7), None);
            }
        }
    }
}
