//! Divides the lines of a step into the bodies of requests, and signs them. No body is held in memory.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use dqlitepy_backup::clock::Time;
use ring::{digest, hmac};

/// Returns parts of at most `most` bytes. Each ends with a line, unless that line alone is too long: then with a character.
pub(super) fn split(lines: &File, most: u64) -> io::Result<Vec<Range<u64>>> {
    let (size, mut parts, mut start) = (lines.metadata()?.len(), Vec::new(), 0);
    while size - start > most {
        let (mut at, mut line_end, mut character_end) = (start, None, None);
        // The byte after the limit tells whether a character ends there.
        each_chunk(lines, &(start..start + most + 1), |chunk| {
            for byte in chunk {
                if at > start && byte & 0xc0 != 0x80 {
                    character_end = Some(at);
                }
                at += 1;
                if *byte == b'\n' && at <= start + most {
                    line_end = Some(at);
                }
            }
        })?;
        let end = line_end.or(character_end).unwrap_or(start + most);
        parts.push(start..end);
        start = end;
    }
    parts.push(start..size);
    Ok(parts)
}

pub(super) fn read(mut lines: &File, part: &Range<u64>) -> io::Result<impl BufRead> {
    lines.seek(SeekFrom::Start(part.start))?;
    Ok(BufReader::with_capacity(64 << 10, lines.take(part.end - part.start)))
}

fn each_chunk(lines: &File, part: &Range<u64>, mut take: impl FnMut(&[u8])) -> io::Result<()> {
    let mut reader = read(lines, part)?;
    while let chunk @ [_, ..] = reader.fill_buf()? {
        let length = chunk.len();
        take(chunk);
        reader.consume(length);
    }
    Ok(())
}

/// Returns the id, the timestamp and the signature of Standard Webhooks. A part keeps its id within a `series`.
pub(super) fn sign(keys: &[hmac::Key], series: &str, lines: &File, part: &Range<u64>) -> io::Result<[String; 3]> {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(format!("{series} {} ", part.start).as_bytes());
    each_chunk(lines, part, |chunk| hash.update(chunk))?;
    let id = format!("msg_{}", BASE64_URL_SAFE_NO_PAD.encode(hash.finish()));
    let (timestamp, mut signatures) = (Time::now().0 / 1000, Vec::new());
    for key in keys {
        let mut signer = hmac::Context::with_key(key);
        signer.update(format!("{id}.{timestamp}.").as_bytes());
        each_chunk(lines, part, |chunk| signer.update(chunk))?;
        signatures.push(format!("v1,{}", BASE64_STANDARD.encode(signer.sign())));
    }
    Ok([id, timestamp.to_string(), signatures.join(" ")])
}
