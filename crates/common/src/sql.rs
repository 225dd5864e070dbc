//! Splits SQL into tokens where SQLite does, except that each byte of an operator is a token of its own. Also quotes
//! texts and names.
//!
//! The tokenizer is lazy, allocates nothing, and accepts any bytes. A quote or comment that is not closed reaches to the end.

use std::ops::{Index, Range};

use memchr::{memchr, memchr_iter, memmem};

/// The comment with which a client begins a SELECT whose functions write. The leader then runs it as a write.
pub const ANNOUNCED_WRITE: &str = "/* dqlitepy: write */ ";

/// PRAGMAs that change no connection state even when given a value. They either use the value only as an argument, as in
/// `table_info(t)`, or store it in the database, as in `user_version = 1`.
pub const STATELESS_PRAGMAS: [&str; 15] = [
    "application_id",
    "foreign_key_check",
    "foreign_key_list",
    "incremental_vacuum",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "optimize",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
    "wal_checkpoint",
];

/// The space-separated names of the PRAGMAs that only change a setting, and so can be replayed after a reconnect.
pub const REPEATABLE_PRAGMAS: &str = "analysis_limit automatic_index cache_size cache_spill case_sensitive_like cell_size_check \
    checkpoint_fullfsync count_changes empty_result_callbacks foreign_keys full_column_names fullfsync \
    ignore_check_constraints journal_size_limit legacy_alter_table max_page_count mmap_size query_only recursive_triggers \
    reverse_unordered_selects secure_delete short_column_names temp_store threads trusted_schema writable_schema";

/// The leader's message for a SELECT that lacks `ANNOUNCED_WRITE`, and was stopped before its first write.
pub const UNANNOUNCED_WRITE: &std::ffi::CStr =
    c"a function of this SELECT writes; nothing was changed. Run it between BEGIN IMMEDIATE and COMMIT";

/// The kind of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A run of whitespace, one comment, or a byte order mark.
    Blank,
    /// A keyword or a bare name.
    Word,
    /// A name in `".."`, `` `..` `` or `[..]`.
    Quoted,
    /// `'..'`, which SQLite takes for a name where a value makes no sense.
    String,
    Blob,
    Number,
    /// A placeholder such as `?`, `?1` or `:name`.
    Variable,
    Open,
    Close,
    Dot,
    Semicolon,
    Other,
}

/// A token whose text is a `&str` or a `&[u8]`.
#[derive(Clone, Copy, Debug)]
pub struct Token<T> {
    pub class: Class,
    pub text: T,
    pub start: usize,
}

impl<T: AsRef<[u8]>> Token<T> {
    pub fn end(&self) -> usize {
        self.start + self.text.as_ref().len()
    }

    #[inline]
    pub fn is(&self, keyword: &str) -> bool {
        self.class == Class::Word && self.text.as_ref().eq_ignore_ascii_case(keyword.as_bytes())
    }
}

/// An iterator over the tokens that are not blank. Non-ASCII bytes belong to names, so a token ends at a character boundary.
#[derive(Clone, Debug)]
pub struct Tokens<T> {
    sql: T,
    at: usize,
}

impl<T> Tokens<T> {
    pub fn new(sql: T) -> Self {
        Self { sql, at: 0 }
    }
}

impl<'a, T: AsRef<[u8]> + Index<Range<usize>, Output = T> + ?Sized> Iterator for Tokens<&'a T> {
    type Item = Token<&'a T>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let start = self.at;
            let (class, length) = first(self.sql.as_ref().get(start..)?)?;
            self.at += length;
            if class != Class::Blank {
                let text = &self.sql[start..self.at];
                return Some(Token { class, text, start });
            }
        }
    }
}

/// Returns all tokens including the blank ones, which together are the whole text.
#[inline]
pub fn pieces(mut sql: &[u8]) -> impl Iterator<Item = (Class, &[u8])> {
    std::iter::from_fn(move || first(sql).and_then(|(class, length)| Some((class, sql.split_off(..length)?))))
}

/// Returns the class and length of the first token.
#[inline(always)]
pub fn first(z: &[u8]) -> Option<(Class, usize)> {
    Some(match z {
        [] => return None,
        [b' ' | b'\t' | b'\n' | b'\x0c' | b'\r', rest @ ..] => (Class::Blank, 1 + run(rest, is_space)),
        [b'A'..=b'W' | b'a'..=b'w', rest @ ..] => (Class::Word, 1 + run(rest, is_name)),
        [b';', ..] => (Class::Semicolon, 1),
        [b'(', ..] => (Class::Open, 1),
        [b')', ..] => (Class::Close, 1),
        [b',' | b'=', ..] => (Class::Other, 1),
        _ => rarer(z),
    })
}

/// Continues `first`, whose callers inline only the most frequent tokens.
fn rarer(z: &[u8]) -> (Class, usize) {
    match z {
        [b'-', b'-', ..] => (Class::Blank, memchr(b'\n', z).unwrap_or(z.len())),
        // Without a third byte SQLite takes these for two operators.
        [b'/', b'*', _, ..] => (Class::Blank, block_comment(z)),
        [0xef, 0xbb, 0xbf, ..] => (Class::Blank, 3),
        [b'\'', ..] => (Class::String, quoted(z, b'\'')),
        [quote @ (b'"' | b'`'), ..] => (Class::Quoted, quoted(z, *quote)),
        [b'[', ..] => (Class::Quoted, memchr(b']', z).map_or(z.len(), |n| n + 1)),
        [b'x' | b'X', b'\'', rest @ ..] => (Class::Blob, memchr(b'\'', rest).map_or(z.len(), |n| n + 3)),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (Class::Number, number(z)),
        [b'.', ..] => (Class::Dot, 1),
        // A name right behind it is a token of its own: `?1RETURNING` are two.
        [b'?', rest @ ..] => (Class::Variable, 1 + run(rest, |b| b.is_ascii_digit())),
        [b'$' | b'@' | b':' | b'#', ..] => match variable(z) {
            1 => (Class::Other, 1),
            length => (Class::Variable, length),
        },
        [b, ..] if is_name(*b) => (Class::Word, run(z, is_name)),
        _ => (Class::Other, 1),
    }
}

/// Returns the bytes that would close `token`, if it is a quote or a block comment without its end.
pub fn missing_end(token: &[u8]) -> Option<&[u8]> {
    match token {
        [b'x' | b'X', b'\'', ..] => missing_end(&token[1..]),
        [quote @ (b'\'' | b'"' | b'`'), ..] if memchr_iter(*quote, token).count() % 2 == 1 => Some(&token[..1]),
        [b'[', rest @ ..] if !rest.ends_with(b"]") => Some(b"]"),
        [b'/', b'*', rest @ ..] if !rest.ends_with(b"*/") => Some(b"*/"),
        _ => None,
    }
}

/// Returns a string literal with this content. SQLite ends a statement at a NUL, so it refuses a literal that has one.
pub fn quoted_text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns a name in double quotes.
pub fn quoted_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the content of a string or a quoted name, and any other token as it is. Returns None if a quote is not closed.
pub fn unquoted(token: &[u8]) -> Option<Vec<u8>> {
    missing_end(token).is_none().then(|| content(token).collect())
}

/// Like `unquoted`, without allocating and without checking that a quote is closed.
pub fn content(token: &[u8]) -> impl Iterator<Item = u8> {
    let (quote, inner) = match token {
        [quote @ (b'\'' | b'"' | b'`'), inner @ .., _] => (Some(*quote), inner),
        [b'[', inner @ .., _] | inner => (None, inner),
    };
    let mut is_first_of_pair = false;
    inner.iter().copied().filter(move |&b| {
        is_first_of_pair = Some(b) == quote && !is_first_of_pair;
        !is_first_of_pair
    })
}

/// This is not inlined, because the searcher needs a large stack frame.
#[inline(never)]
fn block_comment(z: &[u8]) -> usize {
    memmem::find(&z[2..], b"*/").map_or(z.len(), |n| n + 4)
}

fn quoted(z: &[u8], quote: u8) -> usize {
    let mut i = 1;
    while let Some(n) = memchr(quote, &z[i..]) {
        i += n + 1;
        if z.get(i) != Some(&quote) {
            return i;
        }
        i += 1;
    }
    z.len()
}

/// Returns the length of a number token. Like SQLite, it includes any name characters that follow, which SQLite later rejects.
fn number(z: &[u8]) -> usize {
    let digits = |i: usize| i + run(&z[i..], |b| b.is_ascii_digit() || b == b'_');
    let mut i = digits(0);
    // Of a hexadecimal number the rest, from the x on, looks like such a name.
    if z.get(i) == Some(&b'.') {
        i = digits(i + 1);
    }
    match z[i..] {
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => i = digits(i + 2),
        [b'e' | b'E', b'0'..=b'9', ..] => i = digits(i + 1),
        _ => {}
    }
    i + run(&z[i..], is_name)
}

/// Returns the length of a variable: `$a`, `:a`, `@a`, `#a`, or Tcl's `$a::b(anything but blanks)`.
fn variable(z: &[u8]) -> usize {
    let mut i = 1;
    let mut named = false;
    loop {
        match z[i..] {
            [b, ..] if is_name(b) => {
                i += run(&z[i..], is_name);
                named = true;
            }
            [b'(', ..] if named => {
                i += run(&z[i..], |b| !is_space(b) && b != b')');
                return i + usize::from(z.get(i) == Some(&b')'));
            }
            [b':', b':', ..] => i += 2,
            _ => return i,
        }
    }
}

fn run(z: &[u8], belongs: impl Fn(u8) -> bool) -> usize {
    z.iter().position(|&b| !belongs(b)).unwrap_or(z.len())
}

/// Returns true for bytes that SQLite treats as whitespace when they follow other whitespace. This includes the vertical tab,
/// which SQLite rejects at the start of a token.
fn is_space(b: u8) -> bool {
    matches!(b, b' ' | b'\t'..=b'\r')
}

#[inline]
fn is_name(b: u8) -> bool {
    static IS_NAME: [bool; 256] = {
        let (mut table, mut b) = ([true; 256], 0_u8);
        while b < 0x80 {
            table[b as usize] = b.is_ascii_alphanumeric() || b == b'_' || b == b'$';
            b += 1;
        }
        table
    };
    IS_NAME[usize::from(b)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_text_or_name_is_one_token_with_that_content() {
        for text in ["", "'", "\"", "''\"\"", "a'; --", "\\\"]`\né"] {
            for (class, sql) in [
                (Class::String, quoted_text(text)),
                (Class::Quoted, quoted_identifier(text)),
            ] {
                assert_eq!(first(sql.as_bytes()), Some((class, sql.len())));
                assert_eq!(unquoted(sql.as_bytes()).as_deref(), Some(text.as_bytes()));
            }
        }
    }
}
