//! A file that gets its name when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process;

use dqlitepy_common::destination;

use super::interrupt;

pub struct NewFile {
    file: BufWriter<File>,
    /// The temporary name and the final one; None for a device or a pipe, which is written to directly.
    names: Option<(PathBuf, PathBuf)>,
    is_terminal: bool,
}

impl NewFile {
    pub fn create(path: &Path) -> io::Result<Self> {
        let Some(path) = destination::replaceable(path)? else {
            let file = open_stream(path)?;
            return Ok(Self {
                is_terminal: file.is_terminal(),
                file: BufWriter::new(file),
                names: None,
            });
        };
        let existing = fs::metadata(&path).ok();
        let name = path.file_name().ok_or(io::ErrorKind::IsADirectory)?;
        let unfinished = path.with_file_name(format!(".{}.{}.part", name.to_string_lossy(), process::id()));
        let file = File::create_new(&unfinished).map_err(|error| destination::explain(&path, error))?;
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

/// Shares the descriptor of stdout or stderr if `path` means it. A second position in a redirected file would overwrite output.
fn open_stream(path: &Path) -> io::Result<File> {
    let wanted = fs::metadata(path)?;
    let is_wanted = |file: &File| {
        file.metadata()
            .is_ok_and(|it| (it.dev(), it.ino()) == (wanted.dev(), wanted.ino()))
    };
    let standard = [io::stdout().as_fd(), io::stderr().as_fd()].map(|it| it.try_clone_to_owned());
    let shared = standard.into_iter().flatten().map(File::from).find(is_wanted);
    shared.map_or_else(
        || OpenOptions::new().write(true).append(wanted.is_file()).open(path),
        Ok,
    )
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
