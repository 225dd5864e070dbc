//! Converts a file to UTF-8. Its encoding is never guessed, because most texts are valid in several legacy encodings.

use std::io::{self, BufRead, Read};

use dqlitepy_base::failure::{Failure, Result};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// A byte that UTF-8 never contains.
const INVALID: u8 = 0xff;

/// The first bytes of files that are mistaken for CSV, and what to do with them.
const NOT_TEXT: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "an .xlsx, .ods or .zip file. What to do: save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an .xls file. What to do: save it as CSV"),
    (b"\x1f\x8b", "compressed. What to do: .import '|zcat FILE' TABLE"),
    (b"SQLite format 3\0", "a SQLite file. What to do: use .restore"),
    (
        b"\xff\xfe\0\0",
        "UTF-32. What to do: convert it with iconv -f UTF-32 -t UTF-8",
    ),
    (
        b"\0\0\xfe\xff",
        "UTF-32. What to do: convert it with iconv -f UTF-32 -t UTF-8",
    ),
];

/// Returns the encoding of the byte order mark, else the given one, else UTF-8.
pub(super) fn choose(
    mut file: impl BufRead,
    given: Option<&'static Encoding>,
    notes: &mut Vec<String>,
) -> Result<&'static Encoding> {
    let start = file.fill_buf().map_err(|error| Failure::new(error.to_string()))?;
    if let Some((_, what)) = NOT_TEXT.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(Failure::new(format!("this is {what}")));
    }
    let encoding = Encoding::for_bom(start).map_or(given.unwrap_or(UTF_8), |(marked, _)| marked);
    if given.is_some_and(|given| given != encoding) {
        notes.push(format!("detected the byte order mark of {}", encoding.name()));
    }
    if encoding != UTF_8 && encoding.is_ascii_compatible() && looks_like_utf8(start) {
        notes.push(format!(
            "the file looks like UTF-8, but is read as {}. If its names come out wrong, import it without --encoding",
            encoding.name()
        ));
    }
    Ok(encoding)
}

/// Whether the bytes are UTF-8 beyond ASCII. They may end within a character.
fn looks_like_utf8(start: &[u8]) -> bool {
    match std::str::from_utf8(start) {
        Ok(text) => !text.is_ascii(),
        Err(error) => error.error_len().is_none() && !start[..error.valid_up_to()].is_ascii(),
    }
}

/// Whether the text has a byte that its single-byte encoding does not define. Decoders turn such a byte into a control character.
pub(super) fn has_undefined_byte(text: &str, encoding: &'static Encoding) -> bool {
    encoding.is_single_byte() && text.contains(|it| ('\u{80}'..='\u{9f}').contains(&it))
}

/// The text of a file. It ends with `INVALID` at the first bytes that the encoding lacks, so that their line is refused.
///
/// `encoding_rs_io` would put U+FFFD there, which a valid file can contain too.
pub(super) struct Decoded<R> {
    file: R,
    /// None after the end of the text.
    decoder: Option<Decoder>,
}

impl<R> Decoded<R> {
    pub(super) fn new(file: R, encoding: &'static Encoding) -> Self {
        let decoder = Some(encoding.new_decoder_with_bom_removal());
        Self { file, decoder }
    }
}

impl<R: BufRead> Read for Decoded<R> {
    /// `buffer` must have room for a character and `INVALID`, as that of a `BufReader` has.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let room = buffer.len().saturating_sub(1);
        while let Some(decoder) = &mut self.decoder {
            let bytes = self.file.fill_buf()?;
            let is_last = bytes.is_empty();
            let (outcome, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut buffer[..room], is_last);
            self.file.consume(read);
            match outcome {
                DecoderResult::Malformed(..) => {
                    (self.decoder, buffer[written]) = (None, INVALID);
                    return Ok(written + 1);
                }
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty if written == 0 => continue,
                _ => {}
            }
            return Ok(written);
        }
        Ok(0)
    }
}
