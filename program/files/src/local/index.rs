//! Remembers which stored entries this host has, in memory and in the file `run.files` of the data directory.
//!
//! The file is a log, and is rarely flushed. Whatever it loses only makes the host compare more files, and set outdated ones
//! aside where it would have deleted them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlitepy_folder::protocol::{TEMPORARY_PREFIX, is_same_file};

use crate::file::entry::{Content, Entry, Known};
use crate::file::tree::parent;
use crate::ordering::busy::decode;
use crate::stored::store::Position;

pub const INDEX_FILE: &str = "run.files";
/// The kinds of records.
const SETTINGS: u8 = b'S';
const POSITION: u8 = b'P';
const ENTRY: u8 = b'E';
const REMOVAL: u8 = b'R';
/// The marks around a flush are written as removals of these paths, which no file can have.
const FLUSH_BEGUN: &[u8] = b"/flush begun";
const FLUSH_ENDED: &[u8] = b"/flush ended";

#[derive(Default)]
pub(crate) struct Index {
    entries: BTreeMap<Arc<Path>, Known>,
    inodes: BTreeSet<(u64, Arc<Path>)>,
    /// The paths of each content and of each set of hard links, by their ids. Callers compare the entries.
    relatives: BTreeSet<(i64, Arc<Path>)>,
    pub(crate) position: Position,
    /// The claim under which this host was last active.
    pub(crate) writer: i64,
    /// The host has not booted since then, so its folder has lost nothing.
    pub(crate) is_intact: bool,
    /// The program has ended with all of its changes stored. So what the next `run` misses was not deleted by the program.
    pub(crate) is_finished: bool,
    /// The fingerprint of the volumes that had stored files when the program last ran here, or 0 in a file of 0.10.
    pub(crate) volumes: u64,
    /// How many file systems were mounted in the folder then, at most. 0.10 knows only this number.
    pub(crate) volume_count: u8,
    /// The folder may have lost writes in a boot, and has not been repaired yet.
    pub(crate) has_booted: bool,
    /// The paths whose files may not be on the disk, each with whether the running flush includes it (`checkpoint.rs`).
    unflushed: BTreeMap<Arc<Path>, bool>,
    /// The patterns of `--files` at that time or at the first start, and those of `--except`.
    pub(crate) files: Vec<String>,
    pub(crate) except: Vec<String>,
    /// The kernel's boot id, and the stamp of the folder.
    circumstances: [String; 2],
    directory: PathBuf,
    /// None if the file has to be written anew.
    log: Option<BufWriter<File>>,
    records: usize,
}

impl Index {
    pub(crate) fn load(directory: &Path, folder: String) -> Self {
        let mut index = Self {
            directory: directory.to_owned(),
            ..Self::default()
        };
        if let Ok(mut file) = File::open(directory.join(INDEX_FILE)).map(BufReader::new) {
            while index.replay(&mut file).is_some() {}
        }
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        index.has_booted = boot.is_empty() || boot != index.circumstances[0];
        index.is_intact &= !index.has_booted;
        // A new folder may have the defaults of a container's image, which must not pass for the program's changes.
        if !is_same_file(&folder, &index.circumstances[1]) {
            index.writer = 0;
        }
        index.circumstances = [boot, folder];
        index
    }

    /// Has the unflushed and the busy files read. A power failure may have kept their times and lost their content.
    pub(crate) fn distrust(&mut self, is_busy: impl Fn(u64) -> bool) {
        for (path, known) in &mut self.entries {
            if self.unflushed.contains_key(path) || is_busy(known.inode) {
                known.changed = 0;
            }
        }
    }

    pub(crate) fn end_repair(&mut self) {
        if std::mem::take(&mut self.has_booted) {
            self.log = None;
            self.save();
        }
    }

    pub(crate) fn is_unflushed(&self, path: &Path) -> bool {
        self.unflushed.contains_key(path)
    }

    pub(crate) fn unflushed(&self) -> Vec<Arc<Path>> {
        self.unflushed.keys().cloned().collect()
    }

    pub(crate) fn awaits_flush(&self) -> bool {
        !self.unflushed.is_empty()
    }

    pub(crate) fn begin_flush(&mut self) {
        self.unflushed.values_mut().for_each(|is_included| *is_included = true);
        self.log.take_if(|log| write(log, REMOVAL, &[], FLUSH_BEGUN).is_err());
    }

    pub(crate) fn end_flush(&mut self) {
        self.unflushed.retain(|_, is_included| !*is_included);
        self.log.take_if(|log| write(log, REMOVAL, &[], FLUSH_ENDED).is_err());
    }

    pub(crate) fn inodes(&self) -> impl Iterator<Item = u64> {
        self.inodes.iter().map(|it| it.0)
    }

    pub(crate) fn get(&self, path: &Path) -> Option<Known> {
        self.entries.get(path).copied()
    }

    pub(crate) fn after<'a>(&'a self, path: &Path) -> impl Iterator<Item = (&'a Arc<Path>, &'a Known)> + use<'a> {
        self.entries.range::<Path, _>((Bound::Excluded(path), Bound::Unbounded))
    }

    pub(crate) fn below(&self, directory: &Path) -> Vec<Arc<Path>> {
        self.after(directory)
            .map(|(path, _)| Arc::clone(path))
            .take_while(|path| path.starts_with(directory))
            .collect()
    }

    /// Returns the entries at a path and below it, each directory before its content.
    pub(crate) fn tree<'a>(&'a self, top: &'a Path) -> impl Iterator<Item = (Arc<Path>, Known)> {
        let later = self.entries.range::<Path, _>((Bound::Included(top), Bound::Unbounded));
        later
            .take_while(move |(path, _)| path.starts_with(top))
            .map(|(path, known)| (Arc::clone(path), *known))
    }

    pub(crate) fn names_of(&self, inode: u64) -> impl Iterator<Item = &Arc<Path>> {
        let first: (u64, Arc<Path>) = (inode, Path::new("").into());
        self.inodes
            .range(first..)
            .take_while(move |it| it.0 == inode && inode != 0)
            .map(|it| &it.1)
    }

    /// Returns the paths that may have this content or link.
    pub(crate) fn with_id(&self, id: i64) -> impl Iterator<Item = (&Path, Known)> {
        let first: (i64, Arc<Path>) = (id, Path::new("").into());
        let paths = self.relatives.range(first..).take_while(move |it| it.0 == id);
        paths.filter_map(|(_, path)| Some((&**path, self.get(path)?)))
    }

    /// Returns whether a change of this content would concern no other file.
    pub(crate) fn is_sole_user(&self, content: Content, inode: u64) -> bool {
        self.with_id(content.id).all(|(_, known)| known.inode == inode)
    }

    pub(crate) fn set(&mut self, path: &Path, known: Option<Known>) {
        if let Some((path, former)) = self.entries.remove_entry(path) {
            for id in shared_ids(former.entry) {
                self.relatives.remove(&(id, Arc::clone(&path)));
            }
            self.unflushed.remove(&path);
            if known.is_none() {
                self.unflushed.insert(parent(&path).into(), false);
            }
            self.inodes.remove(&(former.inode, path));
        }
        if let Some(known) = known {
            let path: Arc<Path> = path.into();
            self.unflushed.insert(Arc::clone(&path), false);
            self.inodes.insert((known.inode, Arc::clone(&path)));
            self.relatives
                .extend(shared_ids(known.entry).map(|id| (id, Arc::clone(&path))));
            self.entries.insert(path, known);
        }
        self.records += 1;
        self.log.take_if(|log| write_entry(log, path, known.as_ref()).is_err());
    }

    pub(crate) fn forget(&mut self, is_unwanted: impl Fn(&Path) -> bool) {
        for path in self.below(Path::new("")).iter().filter(|path| is_unwanted(path)) {
            self.set(path, None);
        }
    }

    /// Writes the position. After a failure the next call writes everything.
    pub(crate) fn save(&mut self) {
        self.records += 1;
        let log = self
            .log
            .take()
            .filter(|_| self.records < 3 * self.entries.len() + 10_000);
        let Position { origin, head, stamp } = self.position;
        self.log = log.or_else(|| self.rewrite().ok());
        let numbers = [origin, head, stamp, self.writer];
        let may_be_ahead = self.is_intact && !self.is_finished;
        let bytes = [
            &self.volumes.to_le_bytes()[..],
            &[may_be_ahead.into(), self.volume_count],
        ]
        .concat();
        self.log.take_if(|log| {
            write(log, POSITION, &numbers, &bytes)
                .and_then(|()| log.flush())
                .is_err()
        });
    }

    /// Brings what `save` has written to the disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.log.as_ref().map_or(Ok(()), |log| log.get_ref().sync_data())?;
        File::open(&self.directory)?.sync_all()
    }

    pub(crate) fn set_patterns(&mut self, files: &[String]) {
        if self.files != files {
            (self.files, self.log) = (files.to_vec(), None);
        }
    }

    fn rewrite(&mut self) -> io::Result<BufWriter<File>> {
        let (file, draft) = tempfile::NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, &self.directory)?.into_parts();
        let mut log = BufWriter::new(file);
        let mut circumstances = self.circumstances.clone();
        // A process that ends before the repair leaves it to the next one.
        if self.has_booted {
            circumstances[0].clear();
        }
        let texts = [&circumstances[..], &self.files[..], &self.except[..]]
            .concat()
            .join("\0");
        write(&mut log, SETTINGS, &[self.files.len() as i64], texts.as_bytes())?;
        let groups = [
            (None, &[FLUSH_BEGUN, FLUSH_ENDED][..]),
            (Some(&true), &[FLUSH_BEGUN]),
            (Some(&false), &[]),
        ];
        for (state, marks) in groups {
            for (path, known) in self.entries.iter().filter(|it| self.unflushed.get(it.0) == state) {
                write_entry(&mut log, path, Some(known))?;
            }
            marks.iter().try_for_each(|mark| write(&mut log, REMOVAL, &[], mark))?;
        }
        log.flush()?;
        draft.persist(self.directory.join(INDEX_FILE))?;
        self.records = self.entries.len();
        Ok(log)
    }

    fn replay(&mut self, file: &mut impl Read) -> Option<()> {
        let mut header = [0; 5];
        file.read_exact(&mut header).ok()?;
        let [kind, count, low, middle, high] = header;
        let mut body = vec![0; 8 * usize::from(count) + u32::from_le_bytes([low, middle, high, 0]) as usize + 1];
        file.read_exact(&mut body).ok()?;
        let (numbers, bytes) = body.strip_suffix(b"\n")?.split_at(8 * usize::from(count));
        match (kind, &decode(numbers, i64::from_le_bytes)[..]) {
            (SETTINGS, &[files]) => {
                let mut texts = str::from_utf8(bytes).ok()?.split('\0').map(str::to_owned);
                self.circumstances = [texts.next()?, texts.next()?];
                self.files = texts.by_ref().take(files as usize).collect();
                self.except = texts.collect();
            }
            (POSITION, &[origin, head, stamp, writer]) => {
                (self.position, self.writer) = (Position { origin, head, stamp }, writer);
                let [volumes @ .., is_intact, count]: [u8; 10] = bytes.try_into().unwrap_or_default();
                self.is_intact = is_intact == 1;
                (self.volumes, self.volume_count) = (u64::from_le_bytes(volumes), count);
            }
            (ENTRY, &[mode, user, group, modified, id, size, link, inode, changed]) => {
                let (hash, path) = bytes.split_first_chunk::<32>()?;
                let [mode, user, group] = [mode, user, group].map(|number| number as u32);
                let entry = Entry {
                    mode,
                    user,
                    group,
                    modified,
                    content: Content { id, size, hash: *hash },
                    link,
                };
                self.set(
                    OsStr::from_bytes(path).as_ref(),
                    Some(Known {
                        entry,
                        inode: inode as u64,
                        changed,
                    }),
                );
            }
            (REMOVAL, []) if bytes == FLUSH_BEGUN => self.begin_flush(),
            (REMOVAL, []) if bytes == FLUSH_ENDED => self.end_flush(),
            (REMOVAL, []) => self.set(OsStr::from_bytes(bytes).as_ref(), None),
            _ => return None,
        }
        Some(())
    }
}

/// Returns true if the index in the data directory has the path. Reads the whole index.
pub fn is_indexed(directory: &Path, path: &str) -> bool {
    Index::load(directory, String::new()).get(path.as_ref()).is_some()
}

fn shared_ids(Entry { content, link, .. }: Entry) -> impl Iterator<Item = i64> {
    [content.id, link].into_iter().filter(|id| *id != 0)
}

fn write_entry(log: &mut impl Write, path: &Path, known: Option<&Known>) -> io::Result<()> {
    let path = path.as_os_str().as_bytes();
    let Some(&Known { entry, inode, changed }) = known else {
        return write(log, REMOVAL, &[], path);
    };
    let numbers = [&entry.numbers()[..], &[inode as i64, changed]].concat();
    write(log, ENTRY, &numbers, &[&entry.content.hash[..], path].concat())
}

fn write(log: &mut impl Write, kind: u8, numbers: &[i64], bytes: &[u8]) -> io::Result<()> {
    let [low, middle, high, ..] = bytes.len().to_le_bytes();
    log.write_all(&[kind, numbers.len() as u8, low, middle, high])?;
    numbers
        .iter()
        .try_for_each(|number| log.write_all(&number.to_le_bytes()))?;
    log.write_all(bytes)?;
    log.write_all(b"\n")
}
