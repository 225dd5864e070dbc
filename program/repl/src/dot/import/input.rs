//! The file of an import as lines of UTF-8. It can be read several times, also if it comes from a pipe.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::is_interrupted;
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::{encoding, line};
use crate::sql;

pub(super) struct Input {
    file: File,
    pub(super) size: u64,
    encoding: &'static Encoding,
}

impl Input {
    /// Opens a file, or the output of a command after `|`.
    pub(super) fn open(path: &str) -> Result<Self> {
        let is_file = !path.starts_with('|') && Path::new(path).is_file();
        let file = match is_file {
            true => File::open(path),
            false => copy_to_disk(sql::open(path)?),
        };
        let sized = file.and_then(|file| Ok((file.metadata()?.len(), file)));
        let (size, file) = sized.map_err(|error| Failure::new(format!("{path}: {error}")))?;
        Ok(Self {
            file,
            size,
            encoding: UTF_8,
        })
    }

    /// Sets the encoding, or detects it. `notes` receives what was detected.
    pub(super) fn choose_encoding(&mut self, given: Option<&'static Encoding>, notes: &mut Vec<String>) -> Result<()> {
        self.encoding = encoding::choose(BufReader::new(self.rewound()?), self.size, given, notes)?;
        Ok(())
    }

    /// Reads from the beginning. All readers share one position, so the previous one must not be used again.
    pub(super) fn lines(&self) -> Result<Lines<'_>> {
        let decoder = DecodeReaderBytesBuilder::new()
            .encoding(Some(self.encoding).filter(|encoding| *encoding != UTF_8))
            .bom_override(true)
            .utf8_passthru(true)
            .strip_bom(true)
            .build(self.rewound()?);
        Ok(Lines {
            reader: BufReader::with_capacity(64 << 10, Box::new(decoder)),
            encoding: self.encoding,
            number: 0,
            bytes: 0,
        })
    }

    fn rewound(&self) -> Result<&File> {
        (&self.file).rewind().map_err(|error| Failure::new(error.to_string()))?;
        Ok(&self.file)
    }
}

/// Copies a stream into a temporary file without a name.
fn copy_to_disk(mut stream: impl Read) -> io::Result<File> {
    let nanoseconds = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let path = std::env::temp_dir().join(format!("dqlitepy-import-{}-{nanoseconds}", std::process::id()));
    let mut options = OpenOptions::new();
    let created = options.read(true).write(true).create_new(true).mode(0o600).open(&path);
    let mut file = created.map_err(|error| io::Error::other(format!("creating {}: {error}", path.display())))?;
    fs::remove_file(&path)?;
    io::copy(&mut stream, &mut file)?;
    Ok(file)
}

pub(super) struct Lines<'a> {
    reader: BufReader<Box<dyn Read + 'a>>,
    encoding: &'static Encoding,
    /// The number of the last line that was read, and the bytes up to its end.
    pub(super) number: u64,
    pub(super) bytes: u64,
}

impl Lines<'_> {
    /// The next line with its end, which is LF, CR LF or CR.
    pub(super) fn next(&mut self) -> Result<Option<String>> {
        if is_interrupted() {
            return Err(Failure::interrupted());
        }
        let number = self.number + 1;
        let line = line::read(&mut self.reader)
            .map_err(|error| Failure::with_cause(Cause::BadLine, format!("line {number}: {error}")))?;
        if line.is_empty() {
            return Ok(None);
        }
        (self.number, self.bytes) = (number, self.bytes + line.len() as u64);
        // A decoder puts U+FFFD in the place of invalid bytes. Only Unicode files can contain that character themselves.
        let is_unicode = self.encoding.output_encoding() == UTF_8;
        match String::from_utf8(line) {
            Ok(line) if line.contains('\0') => Err(Failure::with_cause(
                Cause::BadLine,
                format!("line {number} contains a NUL byte. What to do: check that this is a text file"),
            )),
            Ok(line) if is_unicode || !line.contains('\u{fffd}') => Ok(Some(line)),
            _ => Err(Failure::with_cause(
                Cause::BadLine,
                format!(
                    "line {number} is not {}. What to do: name the file's encoding with --encoding",
                    self.encoding.name()
                ),
            )),
        }
    }
}
