//! How rows are to be written: the settings of .mode, .headers, .nullvalue, .separator and .width.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    List,
    Csv,
    Tabs,
    Json,
    Line,
    Quote,
    Insert,
    Column,
    Table,
    Box,
    Markdown,
}

impl Mode {
    pub const ALL: [(&'static str, Self); 11] = [
        ("box", Self::Box),
        ("column", Self::Column),
        ("csv", Self::Csv),
        ("insert", Self::Insert),
        ("json", Self::Json),
        ("line", Self::Line),
        ("list", Self::List),
        ("markdown", Self::Markdown),
        ("quote", Self::Quote),
        ("table", Self::Table),
        ("tabs", Self::Tabs),
    ];

    /// The mode of this name; an unambiguous beginning will do, as in sqlite3.
    pub fn parse(name: &str) -> Option<Self> {
        let exact = Self::ALL.iter().find(|(known, _)| *known == name);
        let mut begins = Self::ALL
            .iter()
            .filter(|(known, _)| !name.is_empty() && known.starts_with(name));
        exact
            .or_else(|| begins.next().filter(|_| begins.next().is_none()))
            .map(|(_, mode)| *mode)
    }

    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(_, mode)| *mode == self)
            .map_or("", |(name, _)| name)
    }

    /// Whether the widths of columns have to be known before the first row can be written.
    pub(super) fn is_columnar(self) -> bool {
        matches!(self, Self::Column | Self::Table | Self::Box | Self::Markdown)
    }
}

#[derive(Clone, Debug)]
pub struct Format {
    pub mode: Mode,
    /// None: what suits the mode.
    pub headers: Option<bool>,
    pub null: String,
    /// The separators between columns and after rows.
    pub separators: (String, String),
    /// The columns' widths. A negative one aligns to the right; 0 or a missing one fits the content.
    pub widths: Vec<i64>,
    /// The table that INSERT statements name.
    pub table: String,
    /// The widest column of columnar modes; 0: any width.
    pub wrap: usize,
    /// Whether the output is a terminal, where the first rows are not held back for long.
    pub terminal: bool,
}

impl Format {
    /// Returns sqlite3's defaults for a pipe.
    pub fn for_pipe() -> Self {
        Self {
            mode: Mode::List,
            headers: None,
            null: String::new(),
            separators: ("|".to_owned(), "\n".to_owned()),
            widths: Vec::new(),
            table: "table".to_owned(),
            wrap: 0,
            terminal: false,
        }
    }

    /// Sets the mode and the separators that belong to it.
    pub fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
        let separators = match mode {
            Mode::List => ("|", "\n"),
            Mode::Csv => (",", "\r\n"),
            Mode::Tabs => ("\t", "\n"),
            Mode::Quote => (",", "\n"),
            _ => return,
        };
        self.separators = (separators.0.to_owned(), separators.1.to_owned());
    }

    pub(super) fn shows_headers(&self) -> bool {
        match self.mode {
            Mode::Table | Mode::Box | Mode::Markdown => true,
            Mode::Column => self.headers.unwrap_or(true),
            _ => self.headers.unwrap_or(false),
        }
    }
}
