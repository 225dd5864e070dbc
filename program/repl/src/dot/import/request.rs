//! The arguments of `.import`.

use dqlitepy_base::failure::{Failure, Result};
use encoding_rs::Encoding;

use crate::dot::arguments::Arguments;

const USAGE: &str =
    ".import ?--csv? ?--separator X? ?--quote none? ?--encoding NAME? ?--skip N? ?--header? ?--columns A,B? FILE TABLE";

/// The arguments of the command. The separator and the quotes are detected from the file if they are None.
pub(super) struct Request {
    pub(super) path: String,
    pub(super) table: String,
    pub(super) separator: Option<char>,
    /// The separator of `--csv` or of the output mode. It applies unless another one fits the file better.
    pub(super) usual_separator: char,
    pub(super) quotes: Option<bool>,
    pub(super) encoding: Option<&'static Encoding>,
    pub(super) skip: u64,
    pub(super) header: bool,
    pub(super) columns: Option<Vec<String>>,
}

impl Request {
    pub(super) fn parse(words: &[String], mode_separator: &str) -> Result<Self> {
        let wrong = |problem: &str| Failure::new(format!("{problem}. Usage: {USAGE}"));
        let mut arguments = Arguments::new(words);
        let usual = if arguments.flag("csv") { "," } else { mode_separator };
        let header = arguments.flag("header");
        let columns = arguments.value("columns")?;
        let skip = arguments.value("skip")?.map_or(Ok(0), |number| number.parse());
        let separator = arguments
            .value("separator")?
            .as_deref()
            .map(parse_separator)
            .transpose()?;
        let quotes = match arguments.value("quote")?.as_deref() {
            None => None,
            Some("none") => Some(false),
            Some("\"") => Some(true),
            Some(_) => return Err(wrong("--quote takes none or '\"'")),
        };
        let encoding = arguments.value("encoding")?.map(|label| {
            // The standard's labels lack spellings such as Python's "latin-1".
            let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
            let known = find(&label).or_else(|| find(&label.replace(['-', '_'], "")));
            known.ok_or_else(|| {
                Failure::new(format!(
                    "unknown encoding {label}. What to do: use a name such as windows-1252, iso-8859-2, shift_jis, gb18030, \
                     big5, euc-kr or utf-16le, or convert the file with iconv -f ENCODING -t UTF-8"
                ))
            })
        });
        let words = arguments.rest(2, 2, USAGE)?;
        Ok(Self {
            path: words[0].clone(),
            table: words[1].clone(),
            usual_separator: separator.map_or_else(|| parse_separator(usual), Ok)?,
            separator,
            quotes,
            encoding: encoding.transpose()?,
            skip: skip.map_err(|_| wrong("--skip needs a number of lines"))?,
            header,
            columns: columns.map(|list| list.split(',').map(|name| name.trim().to_owned()).collect()),
        })
    }
}

fn parse_separator(word: &str) -> Result<char> {
    match word.as_bytes() {
        b"\\t" | b"tab" => Ok('\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(char::from(*byte)),
        _ => Err(Failure::new(format!(
            "the separator has to be one ASCII character other than a quote or a line end, not \"{word}\""
        ))),
    }
}
