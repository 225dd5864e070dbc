//! The folder of `changes --state`, from which a consumer resumes.
//!
//! | file, after `dqlitepy-` | content |
//! | --- | --- |
//! | `copy` | a header, and the pages of the last state |
//! | `incoming` | the changed pages that are being read |
//! | `step` | `incoming` once it is complete: a header, the pages, and each one's number and block |
//! | `lines` | the JSON of that step |
//!
//! Renaming `incoming` to `step` commits a step. As long as `step` exists, each start applies and delivers it again.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlitepy::{PAGE_SIZE, Version};
use dqlitepy_base::failure::{Failure, Result, file_failed};
use serde_json::{Value, json};

use crate::states::mirror::{Mirror, block_offset};

const FORMAT: u64 = 1;
const COPY: &str = "dqlitepy-copy";
const INCOMING: &str = "dqlitepy-incoming";
const STEP: &str = "dqlitepy-step";
const LINES: &str = "dqlitepy-lines";

/// Describes a state of the database.
#[derive(Clone, Default)]
pub(super) struct Header {
    /// The name or path that the user follows.
    pub(super) followed: String,
    /// The digest of the chosen tables.
    pub(super) selection: String,
    pub(super) cluster: String,
    /// The name in the cluster. Under `run`, a rename gives a path another database.
    pub(super) database: String,
    pub(super) version: Version,
    pub(super) pages: u32,
    /// The number of the last step that had lines; 0 before the first one.
    pub(super) step: u64,
}

impl Header {
    pub(super) fn position(&self) -> String {
        format!("{}/{}/{}", self.cluster, self.database, self.version.index)
    }

    fn write(&self, file: &File, blocks: u32) -> io::Result<()> {
        let json = json!({
            "format": FORMAT, "followed": self.followed, "cluster": self.cluster, "database": self.database,
            "lineage": self.version.lineage, "index": self.version.index, "pages": self.pages, "step": self.step, "blocks": blocks,
            "selection": self.selection,
        });
        let mut block = [b' '; PAGE_SIZE];
        serde_json::to_writer(&mut block[..], &json)
            .map_err(|_| io::Error::other("the database's path is too long"))?;
        file.write_all_at(&block, 0)
    }

    /// Also returns the number of pages in the file.
    fn read(file: &File) -> io::Result<(Self, u32)> {
        let (mut block, size) = ([0; PAGE_SIZE], file.metadata()?.len());
        let mut parse = || {
            file.read_exact_at(&mut block, 0).ok()?;
            let json: Value = serde_json::from_slice(&block).ok()?;
            let (text, number) = (
                |key: &str| json[key].as_str().map(str::to_owned),
                |key: &str| json[key].as_u64(),
            );
            let header = Self {
                followed: text("followed")?,
                selection: text("selection")?,
                cluster: text("cluster")?,
                database: text("database")?,
                version: Version {
                    lineage: number("lineage")?,
                    index: number("index")?,
                },
                pages: number("pages")?.try_into().ok()?,
                step: number("step")?,
            };
            let blocks: u32 = number("blocks")?.try_into().ok()?;
            (json["format"] == FORMAT && size >= block_offset(blocks.checked_add(1)?)).then_some((header, blocks))
        };
        parse().ok_or_else(|| {
            io::Error::other(
                "it is damaged, or a later release has written it. What to do: use a new folder with --initial",
            )
        })
    }
}

pub(super) struct State {
    pub(super) path: PathBuf,
    /// Holds the lock.
    folder: File,
    /// Describes the copy, or the step while there is one.
    pub(super) header: Header,
    pub(super) mirror: Mirror,
    has_step: bool,
}

fn open(path: PathBuf, truncate: bool) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(truncate)
        .mode(0o600)
        .open(path)
}

impl State {
    pub(super) fn open(path: &Path, followed: &str, selection: String) -> Result<Self> {
        let mut state = Self::load(path).map_err(file_failed(path))?;
        if state.header.step > 0 && state.header.followed != followed {
            return Err(Failure::new(format!(
                "{} belongs to the database {}. What to do: give each consumer a folder of its own",
                path.display(),
                state.header.followed
            )));
        }
        // The copy advances for all tables, so changes that one start leaves out would never be reported.
        if state.header.step > 0 && state.header.selection != selection {
            return Err(Failure::new(format!(
                "{} follows other tables. What to do: repeat --table and --inner-tables as at its first start, or use a new folder",
                path.display()
            )));
        }
        state.header.selection = selection;
        Ok(state)
    }

    fn load(path: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        if let Ok(parent) = File::open(path.join("..")) {
            let _ = parent.sync_all();
        }
        let folder = File::open(path)?;
        folder.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => io::Error::other("another `dqlitepy changes` uses this folder"),
            fs::TryLockError::Error(error) => error,
        })?;
        let (copy, has_step) = (open(path.join(COPY), false)?, path.join(STEP).try_exists()?);
        let overlay = open(path.join(if has_step { STEP } else { INCOMING }), !has_step)?;
        let (header, blocks) = match has_step {
            true => Header::read(&overlay)?,
            false if copy.metadata()?.len() == 0 => Default::default(),
            false => (Header::read(&copy)?.0, 0),
        };
        let mut index = vec![[[0; 4]; 2]; blocks as usize];
        overlay.read_exact_at(index.as_flattened_mut().as_flattened_mut(), block_offset(blocks + 1))?;
        let mut mirror = Mirror::new(copy, header.pages, overlay);
        mirror.blocks = index
            .into_iter()
            .map(|entry| entry.map(u32::from_be_bytes).into())
            .collect();
        Ok(Self {
            path: path.to_owned(),
            folder,
            header,
            mirror,
            has_step,
        })
    }

    /// Returns how long the committed step has waited for its delivery, if there is one.
    pub(super) fn step_age(&self) -> Option<Duration> {
        fs::metadata(self.path.join(STEP)).ok()?.modified().ok()?.elapsed().ok()
    }

    /// Creates the file for the next step's lines.
    pub(super) fn create_lines(&self) -> io::Result<File> {
        // A command that a killed process has started may still read the previous file.
        match fs::remove_file(self.path.join(LINES)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => open(self.path.join(LINES), true),
        }
    }

    /// Makes the mirror's next state and its lines durable.
    pub(super) fn commit(&mut self, header: Header, lines: &File) -> io::Result<()> {
        let Mirror { overlay, blocks, .. } = &self.mirror;
        let index: Vec<_> = blocks
            .iter()
            .map(|(page, block)| [*page, *block].map(u32::to_be_bytes))
            .collect();
        overlay.write_all_at(
            index.as_flattened().as_flattened(),
            block_offset(index.len() as u32 + 1),
        )?;
        header.write(overlay, index.len() as u32)?;
        overlay.sync_data()?;
        lines.sync_data()?;
        fs::rename(self.path.join(INCOMING), self.path.join(STEP))?;
        (self.header, self.has_step) = (header, true);
        Ok(())
    }

    /// Applies the committed step, if there is one, and passes the file with its lines to `deliver`.
    pub(super) fn finish(&mut self, deliver: impl FnOnce(&Path, &Header) -> Result<()>) -> Result<()> {
        if !self.has_step {
            return Ok(());
        }
        let (path, lines) = (self.path.clone(), self.path.join(LINES));
        self.apply().map_err(file_failed(&path))?;
        if fs::metadata(&lines).map_err(file_failed(&lines))?.len() > 0 {
            deliver(&lines, &self.header)?;
        }
        self.remove_step().map_err(file_failed(&path))
    }

    fn apply(&mut self) -> io::Result<()> {
        self.folder.sync_all()?;
        self.mirror.apply(self.header.pages)?;
        self.header.write(&self.mirror.copy, self.header.pages)?;
        self.mirror.copy.sync_data()
    }

    fn remove_step(&mut self) -> io::Result<()> {
        fs::remove_file(self.path.join(STEP))?;
        // Otherwise a power loss could pair this step with the next one's lines.
        self.folder.sync_all()?;
        fs::remove_file(self.path.join(LINES))?;
        (self.mirror.overlay, self.has_step) = (open(self.path.join(INCOMING), true)?, false);
        Ok(())
    }
}
