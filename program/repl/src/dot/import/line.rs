//! Reads one line of any length. A lack of memory is an error, not the end of the process.

use std::io::{self, BufRead};

/// SQLite's limit for a row.
pub(super) const LONGEST_ROW: usize = 1_000_000_000;

pub(super) const NO_MEMORY: &str = "there is not enough memory for a row of this length";

/// Returns the next line with its end, which is LF, CR LF or CR. It is empty at the end of the file.
pub(super) fn read(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while !matches!(line.last(), Some(b'\n' | b'\r')) {
        let buffer = reader.fill_buf()?;
        let end = buffer.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
        let length = end.map_or(buffer.len(), |at| at + 1);
        if length == 0 {
            return Ok(line);
        }
        if line.len() + length > LONGEST_ROW {
            return Err(io::Error::other("it is longer than a row may be"));
        }
        // One more for the LF after a CR.
        line.try_reserve(length + 1).map_err(|_| io::Error::other(NO_MEMORY))?;
        line.extend_from_slice(&buffer[..length]);
        reader.consume(length);
    }
    if line.ends_with(b"\r") && reader.fill_buf()?.starts_with(b"\n") {
        line.push(b'\n');
        reader.consume(1);
    }
    Ok(line)
}
