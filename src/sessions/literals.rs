//! Removes the literals from SQL text, so that it can be logged without leaking data. Many programs write values into the SQL
//! instead of binding them.

/// Returns `sql` on one line, without comments, and with `?` for each string, blob and number. Accepts truncated SQL too.
pub(super) fn without_literals(sql: &str) -> String {
    let mut out = String::new();
    let mut rest = sql;
    while let Some(first) = rest.chars().next() {
        let (length, replacement) = match rest.as_bytes() {
            [b'\'', ..] => (quoted(rest, '\''), Some('?')),
            [b'x' | b'X', b'\'', ..] => (1 + quoted(&rest[1..], '\''), Some('?')),
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (number(rest), Some('?')),
            [b'-', b'-', ..] => (through(rest, 2, "\n"), Some(' ')),
            [b'/', b'*', ..] => (through(rest, 2, "*/"), Some(' ')),
            [b'"' | b'`', ..] => (quoted(rest, first), None),
            [b'[', ..] => (through(rest, 1, "]"), None),
            [b'?', ..] => (1 + span(&rest[1..], |c| c.is_ascii_digit()), None),
            _ if is_name(first) => (span(rest, is_name), None),
            _ => (1, None),
        };
        let (token, after) = rest.split_at(length);
        match replacement {
            Some(replacement) => push(&mut out, replacement),
            None => token.chars().for_each(|c| push(&mut out, c)),
        }
        rest = after;
    }
    out.trim().to_owned()
}

/// Appends a character, and turns each run of whitespace and control characters into one space.
fn push(out: &mut String, c: char) {
    if !(c.is_whitespace() || c.is_control()) {
        out.push(c);
    } else if !out.ends_with(' ') {
        out.push(' ');
    }
}

fn is_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii()
}

fn span(text: &str, belongs: impl Fn(char) -> bool) -> usize {
    text.find(|c| !belongs(c)).unwrap_or(text.len())
}

/// Returns the byte offset just past the first occurrence of `end` in `text[from..]`, or `text.len()` if there is none. The
/// offset counts from the start of `text`.
fn through(text: &str, from: usize, end: &str) -> usize {
    text[from..].find(end).map_or(text.len(), |at| from + at + end.len())
}

/// Returns the length in bytes of the quoted SQL token at the start of `text`. A doubled quote does not end the token.
fn quoted(text: &str, quote: char) -> usize {
    let mut length = 0;
    while text[length..].starts_with(quote) {
        length = text[length + 1..].find(quote).map_or(text.len(), |at| length + at + 2);
    }
    length
}

fn number(text: &str) -> usize {
    let digits = |text| span(text, |c| is_name(c) || c == '.');
    let length = digits(text);
    match text.as_bytes()[length - 1..] {
        [b'e' | b'E', b'+' | b'-', ..] => length + 1 + digits(&text[length + 1..]),
        _ => length,
    }
}
