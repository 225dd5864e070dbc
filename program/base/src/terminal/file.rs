//! A file that gets its name when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process;

use super::interrupt;

pub struct NewFile {
    file: BufWriter<File>,
    /// The temporary name and the final one; None for a device or a pipe, which is written to directly.
    names: Option<(PathBuf, PathBuf)>,
    is_terminal: bool,
}

impl NewFile {
    pub fn create(path: &Path) -> io::Result<Self> {
        // A symbolic link stays one.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let existing = fs::metadata(&path).ok();
        if existing.as_ref().is_some_and(|found| !found.is_file()) {
            let file = OpenOptions::new().write(true).open(&path)?;
            return Ok(Self {
                is_terminal: file.is_terminal(),
                file: BufWriter::new(file),
                names: None,
            });
        }
        let name = path.file_name().ok_or(io::ErrorKind::IsADirectory)?;
        let unfinished = path.with_file_name(format!(".{}.{}.part", name.to_string_lossy(), process::id()));
        let file = OpenOptions::new().write(true).create_new(true).open(&unfinished)?;
        interrupt::remember(unfinished.clone());
        let new = Self {
            file: BufWriter::new(file),
            names: Some((unfinished, path)),
            is_terminal: false,
        };
        if let Some(existing) = existing {
            new.file.get_ref().set_permissions(existing.permissions())?;
        }
        Ok(new)
    }

    pub fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Brings everything to the disk and gives the file its name.
    pub fn finish(mut self) -> io::Result<()> {
        self.file.flush()?;
        let Some((unfinished, path)) = &self.names else {
            return Ok(());
        };
        self.file.get_ref().sync_all()?;
        fs::rename(unfinished, path)?;
        interrupt::forget(unfinished);
        self.names = None;
        Ok(())
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if let Some((unfinished, _)) = &self.names {
            let _ = fs::remove_file(unfinished);
            interrupt::forget(unfinished);
        }
    }
}
