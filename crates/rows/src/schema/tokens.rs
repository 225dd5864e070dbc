//! Cuts one statement into words, quoted texts, comments and single other bytes.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// White space or a comment.
    Blank,
    Word,
    /// In single quotes.
    Literal,
    /// In other quotes or in brackets.
    Name,
    Other,
}

pub(super) fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// The tokens with their bytes, which together are the whole text.
pub(super) fn tokens(mut sql: &[u8]) -> impl Iterator<Item = (Token, &[u8])> {
    std::iter::from_fn(move || {
        let through = |end: &[u8], from: usize| {
            let found = sql[from..].windows(end.len()).position(|part| part == end);
            found.map_or(sql.len(), |at| from + at + end.len())
        };
        let (token, length) = match sql {
            [] => return None,
            [b'-', b'-', ..] => (Token::Blank, through(b"\n", 2)),
            [b'/', b'*', ..] => (Token::Blank, through(b"*/", 2)),
            [b'[', ..] => (Token::Name, through(b"]", 1)),
            [quote @ (b'\'' | b'"' | b'`'), ..] => {
                let mut end = through(&[*quote], 1);
                while sql.get(end) == Some(quote) {
                    end = through(&[*quote], end + 1);
                }
                (if *quote == b'\'' { Token::Literal } else { Token::Name }, end)
            }
            [byte, ..] if byte.is_ascii_whitespace() => (Token::Blank, 1),
            [byte, ..] if is_word(*byte) => (Token::Word, sql.iter().take_while(|byte| is_word(**byte)).count()),
            _ => (Token::Other, 1),
        };
        let (bytes, rest) = sql.split_at(length);
        sql = rest;
        Some((token, bytes))
    })
}

/// The content of a quoted token; None if its quote is not closed.
pub(super) fn unquoted(token: &[u8]) -> Option<Vec<u8>> {
    let (first, rest) = token.split_first()?;
    let quote = if *first == b'[' { b']' } else { *first };
    let mut bytes = rest.strip_suffix(&[quote])?.iter();
    let mut content = Vec::new();
    while let Some(byte) = bytes.next() {
        content.push(if *byte == quote { *bytes.next()? } else { *byte });
    }
    Some(content)
}
