//! Reads the segment files of the raft log and determines the index range of each.
//!
//! A closed segment's name holds its first and last index. An open segment is named by a counter and continues the previous
//! segment. It is padded with zeros after its last entry.

use std::io;

use super::last_members::LastMembers;
use super::snapshots::{Snapshot, State};
use super::{Member, configuration};
use crate::raft_log::disk::Files;
use crate::raft_log::entries::{self, CHANGE};
use crate::raft_log::manifest::Manifest;
use crate::raft_log::names::{self, Place};
use crate::raft_log::tail::{self, Tail};
use crate::raft_log::{first_index, packing};

#[derive(Debug, Default)]
pub struct Log {
    pub segments: Vec<Segment>,
    pub last_index: u64,
    pub last_term: u64,
    /// The member list in the last readable membership change, if the log has one.
    pub members: Option<Vec<Member>>,
    /// Like `members`, but also considers entries after a damaged part. None if a later membership change may be lost.
    pub last_members: Option<Vec<Member>>,
    /// The highest log index among the entries found after a damaged part of the log, or 0 if there are none. The log once
    /// reached at least this far.
    pub end_behind_damage: u64,
}

#[derive(Debug, Default)]
pub struct Segment {
    pub name: String,
    pub open: bool,
    pub is_packed: bool,
    /// The index of the first entry; 0 for an open segment without entries.
    pub first_index: u64,
    /// The number of readable entries.
    pub entries: u64,
    pub bytes: u64,
    /// The index of the last entry. For a closed segment it comes from the file name, even if the segment is damaged.
    pub last_index: u64,
    /// The length in bytes of the readable prefix, which ends with the last readable entry.
    pub readable: usize,
    pub damage: Option<String>,
    /// Set if this open segment does not continue the preceding files correctly. Holds the log index at which the segment should
    /// have begun. Always None for a closed segment.
    pub expected_index: Option<u64>,
    /// Whether this segment is a duplicate: a closed segment with the same first index holds all its entries.
    pub is_copy: bool,
    /// Whether the segment's last write is unreadable and may have been acknowledged.
    pub has_unclear_tail: bool,
    pub begins_with_members: bool,
    /// Whether the segment has the newest snapshot's last entry with another term.
    pub contradicts_snapshot: bool,
    /// Whether a start deletes the segment, because it is blank or the leftover of an interrupted truncation.
    pub is_unused: bool,
}

/// The readable part of a segment.
pub struct Content {
    pub stored: Vec<u8>,
    /// The same batches as a plain segment, if they are packed.
    pub unpacked: Option<Vec<u8>>,
}

/// A summary of the readable entries in one segment.
#[derive(Default)]
struct Batches {
    entries: u64,
    last_term: u64,
    members: Option<Vec<Member>>,
    begins_with_members: bool,
    /// The offset at which reading stopped.
    end: usize,
    /// Whether the batch there has valid checksums, but cannot be unpacked. No crash leaves that.
    is_malformed: bool,
    unpacked: Option<Vec<u8>>,
}

/// Reads the log segments among the files `names`, and passes the readable part of each to `keep`.
pub fn read(
    files: &dyn Files,
    names: &[String],
    snapshots: &[Snapshot],
    running: bool,
    manifest: &Manifest,
    mut keep: impl FnMut(&Segment, Content),
) -> io::Result<Log> {
    let places = names::segments(names);
    let mut log = Log::default();
    let mut last_members = LastMembers::default();
    let mut before = snapshots.iter().rfind(|it| it.bytes > 0).map_or(0, |it| it.index);
    let newest = snapshots.iter().rfind(|it| it.is_listed());
    // A running node may be replacing its log by the leader's snapshot.
    let compared = newest.filter(|it| it.state == State::Whole && !running);
    // The open segment that ends in an incomplete write, which is damage if another one with content follows.
    let mut torn: Option<usize> = None;
    for (at, &(place, name)) in places.iter().enumerate() {
        let mut bytes = files.read(name)?;
        let mut found = batches(&bytes)?;
        let is_packed = found.unpacked.is_some();
        let has_rest = !tail::is_blank(&bytes[found.end..]);
        let from_here = format!("is damaged from byte {} on", found.end);
        // The closed segment must have at least `readable` undamaged entries.
        let is_copy_of_closed = |first: u64, last: u64, readable: u64| -> io::Result<bool> {
            let holds_all = |other: Place| {
                other != place
                    && matches!(other, Place::Closed { first: from, last: to } if from == first && to >= last)
            };
            let Some((_, other)) = places.iter().find(|(other, _)| holds_all(*other)) else {
                return Ok(false);
            };
            let other = files.read(other)?;
            Ok(batches(&other)?.entries >= readable && !entries::differ(&bytes, &other))
        };
        let (expected_index, is_copy);
        let mut tail = None;
        let (first_index, last_index, is_unused, mut damage) = match place {
            Place::Closed { first, last } => {
                let expected = (last + 1).saturating_sub(first);
                (expected_index, is_copy) = (None, is_copy_of_closed(first, last, 0)?);
                let is_whole = found.end == bytes.len() && found.entries == expected && expected > 0;
                let what = format!("{from_here}: {} of {expected} entries can be read", found.entries);
                (first, last, is_copy, (!is_whole).then_some(what))
            }
            Place::Open(_) => {
                let is_unused = found.end == 0 && !has_rest;
                if let Some(earlier) = torn.take_if(|_| !is_unused) {
                    let earlier = &mut log.segments[earlier];
                    earlier.damage = Some(format!("is damaged from byte {} on", earlier.readable));
                }
                let is_torn = has_rest && !running && !found.is_malformed;
                torn = is_torn.then_some(at).or(torn);
                tail = is_torn.then(|| tail::judge(&bytes, found.end, manifest.is_current(), files.segment_size()));
                let damage = (found.is_malformed || tail == Some(Tail::Damaged)).then_some(from_here);
                // A running node may have added to the previous segment since that was read.
                let stored = first_index::stored(&bytes, before + 1).filter(|_| found.entries > 0 && !running);
                let first = stored.unwrap_or(before + 1);
                expected_index = Some(before + 1).filter(|expected| *expected != first);
                let last = first - 1 + found.entries;
                is_copy = first <= before && is_copy_of_closed(first, last, found.entries)?;
                (if found.entries > 0 { first } else { 0 }, last, is_unused, damage)
            }
        };
        if !is_unused && manifest.contradicts(first_index, &bytes[..found.end]) {
            damage = Some(
                "holds other entries than the node wrote; the directory mixes files of different times".to_owned(),
            );
            found = Batches::default();
            last_members = LastMembers::default();
        } else if !is_unused && expected_index.is_none_or(|expected| last_index >= expected) {
            let first = if first_index > 0 { first_index } else { before + 1 };
            last_members.take_entries(first, found.entries, found.members.as_ref());
            if damage.is_some() {
                last_members.take_rest(&bytes[found.end..]);
            }
        }
        let is_outdated = expected_index.is_some_and(|expected| last_index < expected);
        if !is_unused && !is_outdated {
            before = last_index;
        }
        if found.entries > 0 && !is_unused && !is_outdated {
            log.last_index = (first_index + found.entries).saturating_sub(1);
            log.last_term = found.last_term;
            log.members = found.members.or(log.members);
        }
        let contradicts_snapshot = compared.is_some_and(|snapshot| {
            let offset = snapshot.index.checked_sub(first_index).filter(|it| *it < found.entries);
            let entry = offset.and_then(|offset| entries::of_segment(&bytes[..found.end]).nth(offset as usize));
            entry.is_some_and(|entry| entry.term != snapshot.term)
        });
        log.segments.push(Segment {
            name: name.to_owned(),
            open: matches!(place, Place::Open(_)),
            is_packed,
            first_index,
            entries: found.entries,
            bytes: bytes.len() as u64,
            last_index,
            readable: found.end,
            damage,
            expected_index,
            is_copy,
            has_unclear_tail: tail == Some(Tail::Unclear),
            begins_with_members: found.begins_with_members,
            contradicts_snapshot,
            is_unused,
        });
        bytes.truncate(found.end);
        let (stored, unpacked) = (bytes, found.unpacked);
        keep(&log.segments[at], Content { stored, unpacked });
    }
    log.end_behind_damage = last_members.proven_end;
    log.last_members = last_members.finish(manifest.end().max(before));
    Ok(log)
}

fn batches(bytes: &[u8]) -> io::Result<Batches> {
    let verified = &bytes[..entries::read(bytes).1];
    let mut found = Batches {
        end: verified.len(),
        ..Batches::default()
    };
    if packing::is_packed(verified) {
        let (plain, end) = packing::unpack(verified)?;
        (found.unpacked, found.end, found.is_malformed) = (Some(plain), end, end < verified.len());
    }
    for entry in entries::of_segment(&bytes[..found.end]) {
        if entry.kind == CHANGE {
            found.members = configuration(entry.data).or(found.members);
            found.begins_with_members |= found.entries == 0;
        }
        (found.entries, found.last_term) = (found.entries + 1, entry.term);
    }
    Ok(found)
}
