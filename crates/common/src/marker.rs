//! Parses a marker: a text file that stands in for a SQLite file and names a replicated database.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

/// The start of the first line of a marker file (a text file that names a replicated database). The format version
/// follows this prefix.
pub const PREFIX: &str = "dqlitepy marker ";
pub const VERSION: &str = "1";
pub const LONGEST: u64 = 16 << 10;
/// The prefixes of the lines that record the original path of a marker file (a text file that names a replicated database). The
/// lines have the form of comments, and stored markers contain them.
pub const WRITTEN_AT: &str = "# dqlitepy wrote this marker at ";
pub const CONVERTED_AT: &str = "# dqlitepy converted the database at ";

/// The result of parsing a marker file (a text file that names a replicated database): its content, or an error message.
pub type Parsed = Result<Content, String>;

#[derive(Default)]
pub struct Content {
    pub settings: Vec<(String, String)>,
    /// A pair of the setting's key and a warning, for each setting whose value looks like a mistake, such as an unexpanded
    /// variable or a trailing comment.
    pub doubts: Vec<(String, String)>,
    /// The path at which the marker file was originally written, if the file records it.
    pub origin: Option<PathBuf>,
    /// Whether this marker replaced an existing SQLite file. If so, the replicated database started with that file's content. A
    /// marker is a text file that names a replicated database.
    pub is_converted: bool,
}

impl Content {
    pub fn get(&self, wanted: &str) -> Option<&str> {
        let found = self.settings.iter().find(|(key, _)| key == wanted);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns the database's name: the marker file's `database` setting, or else the last component of that file's `path`.
    pub fn database<'a>(&'a self, path: &'a Path) -> &'a str {
        let name = self.get("database").or_else(|| path.file_name()?.to_str());
        name.unwrap_or_default()
    }

    /// Returns the node's data directory: the `dir` setting, resolved relative to the directory of the marker's `path`.
    pub fn dir(&self, path: &Path) -> Option<PathBuf> {
        Some(path.parent()?.join(self.get("dir")?).components().collect())
    }
}

/// Returns the path of the marker's *trace*: a hidden file beside it, which shows that `path` must not become a local database.
pub fn trace(path: &Path) -> PathBuf {
    let parts = [
        OsStr::new("."),
        path.file_name().unwrap_or_default(),
        OsStr::new(".dqlitepy"),
    ];
    path.with_file_name(parts.join(OsStr::new("")))
}

/// Creates the trace of the marker at `path`, unless it exists. A marker also works in a folder that allows no new file.
pub fn leave_trace(path: &Path) {
    const TEXT: &str =
        "While this file exists, dqlitepy opens no local database in the place of the marker of the same name.\n";
    let _ = fs::File::create_new(trace(path)).and_then(|mut file| file.write_all(TEXT.as_bytes()));
}

/// Returns true if a file of this size can be a marker file (a text file that names a replicated database) but not a SQLite
/// database. Open a file of any other size only through SQLite, because it may be a database, and closing any descriptor of a
/// database drops the process's locks on that database.
pub fn has_usual_size(size: u64) -> bool {
    !size.is_multiple_of(512) && size <= LONGEST
}

/// Reads and parses the marker at `path`: a text file that stands in for a SQLite file and names a replicated database. Returns
/// None if the file is unreadable or not a marker. A file whose size fails `has_usual_size` yields None without being opened.
pub fn read(path: &Path) -> Option<Parsed> {
    let found = fs::metadata(path).ok()?;
    (found.is_file() && has_usual_size(found.len())).then_some(())?;
    parse(&fs::read(path).ok()?)
}

/// Parses `bytes` as a marker file: a text file that names a replicated database. Returns None if the file is of another
/// kind. The caller need not pass more than the file's first `LONGEST + 1` bytes.
pub fn parse(bytes: &[u8]) -> Option<Parsed> {
    let text = decode(bytes).filter(|text| !text.starts_with("SQLite format 3\0"))?;
    let lines = text.split(if text.contains('\n') { '\n' } else { '\r' });
    let lines: Vec<(usize, &str)> = (1..).zip(lines.map(str::trim)).collect();
    lines.iter().find_map(|(_, line)| version_in(line))?;
    if bytes.len() as u64 > LONGEST {
        return Some(Err("it is longer than 16 KiB".to_owned()));
    }
    Some(parse_lines(&lines))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. Returns None for binary data. Invalid bytes become U+FFFD, so that comments
/// in other encodings are tolerated.
fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&rest.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    };
    // An encrypted database has control characters.
    let is_text = text.chars().take(16).all(|it| !it.is_control() || it.is_whitespace());
    is_text.then_some(text)
}

/// Returns the words after `PREFIX` in `line`, which give the format version. Returns None if the line lacks the prefix.
fn version_in(line: &str) -> Option<Vec<&str>> {
    let mut words = line.split_whitespace();
    let mut prefix = PREFIX.split_whitespace();
    let has_prefix = prefix.all(|wanted| words.next().is_some_and(|word| word.eq_ignore_ascii_case(wanted)));
    has_prefix.then(|| words.collect())
}

fn parse_lines(lines: &[(usize, &str)]) -> Parsed {
    let recorded = |start| lines.iter().find_map(|(_, line)| line.strip_prefix(start));
    let mut content = Content {
        origin: recorded(WRITTEN_AT).or(recorded(CONVERTED_AT)).map(PathBuf::from),
        is_converted: recorded(CONVERTED_AT).is_some(),
        ..Content::default()
    };
    let is_comment = |line: &str| line.is_empty() || ["#", ";", "//"].iter().any(|start| line.starts_with(start));
    let mut lines = lines.iter().filter(|(_, line)| !is_comment(line));
    let (number, first) = lines.next().copied().unwrap_or_default();
    match version_in(first) {
        Some(version) if version == [VERSION] => {}
        Some(_) => {
            return Err(format!(
                "it is damaged, or has the format of a later release: {first:?}"
            ));
        }
        None => {
            return Err(format!(
                "line {number} is {first:?}, but only comments may precede \"{PREFIX}{VERSION}\""
            ));
        }
    }
    // A marker that has lost its list of members would found a cluster of its own.
    if !lines
        .next_back()
        .is_some_and(|(_, last)| last.eq_ignore_ascii_case("end"))
    {
        return Err("it is damaged or cut off: its last line has to be \"end\"".to_owned());
    }
    for (number, line) in lines {
        let Some((key, written)) = line.split_once('=') else {
            return Err(format!("it is damaged: line {number}, {line:?}, is not KEY = VALUE"));
        };
        let key = key.trim().to_ascii_lowercase();
        let (value, doubt) = value_of(written).map_err(|fault| format!("line {number}: {key} {fault}"))?;
        if let Some(doubt) = doubt {
            let doubt = format!(
                "line {number}: {key} is {value:?}, including {doubt}. Correct it, or put the value in single quotes if you mean it"
            );
            content.doubts.push((key.clone(), doubt));
        }
        content.settings.push((key, value.to_owned()));
    }
    Ok(content)
}

/// Parses the text after `=` in a setting. Returns the unquoted value, and a description of any part that looks like a mistake.
///
/// A part that looks like a mistake is not removed from the value. libdqlitepy 0.2 did not remove it either, so the name of an
/// existing database or directory may contain it.
pub fn value_of(written: &str) -> Result<(&str, Option<&'static str>), &'static str> {
    const MIXED: &str =
        "has quotes or a comment, which would become a part of its value: give comments a line of their own";
    let value = written.trim();
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err("is not UTF-8");
    }
    let Some(quote) = value.chars().next().filter(|first| ['"', '\''].contains(first)) else {
        return match written.contains(" #") {
            true => Err(MIXED),
            false => Ok((value, doubt_about(value))),
        };
    };
    let inner = value[1..].strip_suffix(quote);
    let ends_early = |inner: &&str| {
        inner
            .split(quote)
            .skip(1)
            .any(|rest| rest.starts_with([' ', '\t', '#', ';']))
    };
    let inner = inner.filter(|inner| !ends_early(inner)).ok_or(MIXED)?;
    Ok((inner, placeholder(inner).filter(|_| quote == '"')))
}

/// Describes the part of an unquoted value that looks like a mistake.
pub fn doubt_about(value: &str) -> Option<&'static str> {
    stray_syntax(value).or(placeholder(value))
}

/// Returns a description of any text in `value` that looks like a mistake, such as a comment or a trailing comma.
fn stray_syntax(value: &str) -> Option<&'static str> {
    let is_invisible = |it| matches!(it, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}');
    let mut later_words = value.split_whitespace().skip(1);
    let has_comment = value.starts_with('#')
        || value.contains(';')
        || value.contains("# ")
        || later_words.any(|word| ["#", "//", "--", "/*"].iter().any(|start| word.starts_with(start)));
    if has_comment {
        Some("what looks like a comment")
    } else if value.contains(|it: char| it.is_control() || is_invisible(it)) {
        Some("an invisible character")
    } else if value != value.trim() {
        Some("the blank at its start or end")
    } else if value.starts_with(['=', '>', '`', '“', '„', '‘', '«']) || value.ends_with([',', '\\', '"']) {
        Some("the punctuation at its start or end")
    } else {
        None
    }
}

fn placeholder(value: &str) -> Option<&'static str> {
    let has_one = value.starts_with(['~', '$']) || ["${", "/$", "{{", "%(", "<%"].iter().any(|it| value.contains(it));
    has_one.then_some("a variable or ~, which nothing expands")
}
