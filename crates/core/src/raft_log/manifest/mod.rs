//! Defines the file `manifest`, which records the content of Raft's files so that a starting node detects missing or swapped
//! files.
//!
//! Each line states one fact about those files. A line is written after its fact has become true on disk. The line is removed
//! before the fact becomes false. So any mixture of old and new lines is true, and the file needs neither atomic nor synchronous
//! writes.
//!
//! Each line has a checksum, which is seeded with a random number (the *token*). The file `.probe` stores that number. go-dqlite
//! and version 0.2 of this library change the directory without updating the manifest, but they delete `.probe` at startup. So once
//! another version has used the directory, the outdated manifest is ignored. docs/reference/data-directory.md describes the format.

pub(super) mod recorder;

use super::crc::checksum;
use super::disk::Files;
use super::entries::{self, FORMAT, word};
use super::names;
pub use super::names::VOTE_FILES;

pub const MANIFEST: &str = "manifest";
const TOKEN: &str = ".probe";

/// The size of a manifest line in bytes. It divides the sector size, so a power loss cannot leave a line half written.
const LINE: usize = 128;

/// Reads a random number from the file `.probe`. That number seeds the checksums in the file `manifest`. Returns None if `.probe`
/// is missing or invalid. This happens after go-dqlite or version 0.2 of this library has used the directory.
pub fn token(files: &dyn Files) -> Option<u32> {
    let text = String::from_utf8(files.read(TOKEN).ok()?).ok()?;
    u32::from_str_radix(text.strip_suffix('\n')?, 16).ok()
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

/// The parsed file `manifest`, which records what Raft's files in a data directory should contain. The value is empty if the file
/// is missing, or if another dqlite implementation has used the directory since the file was written.
#[derive(Debug, Default)]
pub struct Manifest {
    /// The parsed lines of the manifest file. Each line states one fact about Raft's files. None marks a line that is damaged or
    /// was lost in a power failure.
    lines: Vec<Option<Fact>>,
}

impl Manifest {
    pub fn read(files: &dyn Files) -> Self {
        token(files).map_or_else(Self::default, |token| {
            let bytes = files.read(MANIFEST).unwrap_or_default();
            let lines = bytes.chunks(LINE).map(|line| Fact::parse(line, token)).collect();
            Self { lines }
        })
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
        self.lines.contains(&None)
    }

    /// Returns the highest log index that is known to have been on disk, or 0.
    pub fn end(&self) -> u64 {
        let end = |fact| match fact {
            Fact::End(index) => index,
            Fact::Log(run) => run.last,
            Fact::Vote(_) => 0,
        };
        self.facts().map(end).max().unwrap_or(0)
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
