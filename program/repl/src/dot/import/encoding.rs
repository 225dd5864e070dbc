//! Detects the encoding of a file: UTF-8, UTF-16, or Windows-1252. Any other one has to be named.

use std::io::BufRead;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::is_interrupted;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use super::line;

/// Bytes of lines that are not UTF-8, from which the encoding is guessed.
const SAMPLE: usize = 64 << 10;
/// With fewer bytes above 127 the detector's guess is not reliable.
const ENOUGH_EVIDENCE: usize = 8;

/// The first bytes of files that are mistaken for CSV, and what to do with them.
const NOT_TEXT: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "an .xlsx, .ods or .zip file. What to do: save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an .xls file. What to do: save it as CSV"),
    (b"\x1f\x8b", "compressed. What to do: .import '|zcat FILE' TABLE"),
    (b"SQLite format 3\0", "a SQLite file. What to do: use .restore"),
    (b"\xff\xfe\0\0", "UTF-32. What to do: convert it with iconv -t UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32. What to do: convert it with iconv -t UTF-8"),
];

/// Returns the encoding of the byte order mark, else the given one, else the detected one.
pub(super) fn choose(
    mut file: impl BufRead,
    size: u64,
    given: Option<&'static Encoding>,
    notes: &mut Vec<String>,
) -> Result<&'static Encoding> {
    let start = file.fill_buf().map_err(|error| Failure::new(error.to_string()))?;
    if let Some((_, what)) = NOT_TEXT.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(Failure::new(format!("this is {what}")));
    }
    let marked = Encoding::for_bom(start).map(|(encoding, _)| encoding);
    if let (Some(marked), Some(given)) = (marked, given)
        && marked != given
    {
        notes.push(format!("detected the byte order mark of {}", marked.name()));
    }
    let unmarked = || utf_16(start).inspect(|found| notes.push(format!("detected the encoding {}", found.name())));
    match marked.or(given).or_else(unmarked) {
        Some(encoding) if [UTF_16LE, UTF_16BE].contains(&encoding) && size % 2 == 1 => {
            Err(Failure::new("the file ends in the middle of a UTF-16 character"))
        }
        Some(encoding) => Ok(encoding),
        None => single_bytes(file, notes),
    }
}

/// In UTF-16 every second byte of separators, digits and Latin letters is zero.
fn utf_16(start: &[u8]) -> Option<&'static Encoding> {
    let zeros = |first: usize| start.iter().skip(first).step_by(2).filter(|byte| **byte == 0).count();
    [(UTF_16LE, zeros(1)), (UTF_16BE, zeros(0))]
        .into_iter()
        .find(|(_, zeros)| zeros * 4 > start.len())
        .map(|(encoding, _)| encoding)
}

/// Reads the whole file, because its only accent may be in the last line.
fn single_bytes(mut file: impl BufRead, notes: &mut Vec<String>) -> Result<&'static Encoding> {
    let (mut first_valid, mut first_invalid, mut sample) = (None, None, Vec::new());
    for number in 1_u64.. {
        let line = line::read(&mut file)
            .map_err(|error| Failure::with_cause(Cause::BadLine, format!("line {number}: {error}")))?;
        if line.is_empty() {
            break;
        }
        if is_interrupted() {
            return Err(Failure::interrupted());
        }
        if str::from_utf8(&line).is_err() {
            first_invalid.get_or_insert(number);
            sample.extend(line.iter().chain(b"\n").take(SAMPLE.saturating_sub(sample.len())));
        } else if !line.is_ascii() {
            first_valid.get_or_insert(number);
        }
    }
    let Some(invalid) = first_invalid else { return Ok(UTF_8) };
    if let Some(valid) = first_valid {
        return Err(Failure::with_cause(
            Cause::BadLine,
            format!(
                "line {invalid} is not UTF-8, but line {valid} is. What to do: repair the file, or name its encoding with --encoding"
            ),
        ));
    }
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&sample, true);
    let guess = detector.guess(None, Utf8Detection::Deny);
    let text = WINDOWS_1252.decode_without_bom_handling(&sample).0;
    let word = text
        .split(|c: char| c.is_ascii() && !c.is_ascii_alphabetic())
        .find(|word| !word.is_ascii());
    let word: String = word.unwrap_or_default().chars().take(30).collect();
    let is_other = guess.decode_without_bom_handling(&sample).0 != text;
    let is_sure = sample.iter().filter(|byte| !byte.is_ascii()).count() >= ENOUGH_EVIDENCE;
    if is_western(&text) && !(is_other && is_sure) {
        notes.push(format!(
            "detected the encoding Windows-1252 (\"{word}\" in line {invalid})"
        ));
        return Ok(WINDOWS_1252);
    }
    Err(Failure::with_cause(
        Cause::BadLine,
        format!(
            "line {invalid} is not UTF-8, and the file does not look like Windows-1252. What to do: name its encoding, such as \
         --encoding {}, or convert it with iconv -t UTF-8",
            if is_other {
                guess.name()
            } else {
                "macintosh or windows-1252"
            }
        ),
    ))
}

/// Other encodings, read as Windows-1252, give control characters, words of accents only, or symbols inside words.
fn is_western(text: &str) -> bool {
    let chars: Vec<char> = text.chars().collect();
    let is_symbol = |c: char| !c.is_ascii() && !c.is_alphabetic() && !"’‘´–—…·°×®™\u{a0}\u{ad}".contains(c);
    let is_misplaced = |a: char, b: char| a.is_ascii_lowercase() && "ŠŽŸŒƒˆ".contains(b);
    !chars.iter().any(|c| !c.is_ascii() && c.is_control())
        && !chars
            .windows(4)
            .any(|run| run.iter().all(|c| !c.is_ascii()) && run.iter().filter(|c| c.is_alphabetic()).count() > 2)
        && !chars
            .windows(3)
            .any(|w| w[0].is_alphabetic() && is_symbol(w[1]) && w[2].is_alphabetic())
        && !chars.windows(2).any(|pair| is_misplaced(pair[0], pair[1]))
}
