//! Writes the databases of a stopped directory into plain SQLite files, as far as they are intact.

use std::collections::HashSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use super::inspect_by;
use super::pages::PageRanges;
use super::replay::{Replayed, newest_state};
use super::set_aside;
use crate::error::{Error, Result};
use crate::node::directory::reading::Reading;
use crate::node::directory::{doubt, files};
use crate::pages::{self, Field, PAGE_SIZE, Page};

pub(crate) struct Extraction {
    /// The last log entry whose writes the files hold.
    pub(crate) index: u64,
    pub(crate) members: usize,
    pub(crate) databases: Vec<Extracted>,
    pub(crate) problems: Vec<String>,
}

pub(crate) struct Extracted {
    pub(crate) name: String,
    pub(crate) file: String,
    pub(crate) pages: u32,
    /// The pages that may have held data, and hold zeros in the file.
    pub(crate) lost: PageRanges,
}

/// Reads a page, and returns false if it is lost.
type ReadPage<'a> = &'a dyn Fn(u32, &mut Page) -> bool;

/// Writes one file for each database into the folder `target`, which must be new or empty. Changes nothing in `dir`.
pub(crate) fn extract(dir: &Path, target: &Path) -> Result<Extraction> {
    let check_stopped = || {
        files::check_unlocked(dir).map_err(|_| {
            Error::misuse(format!(
                "a node runs on {}. What to do: stop it, or make a backup through it",
                dir.display()
            ))
        })
    };
    if target.as_os_str().is_empty() {
        return Err(Error::invalid("target is empty; it must name a folder"));
    }
    check_stopped()?;
    if target.exists() && !fs::read_dir(target).is_ok_and(|mut files| files.next().is_none()) {
        return Err(Error::invalid(format!(
            "{} exists and is not an empty folder",
            target.display()
        )));
    }
    let directory = inspect_by(dir, Reading::Salvaging)?;
    let Replayed { sources, mut problems } = newest_state(dir, &directory)?;
    let moved = set_aside::find(dir, &files::list(dir)?).filter(|it| it.severe);
    problems.extend(
        moved
            .map(|it| format!("{} {}", it.file, it.what))
            .filter(|it| !problems.contains(it)),
    );
    if doubt::read(dir).is_some() {
        problems.push("the member is in doubt, so it may lack writes that it has acknowledged".to_owned());
    }
    let failed = |error: io::Error| Error::internal(format!("writing to {}: {error}", target.display()));
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(target)
        .map_err(failed)?;
    let mut databases = Vec::new();
    for (name, size) in sources.first().map(|it| it.databases()).unwrap_or_default() {
        let read = |number, page: &mut Page| sources.iter().any(|source| source.read(&name, number, page));
        let draft = target.join(".unfinished");
        let written = write_database(&draft, size, &read).and_then(|lost| {
            let file = file_name(&name, databases.len()) + if lost.0.is_empty() { "" } else { DAMAGED };
            // The file system may take two names for the same.
            File::create_new(target.join(&file))?;
            fs::rename(&draft, target.join(&file)).map(|()| (file, lost))
        });
        let (file, lost) = written.inspect_err(|_| drop(fs::remove_file(&draft))).map_err(failed)?;
        let name = String::from_utf8_lossy(&name).into_owned();
        databases.push(Extracted {
            name,
            file,
            pages: size,
            lost,
        });
    }
    for folder in [target, &target.join("..")] {
        File::open(folder)
            .and_then(|folder| folder.sync_all())
            .map_err(failed)?;
    }
    check_stopped()?;
    Ok(Extraction {
        index: sources.first().map_or(0, |it| it.applied().0),
        members: directory.members.len(),
        databases,
        problems,
    })
}

const DAMAGED: &str = ".damaged";

/// Returns a name that stays within the folder, and that no other database or file of SQLite gets. `serial` is unique.
fn file_name(database: &[u8], serial: usize) -> String {
    const LONGEST: usize = 200;
    let is_plain = |it: char| it.is_alphanumeric() || " ._-+,=@".contains(it);
    let text = String::from_utf8_lossy(database);
    let is_reserved = ["-wal", "-shm", "-journal", DAMAGED]
        .iter()
        .any(|end| text.ends_with(end));
    if text.chars().all(is_plain)
        && !text.starts_with(['.', '-'])
        && (1..=LONGEST).contains(&text.len())
        && !is_reserved
    {
        return text.into_owned();
    }
    let plain = text.replace(|it| !is_plain(it), "_");
    let start: String = plain.trim_start_matches(['.', '-']).chars().take(LONGEST / 4).collect();
    format!("{start}%{serial}")
}

fn write_database(path: &Path, size: u32, read: ReadPage<'_>) -> io::Result<PageRanges> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let (mut out, mut page) = (BufWriter::with_capacity(1 << 20, &file), [0; PAGE_SIZE]);
    let (mut lost, mut free) = (PageRanges::default(), None);
    for number in 1..=size {
        if !read(number, &mut page) {
            page.fill(0);
            if number == 1 {
                // With a header and an empty schema, sqlite3's .recover can read the other pages.
                page = pages::unwritten_page();
                Field::Size.set(&mut page, size);
            }
            if !free.get_or_insert_with(|| free_pages(read)).contains(&number) {
                lost.push(number);
            }
        }
        if number == 1 {
            pages::for_file(&mut page);
        }
        out.write_all(&page)?;
    }
    out.flush()?;
    file.sync_all().map(|()| lost)
}

/// Returns the leaves of the freelist, whose content does not matter (sqlite.org/fileformat2.html, section 1.5).
fn free_pages(read: ReadPage<'_>) -> HashSet<u32> {
    let (mut free, mut trunks, mut page) = (HashSet::new(), HashSet::new(), [0; PAGE_SIZE]);
    let mut trunk = if read(1, &mut page) {
        Field::FirstTrunk.get(&page)
    } else {
        0
    };
    while trunk != 0 && trunks.insert(trunk) && read(trunk, &mut page) {
        let mut words = page.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word));
        trunk = words.next().unwrap_or(0);
        let count = words.next().unwrap_or(0);
        free.extend(words.take(count as usize));
    }
    free
}

#[cfg(test)]
mod tests {
    use super::file_name;

    #[test]
    fn a_file_name_stays_in_the_folder_and_is_unique() {
        assert_eq!(file_name("bücher 1.db".as_bytes(), 7), "bücher 1.db");
        for (database, file) in [
            ("../a", "_a%7"),
            ("..", "%7"),
            ("a-wal", "a-wal%7"),
            ("a%1", "a_1%7"),
            ("\x1b[", "__%7"),
        ] {
            assert_eq!(file_name(database.as_bytes(), 7), file);
        }
        assert!(file_name("𝒜".repeat(120).as_bytes(), 7).len() < 240);
    }
}
