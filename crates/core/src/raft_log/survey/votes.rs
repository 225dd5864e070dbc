//! Checks `metadata1` and `metadata2`. Raft writes its term and vote to them alternately. The file with the higher version is
//! current.

use std::io::{self, ErrorKind};

use super::Problem;
use crate::raft_log::disk::Files;
use crate::raft_log::manifest::{Manifest, VOTE_FILES, Vote};

pub struct Votes {
    pub newest: Vote,
    /// The votes of the undamaged files.
    pub whole: Vec<Vote>,
    /// Why a file could not be read. It counts as missing here, but a start must not continue without it.
    pub error: Option<io::Error>,
    pub problems: Vec<Problem>,
}

pub fn read(files: &dyn Files, has_log: bool, manifest: &Manifest) -> Votes {
    let (mut problems, mut error) = (Vec::new(), None);
    let (mut whole, mut lacking): (Vec<Vote>, _) = (Vec::new(), Vec::new());
    for name in VOTE_FILES {
        match files.read(name) {
            Ok(bytes) if bytes.len() >= Vote::SIZE => {
                let is_new = |vote: &Vote| whole.iter().all(|other| other.version != vote.version);
                match Vote::parse(&bytes).filter(|vote| is_new(vote) && agrees(manifest, name, *vote)) {
                    Some(vote) => whole.push(vote),
                    None => problems.push(Problem::damage(name, "is damaged; it holds the node's term and vote")),
                }
            }
            read => {
                lacking.push((name, read.is_ok()));
                error = error.or(read.err().filter(|error| error.kind() != ErrorKind::NotFound));
            }
        }
    }
    if let [one, other] = whole[..]
        && manifest.is_current()
        && one.version.abs_diff(other.version) != 1
    {
        let is_recorded = manifest.votes().any(|recorded| recorded == one);
        let name = if is_recorded { other.file() } else { one.file() };
        problems.push(Problem::damage(name, "is damaged; it holds the node's term and vote"));
    }
    let newest = whole.iter().copied().max().unwrap_or_default();
    for (name, exists) in lacking {
        let was_written = manifest.votes().any(|recorded| recorded.file() == name);
        // A copy without both files is in order, and so is a crash in the first write to one of them.
        let is_damage = match newest.version {
            0 => exists && (has_log || was_written),
            1 => was_written,
            _ => true,
        };
        let what = "is missing or cut off; it may have held the node's last vote";
        if newest.version > 1 && !was_written {
            // Only the other file's version says that this one was ever written, and that number has no checksum.
            let other = VOTE_FILES[usize::from(name == VOTE_FILES[0])];
            problems.push(Problem::damage(name, &format!("{what}, unless {other} is damaged")));
        } else if is_damage {
            problems.push(Problem::damage(name, what));
        } else if was_written {
            let advice =
                "Start the node. It continues in a new term, and does not vote beside other voters until that is safe";
            problems.push(Problem::note(name, what, advice));
        }
    }
    Votes {
        newest,
        whole,
        error,
        problems,
    }
}

/// Returns true if `vote` is consistent with the manifest, which records the term and vote of both metadata files. `vote` is the
/// term and vote read from the metadata file `name`.
///
/// If `vote` is newer than a recorded vote, its term must not be lower. If the term is the same, `vote` must not change a vote
/// that was already cast.
fn agrees(manifest: &Manifest, name: &str, vote: Vote) -> bool {
    let follows = |earlier: Vote| {
        vote.term > earlier.term || (vote.term == earlier.term && [0, vote.voted_for].contains(&earlier.voted_for))
    };
    manifest.votes().all(|recorded| match vote.version > recorded.version {
        _ if vote.file() != name => false,
        true => follows(recorded),
        false => recorded.file() != name || recorded == vote,
    })
}
