//! Makes and parses the names of raft's files. `kind_of` decides which names are the node's. Only for a
//! `doubtful_meta` the content decides, and listings of a directory leave such a file out if it is foreign.

/// The two files in which Raft alternately stores its term and vote. Odd values of `Vote::version` go to `metadata1`.
pub const VOTE_FILES: [&str; 2] = ["metadata1", "metadata2"];

/// The file that holds the pages of all databases in file mode.
pub const PAGES: &str = "pages";
/// The folder that `mark` describes. It has no `Kind`, because it is no part of the log and no repair may move it.
pub const MARK: &str = "open-0";
/// The prefix of files that are not complete yet. Every start removes them.
pub(super) const DRAFT: &str = "tmp-";

/// A segment's sort key. Closed segments sort before open ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Closed { first: u64, last: u64 },
    Open(u64),
}

pub(super) struct Closed<'a> {
    pub(super) name: &'a str,
    pub(super) first: u64,
    pub(super) last: u64,
}

pub fn closed(first: u64, last: u64) -> String {
    format!("{first:016}-{last:016}")
}

pub(super) fn open(counter: u64) -> String {
    format!("open-{counter}")
}

pub(super) fn meta(snapshot: &str) -> String {
    format!("{snapshot}.meta")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Vote,
    OpenSegment(u64),
    ClosedSegment {
        first: u64,
        last: u64,
    },
    /// Either file of the snapshot with this term, index and id.
    Snapshot((u64, u64, u64)),
    Draft,
}

/// Returns None unless a node writes exactly this name. Any other file is the operator's, and is never read or removed.
pub fn kind_of(name: &str) -> Option<Kind> {
    if let Some(rest) = name.strip_prefix(DRAFT) {
        return is_draft(rest).then_some(Kind::Draft);
    }
    match name.split_once('-') {
        None => VOTE_FILES.contains(&name).then_some(Kind::Vote),
        Some(("open", counter)) => number(counter).filter(|_| name != MARK).map(Kind::OpenSegment),
        Some(("snapshot", _)) => match name.strip_suffix(".meta") {
            Some(stem) => parse_snapshot(stem).map(Kind::Snapshot),
            // The node's snapshot with such a name is found by its .meta file, which is written first.
            None => parse_snapshot(name).filter(|it| !may_be_date(it)).map(Kind::Snapshot),
        },
        Some((first, last)) => {
            let (first, last) = (first.parse().ok()?, last.parse().ok()?);
            let is_exact = (1..=last).contains(&first) && name.len() == 33 && closed(first, last) == name;
            is_exact.then_some(Kind::ClosedSegment { first, last })
        }
    }
}

/// The least id of a new snapshot, so that its name cannot be a date.
pub const LEAST_ID: u64 = 2100;

/// dqlite gives such a name to a snapshot from 2 s after a boot.
fn may_be_date(numbers: &(u64, u64, u64)) -> bool {
    matches!(numbers, (1..=31, 1..=31, 2000..LEAST_ID))
}

/// Returns the term and the index if this is the name of a .meta file, but may also be a date.
pub fn doubtful_meta(name: &str) -> Option<(u64, u64)> {
    let (term, index, _) = parse_snapshot(name.strip_suffix(".meta")?).filter(may_be_date)?;
    Some((term, index))
}

fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}

/// `name` is what follows `DRAFT`. The six random characters of dqlite's drafts do not count, because they may be a word.
fn is_draft(name: &str) -> bool {
    match name.split_once('-') {
        _ if ["in-doubt", "starts", "salvage", "probe"].contains(&name) => true,
        Some(("pages" | "transaction" | "sqlite", random)) => {
            random.len() == 16 && random.bytes().all(|it| it.is_ascii_hexdigit())
        }
        _ => matches!(
            kind_of(name),
            Some(Kind::Vote | Kind::ClosedSegment { .. } | Kind::Snapshot(_))
        ),
    }
}

fn place(name: &str) -> Option<Place> {
    match kind_of(name)? {
        Kind::OpenSegment(counter) => Some(Place::Open(counter)),
        Kind::ClosedSegment { first, last } => Some(Place::Closed { first, last }),
        _ => None,
    }
}

/// Returns the segments among `names`, in the order of the log.
pub(super) fn segments(names: &[String]) -> Vec<(Place, &str)> {
    let mut found: Vec<_> = names
        .iter()
        .filter_map(|name| Some((place(name)?, name.as_str())))
        .collect();
    found.sort_unstable();
    found
}

pub(super) fn closed_segments(names: &[String]) -> Vec<Closed<'_>> {
    let closed = |(place, name)| match place {
        Place::Closed { first, last } => Some(Closed { name, first, last }),
        Place::Open(_) => None,
    };
    segments(names).into_iter().filter_map(closed).collect()
}

/// Parses the name "snapshot-TERM-INDEX-ID".
pub fn parse_snapshot(name: &str) -> Option<(u64, u64, u64)> {
    let mut numbers = name.strip_prefix("snapshot-")?.splitn(3, '-').map(number);
    match (numbers.next()??, numbers.next()??, numbers.next()??) {
        // This is a date, because an id counts the milliseconds since the machine's boot.
        (1970..3000, 1..=12, 1..=31) => None,
        numbers => Some(numbers),
    }
}

/// Returns the snapshots of which at least one file is among `names`, oldest first.
pub(super) fn snapshots(names: &[String]) -> Vec<((u64, u64, u64), &str)> {
    let own = names.iter().filter(|name| kind_of(name).is_some());
    let stems = own.map(|name| name.strip_suffix(".meta").unwrap_or(name));
    let mut found: Vec<_> = stems.filter_map(|name| Some((parse_snapshot(name)?, name))).collect();
    found.sort_unstable();
    found.dedup();
    found
}
