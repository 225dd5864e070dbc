//! Protects a file's *tail*: the bytes after the last page of the SQLite database with which it begins. An import would drop them.

use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::journal::word;
use crate::placeholder::sync_parent;
use crate::plain;
use crate::protocol::TEMPORARY_PREFIX;

/// Returns the offset of the tail, if the file has one.
pub(crate) fn start(path: &Path) -> Option<u64> {
    // Beside a WAL or a journal, and with differing change counters, the header's size may be outdated.
    let header = plain::header(path).filter(|it| plain::parts(path).count() == 1 && word(it, 24) == word(it, 92))?;
    let end = plain::page_size(&header) * u64::from(word(&header, 28));
    (1..fs::metadata(path).ok()?.len()).contains(&end).then_some(end)
}

/// Keeps `copy` beside `path`, which is about to become a database. A tail of zeros is only room that SQLite has reserved.
pub(crate) fn keep(copy: &Path, start: u64, path: &Path, hash: &str, mode: u32) -> io::Result<()> {
    let mut file = File::open(copy)?;
    file.seek(SeekFrom::Start(start))?;
    // The name keeps its ending, so that the same patterns match.
    let kept = path.with_file_name(format!(
        "whole-{hash:.16}-{}",
        path.file_name().unwrap_or_default().display()
    ));
    if BufReader::new(&file).bytes().all(|byte| matches!(byte, Ok(0))) || kept.try_exists()? {
        return Ok(());
    }
    let mut draft = tempfile::Builder::new()
        .prefix(TEMPORARY_PREFIX)
        .tempfile_in(path.parent().unwrap_or(path))?;
    file.rewind()?;
    io::copy(&mut file, &mut draft)?;
    draft.as_file().set_permissions(Permissions::from_mode(mode & 0o666))?;
    draft.as_file().sync_all()?;
    draft.persist_noclobber(&kept)?;
    log::warn!(
        "a new database leaves out the bytes after its last page, so its file is kept as {:?}",
        kept.file_name().unwrap_or_default().to_string_lossy()
    );
    sync_parent(&kept)
}
