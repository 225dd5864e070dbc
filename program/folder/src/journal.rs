//! Rolls back the interrupted transaction of a copied SQLite file, by the format in https://sqlite.org/fileformat.html.
//!
//! SQLite would also delete the super-journal that the journal names, and an uploaded journal may name any file.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::rule::with_suffix;

const MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
/// SQLite locks the bytes from here on, and never stores the page that has them.
pub(crate) const LOCK_BYTE: u64 = 1 << 30;

/// Applies and removes the journal beside `path`. Returns whether it was hot.
pub(crate) fn roll_back(path: &Path) -> io::Result<bool> {
    let name = with_suffix(path, "-journal");
    if !name.try_exists()? {
        return Ok(false);
    }
    let journal = File::open(&name)?;
    fs::remove_file(name)?;
    let Some([_, _, pages, sector, page_size]) = header(&journal, 0)? else {
        return Ok(false);
    };
    let is_valid = |size: u32, least| size.is_power_of_two() && (least..=65_536).contains(&size);
    if !is_valid(sector, 32) || !is_valid(page_size, 512) || has_committed(&journal)? {
        return Ok(false);
    }
    let database = File::options().write(true).open(path)?;
    let (sector, size) = (u64::from(sector), u64::from(page_size));
    // The journal has each page that the transaction has cut off.
    database.set_len((u64::from(pages) * size).min(database.metadata()?.len()))?;
    let (mut at, mut record) = (0, vec![0; page_size as usize + 8]);
    while let Some([count, nonce, ..]) = header(&journal, at)? {
        at += sector;
        for _ in 0..count {
            if !read(&journal, &mut record, at)? {
                return Ok(true);
            }
            at += size + 8;
            let (page, number) = (&record[4..record.len() - 4], word(&record, 0));
            let sum = page
                .iter()
                .rev()
                .skip(199)
                .step_by(200)
                .fold(nonce, |sum, byte| sum.wrapping_add((*byte).into()));
            // The database was not written before the journal was synced up to here.
            if number == 0 || u64::from(number) == LOCK_BYTE / size + 1 || sum != word(&record, record.len() - 4) {
                return Ok(true);
            }
            if number <= pages {
                database.write_all_at(page, u64::from(number - 1) * size)?;
            }
        }
        at = at.next_multiple_of(sector);
    }
    Ok(true)
}

/// Returns the number of records, the checksum's seed, the database's former pages, and the sizes of a sector and a page.
fn header(journal: &File, at: u64) -> io::Result<Option<[u32; 5]>> {
    let mut bytes = [0; 28];
    Ok((read(journal, &mut bytes, at)? && bytes.starts_with(&MAGIC))
        .then(|| [8, 12, 16, 20, 24].map(|at| word(&bytes, at))))
}

/// A transaction over several databases has committed when its super-journal is gone.
fn has_committed(journal: &File) -> io::Result<bool> {
    let (end, mut tail) = (journal.metadata()?.len().saturating_sub(16), [0; 16]);
    if !read(journal, &mut tail, end)? || !tail.ends_with(&MAGIC) || !(1..4096).contains(&word(&tail, 0)) {
        return Ok(false);
    }
    let mut name = vec![0; word(&tail, 0) as usize];
    let start = end.saturating_sub(name.len() as u64);
    Ok(read(journal, &mut name, start)? && !Path::new(OsStr::from_bytes(&name)).try_exists()?)
}

/// Returns false at the end of the file.
fn read(file: &File, into: &mut [u8], at: u64) -> io::Result<bool> {
    match file.read_exact_at(into, at) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

pub(crate) fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}
