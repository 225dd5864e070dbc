//! Splits SQL into tokens, precisely enough to find the keywords and the end of a statement.
//!
//! Whitespace and comments are skipped. Numbers, variables and operators are recognised only so that quotes,
//! parentheses and semicolons are found exactly where SQLite finds them.

use memchr::{memchr, memmem};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// A keyword or a bare name.
    Word,
    /// A quoted string or name: `'..'`, `".."`, `` `..` `` or `[..]`. The closing quote may be missing.
    Quoted,
    Open,
    Close,
    Dot,
    Semicolon,
    Other,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) class: Class,
    pub(super) text: &'a str,
    pub(super) start: usize,
}

impl Token<'_> {
    pub(super) fn end(&self) -> usize {
        self.start + self.text.len()
    }

    pub(super) fn is(&self, keyword: &str) -> bool {
        self.class == Class::Word && self.text.eq_ignore_ascii_case(keyword)
    }
}

/// An iterator over tokens. All non-ASCII bytes belong to names, so every token ends at a character boundary.
#[derive(Clone)]
pub(super) struct Tokens<'a> {
    sql: &'a str,
    at: usize,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(sql: &'a str) -> Self {
        Self { sql, at: 0 }
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        let bytes = self.sql.as_bytes();
        self.at += blanks(&bytes[self.at..]);
        let start = self.at;
        let (class, length) = token(&bytes[start..])?;
        self.at = start + length;
        Some(Token {
            class,
            text: &self.sql[start..self.at],
            start,
        })
    }
}

/// Returns the length of the leading whitespace and comments.
fn blanks(z: &[u8]) -> usize {
    let mut i = 0;
    loop {
        let rest = &z[i..];
        i += match rest {
            [b' ' | b'\t' | b'\n' | b'\x0c' | b'\r', ..] => run(rest, is_space),
            [b'-', b'-', ..] => memchr(b'\n', rest).unwrap_or(rest.len()),
            // Without a third byte SQLite takes these for two operators.
            [b'/', b'*', _, ..] => memmem::find(&rest[2..], b"*/").map_or(rest.len(), |n| n + 4),
            // The byte order mark.
            [0xef, 0xbb, 0xbf, ..] => 3,
            _ => return i,
        };
    }
}

/// Returns the class and length of the first token. `z` must not start with whitespace.
fn token(z: &[u8]) -> Option<(Class, usize)> {
    let other = |length| (Class::Other, length);
    Some(match *z.first()? {
        b';' => (Class::Semicolon, 1),
        b'(' => (Class::Open, 1),
        b')' => (Class::Close, 1),
        quote @ (b'\'' | b'"' | b'`') => (Class::Quoted, quoted(z, quote)),
        b'[' => (Class::Quoted, memchr(b']', z).map_or(z.len(), |n| n + 1)),
        b'x' | b'X' if z.get(1) == Some(&b'\'') => other(memchr(b'\'', &z[2..]).map_or(z.len(), |n| n + 3)),
        b'.' if !z.get(1).is_some_and(u8::is_ascii_digit) => (Class::Dot, 1),
        b'.' | b'0'..=b'9' => other(number(z)),
        // A name right behind it is a token of its own: `?1RETURNING` are two.
        b'?' => other(1 + run(&z[1..], |b| b.is_ascii_digit())),
        b'$' | b'@' | b':' | b'#' => other(variable(z)),
        b if is_name(b) => (Class::Word, run(z, is_name)),
        _ => other(1),
    })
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
    b.is_ascii_whitespace() || b == b'\x0b'
}

fn is_name(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b == b'_' || b == b'$' || b >= 0x80
}
