//! The words of a dot command, quoted as in sqlite3: '...' is literal, "..." knows backslashes.

use dqlitepy_base::failure::{Failure, Result};

pub(super) fn split(line: &str) -> Result<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.chars().peekable();
    while let Some(first) = rest.next() {
        if first.is_whitespace() {
            continue;
        }
        let mut word = String::new();
        if matches!(first, '\'' | '"') {
            loop {
                match rest.next() {
                    None => return Err(Failure::new(format!("a quote is not closed: {line}"))),
                    Some(c) if c == first => break,
                    Some('\\') if first == '"' => word.push(escaped(rest.next())),
                    Some(c) => word.push(c),
                }
            }
        } else {
            word.push(first);
            while let Some(c) = rest.next_if(|c| !c.is_whitespace()) {
                word.push(c);
            }
        }
        words.push(word);
    }
    Ok(words)
}

fn escaped(c: Option<char>) -> char {
    match c {
        Some('t') => '\t',
        Some('n') => '\n',
        Some('r') => '\r',
        Some(other) => other,
        None => '\\',
    }
}

/// The options of a command, which begin with a dash, and its other arguments.
pub(super) struct Arguments {
    words: Vec<String>,
}

impl Arguments {
    pub(super) fn new(words: &[String]) -> Self {
        Self { words: words.to_vec() }
    }

    /// Removes an option without a value, and returns whether it was there. It may have one dash or two.
    pub(super) fn flag(&mut self, name: &str) -> bool {
        let before = self.words.len();
        self.words.retain(|word| !is_option(word, name));
        self.words.len() < before
    }

    /// Removes an option with a value, and returns the value.
    pub(super) fn value(&mut self, name: &str) -> Result<Option<String>> {
        let Some(at) = self.words.iter().position(|word| is_option(word, name)) else {
            return Ok(None);
        };
        self.words.remove(at);
        if at == self.words.len() {
            return Err(Failure::new(format!("--{name} needs a value")));
        }
        Ok(Some(self.words.remove(at)))
    }

    /// Returns the remaining words, if there are between `least` and `most` words and none of them is an unknown option.
    pub(super) fn rest(self, least: usize, most: usize, usage: &str) -> Result<Vec<String>> {
        let unknown = self.words.iter().find(|word| word.starts_with("--"));
        if let Some(unknown) = unknown {
            return Err(Failure::new(format!("unknown option {unknown}. Usage: {usage}")));
        }
        if !(least..=most).contains(&self.words.len()) {
            return Err(Failure::new(format!("Usage: {usage}")));
        }
        Ok(self.words)
    }
}

fn is_option(word: &str, name: &str) -> bool {
    word.strip_prefix("--").or_else(|| word.strip_prefix('-')) == Some(name)
}

pub(super) fn switch(word: &str) -> Result<bool> {
    dqlitepy_common::setting::switch(word).ok_or_else(|| Failure::new(format!("\"{word}\" is neither on nor off")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_as_in_sqlite3() {
        assert_eq!(split(r#" a 'b c' "d\te""f" "#).unwrap(), ["a", "b c", "d\te", "f"]);
        assert!(split("'a").is_err());
    }

    #[test]
    fn options_are_found_anywhere() {
        let words = ["--skip", "2", "file", "-csv", "t"].map(str::to_owned);
        let mut arguments = Arguments::new(&words);
        assert!(arguments.flag("csv"));
        assert_eq!(arguments.value("skip").unwrap().as_deref(), Some("2"));
        assert_eq!(arguments.rest(2, 2, "").unwrap(), ["file", "t"]);
    }
}
