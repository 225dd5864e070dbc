//! The file of an import as lines of UTF-8. It can be read several times, also if it comes from a pipe.

use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::path::Path;

use dqlitepy_base::failure::{Cause, Failure, Result, file_failed};
use dqlitepy_base::terminal::is_interrupted;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::encoding::{self, Decoded};
use super::line;
use crate::sql;

/// Bytes of one read.
const BLOCK: usize = 64 << 10;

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
            false => {
                let (mut stream, folder) = (sql::open(path)?, std::env::temp_dir());
                let mut copy = tempfile::tempfile_in(&folder).map_err(file_failed(&folder))?;
                io::copy(&mut stream, &mut copy).map(|_| copy)
            }
        };
        let sized = file.and_then(|file| Ok((file.metadata()?.len(), file)));
        let (size, file) = sized.map_err(|error| Failure::new(format!("{path}: {error}")))?;
        Ok(Self {
            file,
            size,
            encoding: UTF_8,
        })
    }

    /// `notes` is told if a byte order mark overrides the `given` encoding.
    pub(super) fn choose_encoding(&mut self, given: Option<&'static Encoding>, notes: &mut Vec<String>) -> Result<()> {
        self.encoding = encoding::choose(BufReader::with_capacity(BLOCK, self.rewound()?), given, notes)?;
        Ok(())
    }

    /// Reads from the beginning. All readers share one position, so the previous one must not be used again.
    pub(super) fn lines(&self) -> Result<Lines<'_>> {
        let file = BufReader::with_capacity(BLOCK, self.rewound()?);
        Ok(Lines {
            reader: BufReader::with_capacity(BLOCK, Decoded::new(file, self.encoding)),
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

pub(super) struct Lines<'a> {
    reader: BufReader<Decoded<BufReader<&'a File>>>,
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
        let text = String::from_utf8(line).ok();
        let problem = match text.filter(|it| !encoding::has_undefined_byte(it, self.encoding)) {
            Some(line) if !line.contains('\0') => return Ok(Some(line)),
            Some(_) => {
                "contains a NUL byte. What to do: check that this is a text file, or say --encoding utf-16le".to_owned()
            }
            None if [UTF_16LE, UTF_16BE].contains(&self.encoding) => format!(
                "is not {}. What to do: check that the file is complete, and the name after --encoding",
                self.encoding.name()
            ),
            None => format!(
                "is not {}. What to do: name the file's encoding, such as --encoding windows-1252 for Western Europe or \
                 windows-1250 for Central Europe, or convert it with iconv -f ENCODING -t UTF-8",
                self.encoding.name()
            ),
        };
        Err(Failure::with_cause(Cause::BadLine, format!("line {number} {problem}")))
    }
}
