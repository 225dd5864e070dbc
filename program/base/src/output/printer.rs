//! Writes the rows of one statement, each as it arrives.

use std::io::{self, Write};

use dqlitepy::ValueRef;

use super::columns::Columns;
use super::format::{Format, Mode};
use super::{number, text};

pub struct Printer<'a> {
    format: &'a Format,
    out: &'a mut dyn Write,
    names: Vec<String>,
    rows: u64,
    columns: Option<Columns>,
}

impl<'a> Printer<'a> {
    pub fn new(format: &'a Format, out: &'a mut dyn Write, names: &[String]) -> Self {
        Self {
            format,
            out,
            names: names.to_vec(),
            rows: 0,
            columns: format.mode.is_columnar().then(|| Columns::new(names)),
        }
    }

    pub fn row(&mut self, values: &[ValueRef<'_>]) -> io::Result<()> {
        if self.rows == 0 {
            self.write_head()?;
        }
        self.rows += 1;
        if let Some(columns) = &mut self.columns {
            let cells: Vec<String> = values.iter().map(|value| lossy(value, &self.format.null)).collect();
            return columns.row(&cells, self.format, self.out);
        }
        match self.format.mode {
            Mode::Json => self.write_object(values),
            Mode::Line => self.write_lines(values),
            Mode::Insert => self.write_insert(values),
            _ => self.write_separated(values),
        }
    }

    pub fn finish(mut self) -> io::Result<()> {
        if let Some(columns) = self.columns.take() {
            return columns.finish(self.format, self.out);
        }
        if self.format.mode == Mode::Json && self.rows > 0 {
            self.out.write_all(b"]\n")?;
        }
        Ok(())
    }

    fn write_head(&mut self) -> io::Result<()> {
        if !self.format.shows_headers()
            || !matches!(self.format.mode, Mode::List | Mode::Csv | Mode::Tabs | Mode::Quote)
        {
            return Ok(());
        }
        let names = std::mem::take(&mut self.names);
        let cells: Vec<ValueRef<'_>> = names.iter().map(|name| ValueRef::Text(name.as_bytes())).collect();
        self.write_separated(&cells)?;
        self.names = names;
        Ok(())
    }

    fn write_separated(&mut self, values: &[ValueRef<'_>]) -> io::Result<()> {
        let (between, end) = &self.format.separators;
        let mut line = Vec::new();
        for (column, value) in values.iter().enumerate() {
            if column > 0 {
                line.extend_from_slice(between.as_bytes());
            }
            match (self.format.mode, value) {
                (Mode::Quote, _) => line.extend(sql(value, text::literal)),
                (_, ValueRef::Real(real)) => line.extend(number::exported(*real).into_bytes()),
                (Mode::Csv, _) => line.extend(csv(value, &self.format.null, between)),
                _ => line.extend(plain(value, &self.format.null)),
            }
        }
        line.extend_from_slice(end.as_bytes());
        self.out.write_all(&line)
    }

    fn write_lines(&mut self, values: &[ValueRef<'_>]) -> io::Result<()> {
        let width = self
            .names
            .iter()
            .map(|name| text::width(name))
            .max()
            .unwrap_or(0)
            .max(5);
        let mut record = Vec::new();
        if self.rows > 1 {
            record.push(b'\n');
        }
        for (name, value) in self.names.iter().zip(values) {
            record.extend(vec![b' '; width - text::width(name)]);
            record.extend_from_slice(name.as_bytes());
            record.extend_from_slice(b" = ");
            record.extend(plain(value, &self.format.null));
            record.push(b'\n');
        }
        self.out.write_all(&record)
    }

    fn write_insert(&mut self, values: &[ValueRef<'_>]) -> io::Result<()> {
        let names = match self.format.headers {
            Some(true) => {
                let names: Vec<String> = self.names.iter().map(|name| text::identifier(name)).collect();
                format!("({})", names.join(","))
            }
            _ => String::new(),
        };
        let start = format!("INSERT INTO {}{names} VALUES(", text::identifier(&self.format.table));
        let mut statement = start.into_bytes();
        statement.extend(values_of(values));
        statement.extend_from_slice(b");\n");
        self.out.write_all(&statement)
    }

    fn write_object(&mut self, values: &[ValueRef<'_>]) -> io::Result<()> {
        let mut object = Vec::from(if self.rows == 1 { "[{" } else { ",\n{" });
        for (column, (name, value)) in self.names.iter().zip(values).enumerate() {
            if column > 0 {
                object.push(b',');
            }
            object.extend(json_text(name.as_bytes()));
            object.push(b':');
            match value {
                ValueRef::Null => object.extend_from_slice(b"null"),
                ValueRef::Integer(number) => object.extend(number.to_string().into_bytes()),
                ValueRef::Real(real) => object.extend(number::exact(*real).into_bytes()),
                ValueRef::Text(bytes) | ValueRef::Blob(bytes) => object.extend(json_text(bytes)),
            }
        }
        object.push(b'}');
        self.out.write_all(&object)
    }
}

/// The value as SQLite makes a text of it.
fn plain(value: &ValueRef<'_>, null: &str) -> Vec<u8> {
    match value {
        ValueRef::Null => null.as_bytes().to_vec(),
        ValueRef::Integer(number) => number.to_string().into_bytes(),
        ValueRef::Real(real) => number::display(*real).into_bytes(),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.to_vec(),
    }
}

fn lossy(value: &ValueRef<'_>, null: &str) -> String {
    String::from_utf8_lossy(&plain(value, null)).into_owned()
}

/// Like `plain`, in quotes where CSV needs them.
fn csv(value: &ValueRef<'_>, null: &str, separator: &str) -> Vec<u8> {
    let (ValueRef::Text(bytes) | ValueRef::Blob(bytes)) = value else {
        return plain(value, null);
    };
    let special = |byte: &u8| !(b'!'..=b'~').contains(byte) || matches!(byte, b'"' | b'\'');
    let has_separator =
        !separator.is_empty() && bytes.windows(separator.len()).any(|part| part == separator.as_bytes());
    if !bytes.is_empty() && !has_separator && !bytes.iter().any(special) {
        return bytes.to_vec();
    }
    let mut quoted = vec![b'"'];
    for byte in *bytes {
        quoted.push(*byte);
        if *byte == b'"' {
            quoted.push(b'"');
        }
    }
    quoted.push(b'"');
    quoted
}

fn sql(value: &ValueRef<'_>, literal: fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    match value {
        ValueRef::Null => b"NULL".to_vec(),
        ValueRef::Integer(number) => number.to_string().into_bytes(),
        ValueRef::Real(real) => number::exact(*real).into_bytes(),
        ValueRef::Text(bytes) => literal(bytes),
        ValueRef::Blob(bytes) => {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("X'{hex}'").into_bytes()
        }
    }
}

/// The values of an INSERT statement, on one line.
pub fn values_of(values: &[ValueRef<'_>]) -> Vec<u8> {
    let literals: Vec<Vec<u8>> = values.iter().map(|value| sql(value, text::one_line_literal)).collect();
    literals.join(&b","[..])
}

/// A string of JSON. Bytes that are not UTF-8 become the escapes \udc80 to \udcff, as in the library's own JSON.
fn json_text(bytes: &[u8]) -> Vec<u8> {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => text.push_str("\\\""),
                '\\' => text.push_str("\\\\"),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                '\u{8}' => text.push_str("\\b"),
                '\u{c}' => text.push_str("\\f"),
                c if c < ' ' || ('\u{7f}'..='\u{9f}').contains(&c) => {
                    text.push_str(&format!("\\u{:04x}", u32::from(c)));
                }
                c => text.push(c),
            }
        }
        for byte in chunk.invalid() {
            text.push_str(&format!("\\udc{byte:02x}"));
        }
    }
    text.push('"');
    text.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(mode: Mode, rows: &[[ValueRef<'_>; 2]]) -> String {
        let mut format = Format::for_pipe();
        format.set_mode(mode);
        let mut out = Vec::new();
        let mut printer = Printer::new(&format, &mut out, &["a".to_owned(), "b".to_owned()]);
        for row in rows {
            printer.row(row).unwrap();
        }
        printer.finish().unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn columns_are_as_wide_as_their_characters_look() {
        let rows = [
            [ValueRef::Text("日本".as_bytes()), ValueRef::Integer(1)],
            [ValueRef::Text("e\u{301}".as_bytes()), ValueRef::Null],
            [ValueRef::Text(b"\x1b[2J"), ValueRef::Text(b"a|b")],
        ];
        let lines = [
            "|   a   |  b   |",
            "|-------|------|",
            "| 日本  | 1    |",
            "| e\u{301}     |      |",
            "| ^[[2J | a\\|b |",
        ];
        assert_eq!(written(Mode::Markdown, &rows), lines.join("\n") + "\n");
    }

    #[test]
    fn json_keeps_bytes_that_are_no_text() {
        let rows = [[ValueRef::Text(b"a\xffb\"\n"), ValueRef::Real(f64::NEG_INFINITY)]];
        assert_eq!(
            written(Mode::Json, &rows),
            "[{\"a\":\"a\\udcffb\\\"\\n\",\"b\":-9.0e+999}]\n"
        );
    }
}
