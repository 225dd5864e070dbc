//! Reads and writes a service's environment file, by the rules of systemd's `EnvironmentFile=` (systemd.exec(5)).
//!
//! The file holds keys, so messages show only names.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::path::Path;

use dqlitepy_base::failure::{Result, quoted};
use dqlitepy_base::terminal::warn;
use dqlitepy_cluster::Finding;

use crate::config::read_text;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Variables {
    pub(crate) values: BTreeMap<String, String>,
    /// The numbers of the lines that systemd ignores, with the reasons.
    pub(crate) ignored: Vec<(usize, Mistake)>,
}

#[derive(Clone, PartialEq)]
pub(crate) enum Mistake {
    /// Holds the name that follows the word `export`.
    Export(String),
    /// Such a line may be the rest of a key, so no part of it is shown.
    NoAssignment,
    /// The value takes in all further lines.
    OpenQuote,
}

impl Variables {
    /// A missing file has no variables.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        match path.try_exists() {
            Ok(false) => Ok(Self::default()),
            _ => Ok(Self::parse(&read_text(path)?)),
        }
    }

    pub(crate) fn parse(text: &str) -> Self {
        let (mut found, line) = (Self::default(), Cell::new(1));
        let mut rest = text
            .chars()
            .inspect(|c| line.set(line.get() + usize::from(*c == '\n')))
            .peekable();
        while let Some(first) = rest.find(|c| !c.is_ascii_whitespace()) {
            let number = line.get();
            let (mut name, is_comment) = (first.to_string(), "#;".contains(first));
            while let Some(next) = rest.next_if(|c| !"\r\n".contains(*c) && (is_comment || *c != '=')) {
                name.push(next);
            }
            if rest.next() != Some('=') {
                found
                    .ignored
                    .extend((!is_comment).then_some((number, Mistake::NoAssignment)));
                continue;
            }
            let (value, is_open) = read_value(&mut rest);
            match name.split_ascii_whitespace().collect::<Vec<_>>()[..] {
                [name] if is_name(name) && !value.contains('\0') => drop(found.values.insert(name.to_owned(), value)),
                ["export", name] if is_name(name) => found.ignored.push((number, Mistake::Export(name.to_owned()))),
                _ => found.ignored.push((number, Mistake::NoAssignment)),
            }
            found.ignored.extend(is_open.then_some((number, Mistake::OpenQuote)));
        }
        found
    }

    /// Describes each ignored line of the file at `path`, and returns that with its remedy.
    pub(crate) fn findings(&self, path: &Path) -> Vec<Finding> {
        let file = quoted(path);
        let describe = |(number, mistake): &(usize, Mistake)| {
            let (problem, remedy) = match mistake {
                Mistake::Export(name) => (
                    format!("is ignored, because \"export\" precedes {name}"),
                    format!("delete the line, or run `sed -i -E '{number}s/^\\s*export\\s+//' {file}`"),
                ),
                Mistake::NoAssignment => (
                    "is ignored, because it is not NAME=value".to_owned(),
                    "correct or delete the line; a name has only letters, digits and _".to_owned(),
                ),
                Mistake::OpenQuote => (
                    "has an open quote, so all later lines are ignored".to_owned(),
                    "close the quote".to_owned(),
                ),
            };
            Finding {
                is_fault: true,
                text: format!("line {number} of {file} {problem}"),
                remedy: format!("{remedy}. Then restart the service if it runs"),
            }
        };
        self.ignored.iter().map(describe).collect()
    }

    pub(crate) fn warn_of_ignored(&self, path: &Path) {
        for finding in self.findings(path) {
            warn(&format!("Warning: {finding}"));
        }
    }

    pub(crate) fn text(&self) -> String {
        let line = |(name, value): (&String, &String)| {
            let escape = |text: String, c| text.replace(c, &format!("\\{c}"));
            format!("{name}=\"{}\"\n", ESCAPED.chars().fold(value.clone(), escape))
        };
        self.values.iter().map(line).collect()
    }

    /// Lists the names of the variables that `is_meant` accepts with their values. Returns None if there are none.
    pub(crate) fn names(&self, is_meant: impl Fn(&str, &str) -> bool) -> Option<String> {
        let meant = self.values.iter().filter(|(name, value)| is_meant(name, value));
        let names: Vec<&str> = meant.map(|(name, _)| name.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }
}

/// The characters that a backslash protects between double quotes.
const ESCAPED: &str = "\\\"`$";

fn is_name(name: &str) -> bool {
    !name.starts_with(|c: char| c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Quotes count only before the first plain character, and a `#` begins no comment. Also returns whether a quote stays open.
fn read_value(rest: &mut Peekable<impl Iterator<Item = char>>) -> (String, bool) {
    let (mut value, mut length, mut quote, mut is_plain) = (String::new(), 0, None, false);
    while let Some(next) = rest.next() {
        match (quote, next) {
            (None, '\r' | '\n') => break,
            (None, ' ' | '\t') => {
                value.extend(is_plain.then_some(next));
                continue;
            }
            (None, '"' | '\'') if !is_plain => quote = Some(next),
            (None, _) => {
                is_plain = true;
                value.extend(if next == '\\' {
                    rest.next().filter(|c| !"\r\n".contains(*c))
                } else {
                    Some(next)
                });
            }
            (Some(opening), _) if next == opening => quote = None,
            (Some('"'), '\\') => match rest.next() {
                None | Some('\n') => {}
                Some(c) if ESCAPED.contains(c) => value.push(c),
                Some(c) => value.extend(['\\', c]),
            },
            (Some(_), _) => value.push(next),
        }
        length = value.len();
    }
    value.truncate(length);
    (value, quote.is_some())
}

/// Returns whether the variable tells how to reach a bucket.
pub(crate) fn is_of_store(name: &str) -> bool {
    let plain = name.trim_start_matches("DQLITEPY_BACKUP_").to_ascii_uppercase();
    plain.ends_with("_PROXY")
        || ["AWS_", "AZURE_", "GOOGLE_", "SSL_CERT_", "DQLITEPY_METADATA_"]
            .iter()
            .any(|it| plain.starts_with(it))
}

/// Judges by the words of the name, and by a password in a URL or a connection string.
pub(crate) fn is_secret(name: &str, value: &str) -> bool {
    let mut parameters = value.rsplit('=').skip(1);
    let host = value.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    // Without a path such as VALKEY_DIR or TOKEN_DB, a job would use another database.
    let top = value.strip_prefix('/').and_then(|it| it.split('/').next());
    let is_path = top.is_some_and(|it| !it.is_empty() && Path::new("/").join(it).is_dir());
    names_secret(name) && !is_path
        || parameters.any(|it| it.rsplit(['?', '&', ';']).next().is_some_and(names_secret))
        || host.is_some_and(|it| it.contains('@'))
}

fn names_secret(name: &str) -> bool {
    const ENDINGS: &str = "SECRET SECRETS KEY KEYS TOKEN PASS PASSWD PASSWORD PASSPHRASE PWD CREDENTIALS SALT IDENTITY";
    let name = name.to_ascii_uppercase();
    // The URL of a SQLite database often has a parameter for foreign keys.
    !name.contains("FOREIGN")
        && name
            .split(|c: char| !c.is_ascii_alphabetic())
            .any(|word| ENDINGS.split(' ').any(|it| word.ends_with(it)))
}
