//! Derives the layout of a table's records from its CREATE TABLE.

use super::default::{Affinity, evaluate};
use super::syntax::{Term, after, flat, grouped, list, mentions, name_after, span};
use crate::value::{Encoding, Value};

/// The keywords that begin a constraint of a table, and of a column.
const TABLE_CONSTRAINTS: [&str; 5] = ["CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN"];
const COLUMN_CONSTRAINTS: [&str; 11] = [
    "CONSTRAINT",
    "PRIMARY",
    "NOT",
    "NULL",
    "UNIQUE",
    "CHECK",
    "DEFAULT",
    "COLLATE",
    "REFERENCES",
    "DEFERRABLE",
    "AS",
];
/// No build of SQLite allows more.
const MOST_COLUMNS: usize = 32767;

/// A table that has a b-tree.
#[derive(Clone, Debug)]
pub struct Table {
    pub name: String,
    pub sql: String,
    /// In the order of their declaration. Virtual generated columns are left out, because no page holds them.
    pub columns: Vec<Column>,
    /// The primary key; empty if there is none.
    pub key: Vec<KeyPart>,
    pub has_rowid: bool,
    /// The column that is another name for the rowid.
    pub rowid_alias: Option<usize>,
    /// The virtual table that keeps its data in this table.
    pub owner: Option<String>,
    pub(crate) root: u32,
    /// The number of fields in a complete record.
    pub(crate) fields: usize,
    /// The names of all generated columns.
    generated: Vec<String>,
    /// The text of each column and of each constraint of the table.
    definitions: Vec<String>,
    constraints: Vec<String>,
    is_strict: bool,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub is_generated: bool,
    /// A UNIQUE constraint or a unique index may depend on this column.
    pub affects_uniqueness: bool,
    /// The value in rows that are older than the column; None if the default is not a constant.
    pub default: Option<Value>,
    pub(crate) affinity: Affinity,
    /// The column's position in a record.
    pub(crate) field: usize,
    /// In upper case.
    pub collation: String,
    has_type_integer: bool,
}

impl Column {
    /// Converts values so that they are equal if a foreign key to this column treats them so. Returns None if that is unknown.
    pub fn comparable(&self, value: Value) -> Option<Value> {
        let mut bytes = match self.affinity.apply(value)? {
            Value::Text(text) => text.into_bytes(),
            Value::InvalidText(bytes) => bytes,
            other => return Affinity::Numeric.apply(other),
        };
        match &*self.collation {
            "BINARY" => {}
            "NOCASE" => bytes.make_ascii_lowercase(),
            "RTRIM" => bytes.truncate(bytes.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)),
            _ => return None,
        }
        Some(Encoding::Utf8.decode(&bytes))
    }
}

#[derive(Clone, Debug)]
pub struct KeyPart {
    /// An index into `Table::columns`.
    pub column: usize,
    /// In upper case.
    pub collation: String,
    pub(crate) is_descending: bool,
}

impl Table {
    /// Returns None if the statement is no CREATE TABLE. It accepts more than SQLite does.
    pub(super) fn parse(name: &str, sql: &str, root: u32, encoding: Encoding) -> Option<Self> {
        let terms = grouped(sql);
        let (body, options) = terms[terms.iter().position(|term| term.inside().is_some())?..].split_first()?;
        let mut table = Self {
            name: name.to_owned(),
            sql: sql.to_owned(),
            columns: Vec::new(),
            key: Vec::new(),
            has_rowid: after(options, "WITHOUT").is_none(),
            rowid_alias: None,
            owner: None,
            root,
            fields: 0,
            generated: Vec::new(),
            definitions: Vec::new(),
            constraints: Vec::new(),
            is_strict: after(options, "STRICT").is_some(),
        };
        for item in list(body.inside()?) {
            let terms = grouped(item);
            match terms.first()?.is_any(&TABLE_CONSTRAINTS) {
                true => table.add_constraints(item, &terms)?,
                false if table.definitions.len() < MOST_COLUMNS => table.add_column(item, &terms, encoding)?,
                false => return None,
            }
        }
        for item in [&table.definitions[..], &table.constraints].concat() {
            if after(&grouped(&item), "UNIQUE").is_some() {
                table.add_uniqueness(&item);
            }
        }
        table.assign_fields();
        (!table.columns.is_empty() && (table.has_rowid || !table.key.is_empty())).then_some(table)
    }

    fn add_column(&mut self, sql: &str, terms: &[Term<'_>], encoding: Encoding) -> Option<()> {
        let (name, rest) = (terms.first()?.name()?, &terms[1..]);
        self.definitions.push(sql.to_owned());
        let expression = after(rest, "AS");
        if let Some(expression) = expression {
            self.generated.push(name.clone());
            if !expression.get(1).is_some_and(|term| term.is("STORED")) {
                return Some(());
            }
        }
        let declared = match rest.split(|term| term.is_any(&COLUMN_CONSTRAINTS)).next()? {
            [word] => word.name()?,
            words => span(sql, words).to_owned(),
        };
        let is_any = self.is_strict && declared.eq_ignore_ascii_case("ANY");
        let affinity = if is_any {
            Affinity::Blob
        } else {
            Affinity::of(&declared)
        };
        // A foreign key may say ON DELETE SET DEFAULT.
        let default = match terms
            .windows(2)
            .rposition(|pair| !pair[0].is("SET") && pair[1].is("DEFAULT"))
        {
            Some(at) => {
                let value = &terms[at + 2..];
                let end = (1..value.len()).find(|at| value[*at].is_any(&COLUMN_CONSTRAINTS));
                evaluate(span(sql, &value[..end.unwrap_or(value.len())]), affinity, encoding, 0)
            }
            None => Some(Value::Null),
        };
        let collation = collation(rest).unwrap_or_else(|| "BINARY".to_owned());
        let has_type_integer = declared.eq_ignore_ascii_case("INTEGER");
        if let Some(clause) = after(rest, "PRIMARY") {
            let (column, is_descending) = (self.columns.len(), clause.get(1).is_some_and(|term| term.is("DESC")));
            self.key = vec![KeyPart {
                column,
                collation: collation.clone(),
                is_descending,
            }];
            // DESC prevents the alias only in this form of the constraint.
            self.rowid_alias = (self.has_rowid && has_type_integer && !is_descending).then_some(column);
        }
        self.columns.push(Column {
            name,
            is_generated: expression.is_some(),
            affects_uniqueness: false,
            default,
            affinity,
            field: 0,
            collation,
            has_type_integer,
        });
        Some(())
    }

    fn add_constraints(&mut self, sql: &str, terms: &[Term<'_>]) -> Option<()> {
        self.constraints.push(sql.to_owned());
        let Some(clause) = after(terms, "PRIMARY") else {
            return Some(());
        };
        let items = list(clause.get(1)?.inside()?);
        self.key.clear();
        for item in &items {
            let terms = flat(item);
            let column = self.column(&terms.iter().find_map(Term::name)?)?;
            let collation = collation(&terms).unwrap_or_else(|| self.columns[column].collation.clone());
            let is_alias = self.has_rowid && items.len() == 1 && self.columns[column].has_type_integer;
            self.rowid_alias = is_alias.then_some(column);
            if !self
                .key
                .iter()
                .any(|part| part.column == column && part.collation == collation)
            {
                let is_descending = after(&terms[1..], "DESC").is_some();
                self.key.push(KeyPart {
                    column,
                    collation,
                    is_descending,
                });
            }
        }
        Some(())
    }

    /// Marks the columns that a unique constraint or index names. A generated column may depend on all others.
    pub(super) fn add_uniqueness(&mut self, sql: &str) {
        let names_generated = self.generated.iter().any(|name| mentions(sql, name));
        for column in &mut self.columns {
            column.affects_uniqueness |= names_generated || mentions(sql, &column.name);
        }
    }

    /// Numbers the fields. The records of a table WITHOUT ROWID begin with the key.
    fn assign_fields(&mut self) {
        let leading = if self.has_rowid { &[] } else { &self.key[..] };
        self.fields = leading.len();
        for (index, column) in self.columns.iter_mut().enumerate() {
            column.field = leading
                .iter()
                .position(|part| part.column == index)
                .unwrap_or(self.fields);
            self.fields += usize::from(column.field == self.fields);
        }
    }

    /// Returns the index of a column.
    pub fn column(&self, name: &str) -> Option<usize> {
        self.columns
            .iter()
            .position(|column| column.name.eq_ignore_ascii_case(name))
    }

    /// Whether SQLite or a virtual table maintains this table.
    pub fn is_inner(&self) -> bool {
        self.owner.is_some() || self.name.starts_with("sqlite_")
    }

    pub fn has_autoincrement(&self) -> bool {
        after(&flat(&self.sql), "AUTOINCREMENT").is_some()
    }

    /// Whether a constraint says ON CONFLICT REPLACE, so that writing one row may delete another.
    pub fn replaces_on_conflict(&self) -> bool {
        flat(&self.sql)
            .windows(2)
            .any(|pair| pair[0].is("CONFLICT") && pair[1].is("REPLACE"))
    }

    /// Returns a name for the rowid that no column hides.
    pub fn rowid_name(&self) -> Option<&'static str> {
        let is_generated = |name| self.generated.iter().any(|column| column.eq_ignore_ascii_case(name));
        let mut names = ["rowid", "_rowid_", "oid"].into_iter();
        names.find(|name| self.has_rowid && self.column(name).is_none() && !is_generated(*name))
    }

    /// Returns a row's primary key. Returns None if there is none, or if it contains NULL and so need not be unique.
    pub fn key_of<'v>(&self, values: &'v [Value]) -> Option<Vec<&'v Value>> {
        let value = |part: &KeyPart| values.get(part.column).filter(|value| **value != Value::Null);
        (!self.key.is_empty()).then(|| self.key.iter().map(value).collect())?
    }

    /// Returns the definitions with which ALTER TABLE ADD COLUMN turns `old` into this table, if that is sure to work.
    pub fn columns_added_to(&self, old: &Self) -> Option<&[String]> {
        let added = self.definitions.strip_prefix(&old.definitions[..])?;
        let can_add = |sql: &String| {
            let terms = grouped(sql);
            let default = self.columns[self.column(&terms.first()?.name()?)?].default.as_ref()?;
            let refused: &[&str] = if *default == Value::Null { &["NOT"] } else { &[] };
            Some(
                !terms
                    .iter()
                    .any(|term| term.is_any(refused) || term.is_any(&["PRIMARY", "UNIQUE", "CHECK", "AS"])),
            )
        };
        let is_rest_equal = (&self.name, &self.constraints, self.has_rowid, self.is_strict)
            == (&old.name, &old.constraints, old.has_rowid, old.is_strict);
        (is_rest_equal && added.iter().all(|sql| can_add(sql) == Some(true))).then_some(added)
    }
}

fn collation(terms: &[Term<'_>]) -> Option<String> {
    let last = terms.iter().rposition(|term| term.is("COLLATE"))?;
    Some(name_after(&terms[last..], "COLLATE")?.to_ascii_uppercase())
}
