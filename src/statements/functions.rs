//! Implements SQLite's trim, instr, replace and unhex in time proportional to the total length of the arguments.
//!
//! SQLite's built-in versions take time proportional to the product of the lengths, and cannot be interrupted. Two texts of a
//! megabyte would block a connection, the write lock and the node's shutdown for hours. These versions give the same results,
//! even for invalid UTF-8; a test in src/engine/sqlite.rs compares them. The caller provides all buffers, so that it can report
//! allocation failures.

use std::iter;

use memchr::{memchr, memchr_iter, memmem};

/// The maximum needle length for a naive substring search. Longer needles use `memmem`, whose setup cost then pays off.
const SHORT_NEEDLE: usize = 32;

fn is_lead_byte(byte: u8) -> bool {
    byte >= 0xc0
}

fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

/// Splits off the first character as SQLite sees it: all continuation bytes after a lead byte belong to it.
fn split_character(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&first, rest) = text.split_first()?;
    let more = rest
        .iter()
        .take_while(|&&byte| is_lead_byte(first) && is_continuation(byte))
        .count();
    Some(text.split_at(1 + more))
}

pub(crate) fn characters(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let (character, rest) = split_character(text)?;
        text = rest;
        Some(character)
    })
}

/// Returns the text before its first NUL byte, where SQLite stops reading some arguments.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    memchr(0, text).map_or(text, |end| &text[..end])
}

/// The set of characters that SQL's `trim` removes. The set is sorted for binary search: first by byte length, then by content,
/// then by position in `trim`'s argument.
///
/// With invalid UTF-8, several characters of the set may match at one position. The one listed first in the argument wins.
pub(crate) struct TrimSet<'a>(&'a [&'a [u8]]);

impl<'a> TrimSet<'a> {
    /// Builds the set of characters to trim from the string `set`. `room` provides the storage, and must have one element per
    /// character of `set`.
    pub(crate) fn new<'s>(set: &'s [u8], room: &'a mut [&'s [u8]]) -> Self {
        room.iter_mut().zip(characters(set)).for_each(|(place, it)| *place = it);
        room.sort_unstable_by_key(|it| (it.len(), *it, it.as_ptr()));
        Self(room)
    }

    /// Checks whether any of the `candidates` is in this set of characters to trim. Returns the byte length of the matching
    /// character, or None if none matches. If several match, the one listed first in `trim`'s argument wins.
    fn first_of<'t>(&self, candidates: impl Iterator<Item = &'t [u8]>) -> Option<usize> {
        let find = |wanted: &[u8]| {
            let at = self.0.partition_point(|it| (it.len(), *it) < (wanted.len(), wanted));
            self.0.get(at).filter(|it| **it == wanted)
        };
        candidates
            .filter_map(find)
            .min_by_key(|it| it.as_ptr())
            .map(|it| it.len())
    }

    pub(crate) fn trim_start<'t>(&self, mut text: &'t [u8]) -> &'t [u8] {
        let longest = self.0.last().map_or(0, |it| it.len());
        while let Some((character, _)) = split_character(&text[..text.len().min(longest)])
            && let Some(length) = self.first_of((1..=character.len()).map(|length| &character[..length]))
        {
            text = &text[length..];
        }
        text
    }

    pub(crate) fn trim_end<'t>(&self, mut text: &'t [u8]) -> &'t [u8] {
        // The start of the last character. To search for it in each round would take quadratic time.
        let mut start = text.len();
        while let Some(last) = text.len().checked_sub(1) {
            if start > last {
                start = text.iter().rposition(|&byte| !is_continuation(byte)).unwrap_or(0);
            }
            let character = is_lead_byte(text[start]).then(|| &text[start..]);
            let Some(length) = self.first_of(iter::once(&text[last..]).chain(character)) else {
                break;
            };
            text = &text[..text.len() - length];
        }
        text
    }
}

/// Returns the offset of `needle` in `text`, or None if it is absent or empty.
fn find(text: &[u8], needle: &[u8]) -> Option<usize> {
    if needle.len() > SHORT_NEEDLE {
        return memmem::find(text, needle);
    }
    memchr_iter(*needle.first()?, text).find(|&at| text[at..].starts_with(needle))
}

/// Returns the 1-based byte position of `needle`, or 0 if it does not occur.
pub(crate) fn instr_in_blob(blob: &[u8], needle: &[u8]) -> usize {
    find(blob, needle).map_or(0, |at| at + 1)
}

/// Returns the 1-based character position of `needle`, or 0 if it does not occur.
pub(crate) fn instr_in_text(text: &[u8], needle: &[u8]) -> usize {
    let found = match needle.first() {
        // SQLite compares at the beginning of the text even though that is in the middle of a character.
        Some(&first) if is_continuation(first) => text.starts_with(needle).then_some(0),
        Some(_) => find(text, needle),
        // In a UTF-16 database a blob of one byte becomes an empty text. SQLite then finds the NUL that ends it.
        None => Some(until_nul(text).len()),
    };
    match found.map(|at| &text[..at]) {
        None => 0,
        Some([]) => 1,
        Some([_, before @ ..]) => 2 + before.iter().filter(|&&byte| !is_continuation(byte)).count(),
    }
}

/// Replaces each `needle` in `text`, and yields the result in pieces for the caller to concatenate. Each item holds the text
/// before a match, and then `replacement`. The last item holds the remaining text and an empty slice.
pub(crate) fn replace<'a>(text: &'a [u8], needle: &[u8], replacement: &'a [u8]) -> impl Iterator<Item = [&'a [u8]; 2]> {
    let mut rest = Some(text);
    iter::from_fn(move || {
        let text = rest.take()?;
        let Some(at) = find(text, needle) else {
            return Some([text, &[]]);
        };
        rest = Some(&text[at + needle.len()..]);
        Some([&text[..at], replacement])
    })
}

/// Decodes one UTF-8 character to a code point, treating invalid sequences as SQLite does.
fn code_point(character: &[u8]) -> u32 {
    match *character {
        [first, ref rest @ ..] if is_lead_byte(first) => {
            // The bits of the character follow the first 0 bit of its first byte.
            let bits = u32::from(first) & (0xff >> (first.leading_ones() + 1));
            match rest.iter().fold(bits, |code, byte| code << 6 | u32::from(byte & 0x3f)) {
                0..0x80 | 0xd800..0xe000 => 0xfffd,
                code => code,
            }
        }
        [first, ..] => first.into(),
        [] => 0,
    }
}

/// Decodes pairs of hexadecimal digits into `out`, skipping characters of `ignored` between pairs. Returns the number of bytes
/// written, or None if the text contains another character or an unpaired digit.
///
/// `room` is scratch space with one element per character of `ignored`. `out` must be half as long as `text`.
pub(crate) fn unhex(text: &[u8], ignored: &[u8], room: &mut [u32], out: &mut [u8]) -> Option<usize> {
    room.iter_mut()
        .zip(characters(ignored))
        .for_each(|(place, it)| *place = code_point(it));
    room.sort_unstable();
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (mut text, mut length) = (until_nul(text), 0);
    while let Some(first) = text.first() {
        if let Some(high) = digit(first) {
            *out.get_mut(length)? = (high << 4 | digit(text.get(1)?)?) as u8;
            length += 1;
            text = &text[2..];
        } else {
            let (character, rest) = split_character(text)?;
            room.binary_search(&code_point(character)).ok()?;
            text = rest;
        }
    }
    Some(length)
}
