//! Rows in columns: table, box, column and markdown, laid out as sqlite3 does.
//!
//! The first rows decide how wide the columns are, so that later ones can be written as they arrive. A wider value among
//! those moves the rest of its row to the right.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use super::format::{Format, Mode};
use super::text;

/// Rows, and bytes of them, that are looked at before the widths are fixed.
const ROWS: usize = 20_000;
const BYTES: usize = 32 << 20;
/// On a terminal the first rows do not wait longer than this for others.
const PATIENCE: Duration = Duration::from_millis(300);

/// The characters of a frame; each line is: left end, fill, crossing, right end.
struct Frame {
    top: Option<[&'static str; 4]>,
    middle: [&'static str; 4],
    /// Between rows, if one of them has several lines.
    between: Option<[&'static str; 4]>,
    bottom: Option<[&'static str; 4]>,
    /// In front of, between and behind the cells of a row.
    cells: [&'static str; 3],
}

const ASCII: [&str; 4] = ["+-", "-", "-+-", "-+"];
const TABLE: Frame = Frame {
    top: Some(ASCII),
    middle: ASCII,
    between: Some(ASCII),
    bottom: Some(ASCII),
    cells: ["| ", " | ", " |"],
};
const BOX: Frame = Frame {
    top: Some(["┌─", "─", "─┬─", "─┐"]),
    middle: ["├─", "─", "─┼─", "─┤"],
    between: Some(["├─", "─", "─┼─", "─┤"]),
    bottom: Some(["└─", "─", "─┴─", "─┘"]),
    cells: ["│ ", " │ ", " │"],
};
const MARKDOWN: Frame = Frame {
    top: None,
    middle: ["|-", "-", "-|-", "-|"],
    between: None,
    bottom: None,
    cells: ["| ", " | ", " |"],
};
const COLUMN: Frame = Frame {
    top: None,
    middle: ["", "-", "  ", ""],
    between: Some(["", "", "", ""]),
    bottom: None,
    cells: ["", "  ", ""],
};

/// The lines of each cell of a row.
type Row = Vec<Vec<String>>;

pub(super) struct Columns {
    names: Vec<String>,
    waiting: Vec<Row>,
    bytes: usize,
    began: Option<Instant>,
    /// The columns' widths, or None while the first rows are being collected.
    layout: Option<Layout>,
}

struct Layout {
    widths: Vec<usize>,
    /// Some row has several lines, so rows are kept apart.
    tall: bool,
    any_row: bool,
}

impl Columns {
    pub(super) fn new(names: &[String]) -> Self {
        Self {
            names: names.to_vec(),
            waiting: Vec::new(),
            bytes: 0,
            began: None,
            layout: None,
        }
    }

    pub(super) fn row(&mut self, cells: &[String], format: &Format, out: &mut dyn Write) -> io::Result<()> {
        let most = |column: usize| match format.widths.get(column) {
            Some(width) if *width != 0 => width.unsigned_abs() as usize,
            _ => format.wrap,
        };
        let markdown = format.mode == Mode::Markdown;
        let row: Row = cells
            .iter()
            .enumerate()
            // A bar inside a cell would begin the next one.
            .map(|(column, cell)| match markdown && cell.contains('|') {
                true => text::lines(&cell.replace('|', "\\|"), most(column)),
                false => text::lines(cell, most(column)),
            })
            .collect();
        if let Some(layout) = &mut self.layout {
            return layout.write_row(&row, format, out);
        }
        self.bytes += cells.iter().map(String::len).sum::<usize>();
        self.waiting.push(row);
        let began = *self.began.get_or_insert_with(Instant::now);
        if self.waiting.len() >= ROWS || self.bytes >= BYTES || (format.terminal && began.elapsed() > PATIENCE) {
            self.begin(format, out)?;
        }
        Ok(())
    }

    /// Writes what is still waiting, and the end of the frame. Without any row there is no frame either.
    pub(super) fn finish(mut self, format: &Format, out: &mut dyn Write) -> io::Result<()> {
        if !self.waiting.is_empty() {
            self.begin(format, out)?;
        }
        match (&self.layout, frame(format.mode).bottom) {
            (Some(layout), Some(bottom)) => layout.write_line(bottom, out),
            _ => Ok(()),
        }
    }

    fn begin(&mut self, format: &Format, out: &mut dyn Write) -> io::Result<()> {
        let headers = format.shows_headers();
        let names: Vec<String> = self
            .names
            .iter()
            .map(|name| text::for_terminal(name).replace('\n', " "))
            .collect();
        let widths = (0..names.len()).map(|column| {
            let lines = self.waiting.iter().flat_map(|row| &row[column]);
            let widest = lines.map(|line| text::width(line)).max().unwrap_or(0);
            let set = format
                .widths
                .get(column)
                .map_or(0, |width| width.unsigned_abs() as usize);
            let name = if headers { text::width(&names[column]) } else { 0 };
            widest.max(set).max(name)
        });
        let mut layout = Layout {
            widths: widths.collect(),
            tall: self.waiting.iter().flatten().any(|cell| cell.len() > 1),
            any_row: false,
        };
        let frame = frame(format.mode);
        if let Some(top) = frame.top {
            layout.write_line(top, out)?;
        }
        if headers {
            layout.write_names(&names, format, out)?;
            layout.write_line(frame.middle, out)?;
        }
        for row in self.waiting.drain(..) {
            layout.write_row(&row, format, out)?;
        }
        self.layout = Some(layout);
        Ok(())
    }
}

fn frame(mode: Mode) -> &'static Frame {
    match mode {
        Mode::Box => &BOX,
        Mode::Markdown => &MARKDOWN,
        Mode::Column => &COLUMN,
        _ => &TABLE,
    }
}

impl Layout {
    fn write_line(&self, [left, fill, crossing, right]: [&str; 4], out: &mut dyn Write) -> io::Result<()> {
        let parts: Vec<String> = self.widths.iter().map(|width| fill.repeat(*width)).collect();
        writeln!(out, "{left}{}{right}", parts.join(crossing))
    }

    fn write_names(&self, names: &[String], format: &Format, out: &mut dyn Write) -> io::Result<()> {
        let [left, between, right] = frame(format.mode).cells;
        let cells = names.iter().enumerate().map(|(column, name)| {
            if format.mode == Mode::Column {
                return self.padded(name, column, format);
            }
            let room = self.widths[column].saturating_sub(text::width(name));
            format!("{}{name}{}", " ".repeat(room / 2), " ".repeat(room.div_ceil(2)))
        });
        writeln!(out, "{left}{}{right}", cells.collect::<Vec<_>>().join(between))
    }

    fn write_row(&mut self, row: &Row, format: &Format, out: &mut dyn Write) -> io::Result<()> {
        let frame = frame(format.mode);
        if self.tall
            && self.any_row
            && let Some(line) = frame.between
        {
            self.write_line(line, out)?;
        }
        self.any_row = true;
        let [left, between, right] = frame.cells;
        for line in 0..row.iter().map(Vec::len).max().unwrap_or(0) {
            let cells = row.iter().enumerate().map(|(column, cell)| {
                let part = cell.get(line).map_or("", String::as_str);
                self.padded(part, column, format)
            });
            writeln!(out, "{left}{}{right}", cells.collect::<Vec<_>>().join(between))?;
        }
        Ok(())
    }

    fn padded(&self, cell: &str, column: usize, format: &Format) -> String {
        let room = " ".repeat(self.widths[column].saturating_sub(text::width(cell)));
        match format.widths.get(column) {
            Some(width) if *width < 0 => format!("{room}{cell}"),
            _ => format!("{cell}{room}"),
        }
    }
}
