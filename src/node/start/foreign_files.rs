//! Refuses a first start that would overwrite or remove a user's file, because it has the name of one of the node's.
//!
//! An interrupted first start, go-dqlite and an emptied directory leave such names too, so the content decides.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::engine::store::files::{HEADER, PAGES};
use crate::error::{Error, Result};
use crate::node::directory::files;
use crate::raft_log::if_found;
use crate::raft_log::manifest::{MANIFEST, Vote};
use crate::raft_log::names::{Kind, kind_of};

/// A file is judged by so many bytes, unless they are all zeros.
const BEGINNING: u64 = 1 << 20;

/// Returns true if a node may have written a file that begins with these bytes.
type Recognizer = fn(&[u8]) -> bool;

/// Fails if the directory is no node's yet, and has a foreign file with a name that the node needs. Changes nothing.
pub(crate) fn check(dir: &Path) -> Result<()> {
    // The start reports a damaged info.yaml.
    if !dir.is_dir() || !matches!(files::load_info(dir), Ok(None)) {
        return Ok(());
    }
    let names = files::list(dir)?;
    // A repair that sets everything aside may leave damaged files of the node.
    let was_repaired = files::has_lock_file(dir) && names.iter().any(|name| name.starts_with("corrupt-"));
    let has_log = names
        .iter()
        .any(|name| matches!(kind_of(name), Some(Kind::ClosedSegment { .. } | Kind::Snapshot(_))));
    if was_repaired || has_log {
        return Ok(());
    }
    let mut foreign = Vec::new();
    for (name, is_ours) in names.iter().filter_map(|name| Some((name, recognizer(name)?))) {
        let found = if_found(is_foreign(&dir.join(name), is_ours));
        if found.map_err(|error| files::failed(dir, "reading", name, &error))? == Some(true) {
            foreign.push(name.as_str());
        }
    }
    if foreign.is_empty() {
        return Ok(());
    }
    foreign.sort_unstable();
    Err(Error::invalid(format!(
        "data_dir {} has files that no node has written, but whose names a node needs: {}. They are unchanged. What to do: give \
         the node a directory of its own, or move them away",
        dir.display(),
        foreign.join(", ")
    )))
}

fn is_foreign(path: &Path, is_ours: Recognizer) -> io::Result<bool> {
    // Opening a pipe would block, and an empty file that root has left cannot be opened.
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() == 0 {
        return Ok(!found.is_file());
    }
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    (&file).take(BEGINNING).read_to_end(&mut bytes)?;
    if is_ours(&bytes) {
        return Ok(false);
    }
    // The reserve holds only zeros, and a power loss can leave them in any file.
    while !bytes.is_empty() && bytes == vec![0; bytes.len()] {
        bytes.clear();
        (&file).take(BEGINNING).read_to_end(&mut bytes)?;
    }
    Ok(!bytes.is_empty())
}

/// Returns None for a name that a node neither overwrites nor removes. docs/internals/data-directory.md has the formats.
fn recognizer(name: &str) -> Option<Recognizer> {
    Some(match name {
        "cluster.yaml" => is_member_list,
        "join" => |it| matches!(it, b"new\n" | b"reset\n"),
        PAGES => |it| it.starts_with(HEADER) || HEADER.starts_with(it),
        MANIFEST => |it| {
            it.chunks_exact(128)
                .any(|line| line[118] == b' ' && ends_with_checksum(line))
        },
        ".probe" => |it| it.len() <= 10 && ends_with_checksum(it),
        "info.yaml.copy" | "cluster.yaml.copy" | "cluster-id.copy" | "join.copy" | "replaced.copy" => {
            ends_with_checksum
        }
        "cluster-id" | "replaced" => |it| it.get(..33).is_some_and(is_hexadecimal_line),
        "starts" => |it| matches!(it, [0..=1, 0, 0, 0, 0, 0, 0, 0, ..]),
        "like-indexes" => ends_with_checksum,
        "in-doubt" => |it| it.starts_with(b"may have lost: "),
        "outvoted" => |it| it.iter().all(|byte| byte.is_ascii_digit() || *byte == b'\n'),
        "reserve" | "handed-over" => |_| false,
        _ => match kind_of(name)? {
            Kind::Vote => |it| Vote::parse(it).is_some(),
            // The format number, or zeros after a torn write.
            Kind::OpenSegment(_) => |it| matches!(it, [0..=2, 0, 0, 0, 0, 0, 0, 0, ..]),
            _ => return None,
        },
    })
}

/// The parser skips comments and unknown keys, which neither a node nor go-dqlite writes.
fn is_member_list(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let is_known = |line: &str| {
        let key = line.trim_start_matches(['-', ' ']).split(':').next();
        matches!(key, Some("ID" | "Address" | "Role" | "[]" | ""))
    };
    text.lines().all(is_known) && files::parse(&text).is_ok()
}

fn ends_with_checksum(bytes: &[u8]) -> bool {
    bytes.last_chunk::<9>().is_some_and(|end| is_hexadecimal_line(end))
}

fn is_hexadecimal_line(line: &[u8]) -> bool {
    line.strip_suffix(b"\n")
        .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}
