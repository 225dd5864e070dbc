//! Lists the tables, indexes, views and triggers that must be created to import a SQLite file.

use dqlitepy_common::sql::quoted_identifier;

use crate::engine::sqlite::SqliteFile;
use crate::error::{Error, Result};

/// SQLite's aliases for the rowid. A declared column of the same name shadows the alias.
const ROWIDS: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// The objects of a SQLite file in load order: the tables, then their rows, then indexes, views and triggers.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) tables: Vec<Table>,
    /// The objects created after the rows: indexes, then views, then triggers. Triggers must not fire while rows are loaded.
    pub(super) rest: Vec<Object>,
    /// Whether the file has tables with AUTOINCREMENT.
    pub(super) sequences: bool,
    /// The file's user_version and application_id, as pairs of PRAGMA name and value.
    pub(super) numbers: Vec<(&'static str, i64)>,
}

pub(super) struct Object {
    pub(super) name: String,
    pub(super) sql: String,
}

pub(super) struct Table {
    pub(super) object: Object,
    /// The columns to copy. They exclude generated columns, and include the rowid unless an INTEGER PRIMARY KEY aliases it.
    pub(super) columns: Vec<String>,
    pub(super) rows: u64,
}

impl Plan {
    pub(super) fn read(file: &SqliteFile) -> Result<Self> {
        let mut plan = Self::default();
        refuse_virtual(file)?;
        let mut found = file.query(
            "SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL
             ORDER BY type = 'trigger', type = 'view', type = 'index', rowid",
        )?;
        while found.step()? {
            let (kind, name, sql) = (found.text(0)?, found.text(1)?, found.text(2)?);
            match kind.as_str() {
                "table" if name == "sqlite_sequence" => plan.sequences = true,
                // The statistics of ANALYZE are made anew where they are wanted.
                _ if name.starts_with("sqlite_") => {}
                "table" => plan.tables.push(Table::read(file, Object { name, sql })?),
                _ => plan.rest.push(Object { name, sql }),
            }
        }
        for pragma in ["user_version", "application_id"] {
            plan.numbers.push((pragma, file.number(&format!("PRAGMA {pragma}"))?));
        }
        Ok(plan)
    }

    /// Returns the names of all objects to create. None of them may exist in the database yet.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let tables = self.tables.iter().map(|table| table.object.name.as_str());
        tables.chain(self.rest.iter().map(|object| object.name.as_str()))
    }

    pub(super) fn rows(&self) -> u64 {
        self.tables.iter().map(|table| table.rows).sum()
    }
}

impl Table {
    fn read(file: &SqliteFile, object: Object) -> Result<Self> {
        let table = quoted_identifier(&object.name);
        let rows = file.number(&format!("SELECT count(*) FROM {table}"))?;
        Ok(Self {
            columns: columns(file, &table)?,
            rows: rows.unsigned_abs(),
            object,
        })
    }

    pub(super) fn select(&self) -> String {
        format!(
            "SELECT {} FROM {}",
            self.columns.join(", "),
            quoted_identifier(&self.object.name)
        )
    }

    /// Returns the number of rows per INSERT. Rows are batched because the overhead of one statement equals the cost of inserting
    /// about twenty rows. A batch of several rows has at most 255 parameters, because the protocol's short parameter encoding
    /// allows no more.
    pub(super) fn rows_of_insert(&self) -> usize {
        (250 / self.columns.len().max(1)).max(1)
    }

    /// Returns an INSERT for `rows` rows. The columns marked in `as_blob` are cast from blob to text.
    pub(super) fn insert(&self, as_blob: &[bool], rows: usize) -> String {
        let value = |blob: &bool| if *blob { "CAST(? AS TEXT)" } else { "?" };
        let values: Vec<&str> = as_blob.iter().map(value).collect();
        format!(
            "INSERT INTO {} ({}) VALUES {}",
            quoted_identifier(&self.object.name),
            self.columns.join(", "),
            vec![format!("({})", values.join(", ")); rows].join(", ")
        )
    }
}

/// Returns the names of the table's columns to copy, in SQL syntax.
fn columns(file: &SqliteFile, table: &str) -> Result<Vec<String>> {
    let mut columns = Vec::new();
    let mut all = Vec::new();
    let mut keys = 0;
    let mut integer_key = false;
    let mut found = file.query(&format!("PRAGMA table_xinfo({table})"))?;
    while found.step()? {
        let (name, kind) = (found.text(1)?, found.text(2)?);
        if found.integer(5)? > 0 {
            keys += 1;
            integer_key = kind.eq_ignore_ascii_case("INTEGER");
        }
        // Others are computed.
        if found.integer(6)? == 0 {
            columns.push(quoted_identifier(&name));
        }
        all.push(name);
    }
    let hidden = ROWIDS
        .into_iter()
        .find(|rowid| !all.iter().any(|name| name.eq_ignore_ascii_case(rowid)));
    // An integer primary key is the row's key itself.
    if let Some(rowid) = hidden.filter(|_| keys != 1 || !integer_key)
        && has_rowid(file, table)?
    {
        columns.insert(0, rowid.to_owned());
    }
    Ok(columns)
}

fn has_rowid(file: &SqliteFile, table: &str) -> Result<bool> {
    let mut found = file.query(&format!("PRAGMA main.table_list({table})"))?;
    Ok(found.step()? && found.integer(4)? == 0)
}

fn refuse_virtual(file: &SqliteFile) -> Result<()> {
    let mut found = file.query("SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND rootpage = 0")?;
    if !found.step()? {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the file has the virtual table {:?}, which cannot be loaded row by row",
        found.text(0)?
    )))
}
