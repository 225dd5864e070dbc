//! Opens text files, and reads scripts in blocks of whole lines.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::{Class, pieces};
use encoding_rs_io::DecodeReaderBytesBuilder;
use memchr::memrchr;

use super::splitter::with_unix_line_ends;

/// Bytes of one read.
const BLOCK: usize = 64 << 10;

/// Opens a file, or starts a command after `|` to read its output. The error names it.
pub(crate) fn open(path: &str) -> Result<Box<dyn Read>> {
    let failed = |error: io::Error| Failure::new(format!("{path}: {error}"));
    if let Some(command) = path.strip_prefix('|') {
        let child = Command::new("sh").arg("-c").arg(command).stdout(Stdio::piped()).spawn();
        return Ok(Box::new(Output(child.map_err(failed)?)));
    }
    let file = File::open(path).map_err(failed)?;
    if file.metadata().map_err(failed)?.is_dir() {
        return Err(Failure::new(format!("{path} is a directory, not a file")));
    }
    Ok(Box::new(file))
}

/// The output of a command. It ends with an error if the command fails, because it may be incomplete then.
struct Output(Child);

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.stdout.as_mut().map_or(Ok(0), |stdout| stdout.read(buffer))?;
        if count > 0 || buffer.is_empty() {
            return Ok(count);
        }
        match self.0.wait()? {
            status if status.success() => Ok(0),
            status => Err(io::Error::other(format!("the command failed ({status})"))),
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

type ReadLines<'a> = dyn FnMut() -> Result<Option<Vec<u8>>> + 'a;

/// A script. One in UTF-16 is converted, and a byte order mark is left out.
pub struct Source {
    name: String,
    reader: Box<dyn Read>,
    /// The beginning of a line whose end has not been read yet.
    partial: Vec<u8>,
    block: Vec<u8>,
    /// The script's regular file, which can be read twice; None for a pipe.
    file: Option<File>,
    /// The results of the reads that `look_ahead` has made on a pipe.
    held: VecDeque<Option<Vec<u8>>>,
}

impl Source {
    pub fn open(path: &str) -> Result<Self> {
        let is_file = !path.starts_with('|') && Path::new(path).is_file();
        let file = is_file.then(|| File::open(path).ok()).flatten();
        Ok(Self {
            file,
            ..Self::new(path, open(path)?)
        })
    }

    pub fn stdin() -> Self {
        let file = io::stdin().as_fd().try_clone_to_owned().ok().map(File::from);
        let file = file.filter(|it| it.metadata().is_ok_and(|found| found.is_file()));
        Self {
            file,
            ..Self::new("stdin", io::stdin())
        }
    }

    fn new(name: &str, input: impl Read + 'static) -> Self {
        let reader = DecodeReaderBytesBuilder::new()
            .bom_override(true)
            .utf8_passthru(true)
            .strip_bom(true)
            .build(input);
        Self {
            name: name.to_owned(),
            reader: Box::new(reader),
            partial: Vec::new(),
            block: vec![0; BLOCK],
            file: None,
            held: VecDeque::new(),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn is_pipe(&self) -> bool {
        self.file.is_none()
    }

    /// Lets `examine` read lines, which `read_lines` then returns again. Call it before the first read.
    pub(super) fn look_ahead<T>(&mut self, examine: impl FnOnce(&mut ReadLines<'_>) -> Result<T>) -> Result<T> {
        let Some(mut file) = self.file.as_ref() else {
            let mut held = VecDeque::new();
            let found = examine(&mut || self.read_lines().inspect(|lines| held.push_back(lines.clone())));
            self.held = held;
            return found;
        };
        let failed = |error| Failure::new(format!("{}: {error}", self.name));
        let start = file.stream_position().map_err(failed)?;
        let mut copy = Self::new(&self.name, file.try_clone().map_err(failed)?);
        let found = examine(&mut || copy.read_lines());
        file.seek(SeekFrom::Start(start)).map_err(failed)?;
        found
    }

    /// Returns the whole lines that have arrived, at least one; None at the end. CR LF becomes LF, also inside a string, as in
    /// sqlite3.
    pub fn read_lines(&mut self) -> Result<Option<Vec<u8>>> {
        if let Some(lines) = self.held.pop_front() {
            return Ok(lines);
        }
        let mut lines = std::mem::take(&mut self.partial);
        loop {
            let before = lines.len();
            let read = self.reader.read(&mut self.block);
            lines.extend_from_slice(&self.block[..read.as_ref().map_or(0, |count| *count)]);
            match read {
                Ok(0) if hides_statements(&lines) => {
                    return Err(Failure::new(format!(
                        "{}: its lines end with CR alone, so a comment would hide the statements after it. What to do: convert it \
                         with tr '\\r' '\\n'",
                        self.name
                    )));
                }
                Ok(0) => return Ok((!lines.is_empty()).then_some(lines)),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return Err(Failure::new(format!("{}: {error}", self.name)));
                }
                _ => {}
            }
            if let Some(end) = memrchr(b'\n', &lines[before..]) {
                self.partial = lines.split_off(before + end + 1);
                return Ok(Some(with_unix_line_ends(lines)));
            }
        }
    }
}

/// Returns true if a text without LF has a comment that continues after a CR.
fn hides_statements(text: &[u8]) -> bool {
    let hides = |comment: &[u8]| comment.trim_ascii_end().contains(&b'\r');
    let is_comment = |bytes: &[u8]| bytes.starts_with(b"--");
    (text.starts_with(b"#") && hides(text)) || pieces(text).any(|(_, bytes)| is_comment(bytes) && hides(bytes))
}

/// Doubles the CR of each CR LF in the strings and names of a statement, so that they are unchanged after a `Source` has read it.
pub(crate) fn protect_line_ends(sql: &[u8]) -> Cow<'_, [u8]> {
    if !sql.contains(&b'\r') {
        return sql.into();
    }
    let mut protected = Vec::new();
    for (class, bytes) in pieces(sql) {
        for (at, byte) in bytes.iter().enumerate() {
            if matches!(class, Class::String | Class::Quoted) && bytes[at..].starts_with(b"\r\n") {
                protected.push(b'\r');
            }
            protected.push(*byte);
        }
    }
    protected.into()
}
