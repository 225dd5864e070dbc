//! Splits the argument of `dqlitepy_open` into a path and keys, by SQLite's rules for URIs.

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use percent_encoding::{CONTROLS, percent_decode_str, percent_encode};

use crate::error::{Error, Result};
use crate::node::settings::Value;

pub(super) struct Uri {
    /// Is absolute, with symbolic links resolved as SQLite does for the extension.
    pub(super) path: PathBuf,
    /// Whether the path was written without a folder.
    pub(super) is_bare: bool,
    pub(super) keys: Vec<(String, String)>,
}

impl Uri {
    /// A text that does not begin with `file:` is a path.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let Some(uri) = text.strip_prefix("file:") else {
            return Self::new(text, Vec::new());
        };
        // SQLite would drop the rest, with any keys in it.
        if uri.contains('#') {
            return Err(Error::invalid("the URI contains #: write it as %23"));
        }
        let (mut path, query) = uri.split_once('?').unwrap_or((uri, ""));
        if let Some(rest) = path.strip_prefix("//") {
            path = rest.strip_prefix("localhost").unwrap_or(rest);
            if !path.starts_with('/') {
                return Err(Error::invalid("the URI cannot begin with a host: use the key cluster"));
            }
        }
        let keys = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok((decode(key, "a key")?, decode(value, key)?))
        });
        Self::new(&decode(path, "the path")?, keys.collect::<Result<_>>()?)
    }

    fn new(path: &str, keys: Vec<(String, String)>) -> Result<Self> {
        let is_bare = !path.contains('/');
        let path =
            std::path::absolute(path).map_err(|error| Error::invalid(format!("the database's name: {error}")))?;
        let in_folder = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
        let path = path.canonicalize().ok().or_else(in_folder).unwrap_or(path);
        Ok(Self { path, is_bare, keys })
    }

    pub(super) fn has(&self, wanted: &str) -> bool {
        self.keys.iter().any(|(key, _)| key == wanted)
    }

    /// Removes a key, and parses its value.
    pub(super) fn take<T>(&mut self, wanted: &str, parse: fn(Value) -> Result<T>) -> Result<Option<T>> {
        let taken: Vec<_> = self.keys.extract_if(.., |(key, _)| key == wanted).collect();
        match &taken[..] {
            [] => Ok(None),
            [(key, text)] if !text.is_empty() => parse(Value { key, text }).map(Some),
            _ => Err(Error::invalid(format!("{wanted} needs exactly one value"))),
        }
    }

    pub(super) fn take_switch(&mut self, wanted: &str) -> Result<Option<bool>> {
        self.take(wanted, |it| it.switch())
    }
}

/// Returns a URI that keeps the present meaning of `text` when the working directory changes.
pub(crate) fn absolute(text: &str) -> Result<String> {
    const SPECIAL: &percent_encoding::AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b'#');
    let mut uri = Uri::parse(text)?;
    uri.take_switch("alias")?;
    let (path, query) = match text.strip_prefix("file:") {
        Some(rest) => rest
            .split_once('?')
            .map(|(path, query)| (path.to_owned(), query))
            .unwrap_or((rest.to_owned(), "")),
        None => (percent_encode(text.as_bytes(), SPECIAL).to_string(), ""),
    };
    if decode(&path, "the path")?.starts_with('/') {
        return Ok(text.to_owned());
    }
    let mut pairs: Vec<_> = query.split('&').filter(|pair| !pair.is_empty()).collect();
    // `open` refuses a folder that has no effect on the database, and could not tell that the name was written without
    // a folder.
    if uri.is_bare {
        pairs.retain(|pair| !percent_decode_str(pair).take(6).eq(*b"alias="));
        pairs.push("alias=yes");
    }
    let folder = env::current_dir().map_err(|error| Error::invalid(format!("the working directory: {error}")))?;
    let folder = percent_encode(folder.as_os_str().as_bytes(), SPECIAL);
    Ok(format!("file://{folder}/{path}?{}", pairs.join("&")))
}

fn decode(text: &str, name: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok();
    let decoded = decoded.filter(|text| !text.contains('\0')).map(String::from);
    decoded.ok_or_else(|| Error::invalid(format!("{name} in the URI contains a NUL, or is not UTF-8")))
}
