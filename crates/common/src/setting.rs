//! Reads values from environment files.
//!
//! Shells, systemd, `docker --env-file` and Kubernetes disagree on quotes, comments and `~`. So a program may get any of them as
//! a part of a value.

use std::env;

/// Parses the value of any switch. clap's `BoolishValueParser` and the Python package take the same words.
pub fn switch(word: &str) -> Option<bool> {
    match &*word.trim().to_ascii_lowercase() {
        "yes" | "true" | "on" | "1" | "y" | "t" => Some(true),
        "no" | "false" | "off" | "0" | "n" | "f" => Some(false),
        _ => None,
    }
}

/// Returns a value without the white space and the quotes around it, and without a comment after it.
pub fn unwrapped(written: &str) -> &str {
    let value = written.trim();
    if let Some(quote) = value.chars().next().filter(|first| ['"', '\''].contains(first)) {
        return match value[1..].split_once(quote) {
            Some((inner, rest)) if without_comment(rest).is_empty() => inner,
            _ => value,
        };
    }
    without_comment(written).trim()
}

fn without_comment(text: &str) -> &str {
    let mut marks = text.match_indices('#').map(|(at, _)| &text[..at]);
    let before = marks.find(|before| before.ends_with(char::is_whitespace));
    before.unwrap_or(text).trim_end()
}

/// Replaces a leading `~` with the home directory, if that is known.
pub fn with_home(path: &str) -> String {
    let home = env::var("HOME").ok().filter(|home| home.starts_with('/'));
    match (home, path.strip_prefix('~')) {
        (Some(home), Some(rest)) if rest.is_empty() || rest.starts_with('/') => home + rest,
        _ => path.to_owned(),
    }
}

/// Describes the part of a path or a prefix that was probably not meant as a part of it.
pub fn oddity(path: &str) -> Option<&'static str> {
    let names_variable = |rest: &str| rest.starts_with(|c: char| c == '(' || c.is_ascii_uppercase());
    match crate::marker::value_of(path) {
        Ok((_, Some(oddity))) => Some(oddity),
        Err(_) => Some("quotes, a comment or a wrong encoding"),
        Ok((value, _)) if value != path => Some("quotes or white space around it"),
        _ if path.starts_with(['%', '<']) || path.split('$').skip(1).any(names_variable) => {
            Some("a variable, which nothing expands")
        }
        _ => None,
    }
}
