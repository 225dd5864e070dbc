//! Keeps hints in the header of the page file: which checkpoints the file holds, and how far the scrub is.
//!
//! The header is written in place. A node works without it, so a torn write does no harm.

use super::Store;
use super::disk::Disk;
use super::node::{self, Entry};
use super::repair::ScrubPosition;
use super::words::{Reader, Words};

/// The offset and the size in bytes of each hint.
const ROOTS: (usize, usize) = (512, 512);
const SCRUB: (usize, usize) = (1024, 1536);

fn read(disk: &dyn Disk, (offset, size): (usize, usize)) -> Vec<u8> {
    let mut bytes = vec![0; size];
    disk.read_header(offset, &mut bytes);
    bytes
}

fn mark_of(root: &Entry) -> [u8; 8] {
    node::checksum(0, root.words().map(u64::to_le_bytes).as_flattened()).to_le_bytes()
}

/// Returns true if this root was written to this file. That tells a damaged root from an outdated copy of the file.
pub(super) fn lists_root(disk: &dyn Disk, root: &Entry) -> bool {
    read(disk, ROOTS).as_chunks().0.contains(&mark_of(root))
}

pub(super) fn add_root(disk: &dyn Disk, root: &Entry) {
    let earlier = read(disk, ROOTS);
    if !earlier.starts_with(&mark_of(root)) {
        disk.write_header(ROOTS.0, &[&mark_of(root), &earlier[..ROOTS.1 - 8]].concat());
    }
}

/// The scrub's progress, which outlasts a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubRecord {
    /// When the last step ended, in seconds since 1970.
    pub time: u64,
    /// None if that step completed a scrub.
    pub position: Option<ScrubPosition>,
}

impl Store {
    /// Returns None in memory mode, and if the file has no intact record.
    pub fn scrub_record(&self) -> Option<ScrubRecord> {
        let bytes = read(&*self.blocks.file.as_ref()?.disk, SCRUB);
        let mut from = Reader(&bytes);
        let (time, number, name) = (from.word()?, from.half()?, from.blob()?);
        let sum = node::checksum(0, &bytes[..bytes.len() - from.0.len()]);
        let position = (number > 0).then(|| (name.into(), number));
        (from.word()? == sum).then_some(ScrubRecord { time, position })
    }

    pub fn record_scrub(&self, record: &ScrubRecord) {
        let ((name, number), mut out) = (record.position.clone().unwrap_or_default(), Words::default());
        out.words([record.time, number.into()]);
        out.blob(&name);
        out.words([node::checksum(0, &out.0)]);
        if let Some(file) = self.blocks.file.as_ref().filter(|_| out.0.len() <= SCRUB.1) {
            file.disk.write_header(SCRUB.0, &out.0);
        }
    }
}
