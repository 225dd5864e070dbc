//! Holds a view's WAL: the beginning in memory, and the rest in a temporary file in the data directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dqlitepy_view::{Failure, Result, Spool};

use crate::beneath::read_fully;

pub(crate) const IN_MEMORY: u64 = 1 << 20;

pub(crate) struct Buffer {
    directory: PathBuf,
    memory: Vec<u8>,
    file: Option<File>,
}

impl Buffer {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            memory: Vec::new(),
            file: None,
        }
    }
}

pub(crate) fn disk_failed(error: io::Error) -> Failure {
    let text = format!("a temporary file in the data directory: {error}");
    match error.kind() {
        io::ErrorKind::StorageFull => Failure::Full(text),
        _ => Failure::Failed(text),
    }
}

/// Returns how many of the bytes belong into memory.
fn split(at: u64, length: usize) -> usize {
    length.min(IN_MEMORY.saturating_sub(at) as usize)
}

impl Spool for Buffer {
    fn write(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        let (first, rest) = bytes.split_at(split(at, bytes.len()));
        let end = at as usize + first.len();
        if !first.is_empty() {
            self.memory.resize(end.max(self.memory.len()), 0);
            self.memory[at as usize..end].copy_from_slice(first);
        }
        if !rest.is_empty() {
            let file = self
                .file
                .take()
                .map_or_else(|| tempfile::tempfile_in(&self.directory), Ok);
            file.and_then(|file| self.file.insert(file).write_all_at(rest, end as u64))
                .map_err(disk_failed)?;
        }
        Ok(())
    }

    fn read(&self, at: u64, into: &mut [u8]) -> Result<()> {
        into.fill(0);
        let (first, rest) = into.split_at_mut(split(at, into.len()));
        let known = self.memory.get(at as usize..).unwrap_or_default();
        let length = known.len().min(first.len());
        first[..length].copy_from_slice(&known[..length]);
        let read = self
            .file
            .as_ref()
            .map(|file| read_fully(file, at + first.len() as u64, rest));
        read.transpose().map(drop).map_err(disk_failed)
    }

    fn clear(&mut self) {
        (self.memory, self.file) = (Vec::new(), None);
    }
}
