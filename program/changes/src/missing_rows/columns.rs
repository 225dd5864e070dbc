//! Decides which present column gets the values of each column of the backup.
//!
//! Two schemas cannot prove a rename. So wherever one is possible, the user has to decide.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_rows::Table;
use dqlitepy_rows::schema_text::readable;

/// An option `--column [TABLE.]OLD=[NEW]`.
#[derive(Clone, Debug)]
pub struct Rename {
    old: String,
    /// Empty for a column that was dropped.
    new: String,
}

impl Rename {
    pub fn parse(text: &str) -> std::result::Result<Self, String> {
        match text.split_once('=') {
            Some((old, new)) if !old.is_empty() => Ok(Self {
                old: old.to_owned(),
                new: new.to_owned(),
            }),
            _ => Err("write OLD=NEW for a renamed column, or OLD= for a dropped one".to_owned()),
        }
    }

    /// Leaves a column out.
    pub(super) fn dropping(table: &str, column: &str) -> Self {
        Self {
            old: readable(&format!("{table}.{column}")),
            new: String::new(),
        }
    }

    /// Returns true if the option is about `column`. Without a table's name it matches only a column that is gone, because other
    /// tables may have a column of that name.
    fn means(&self, column: &str, new: &Table) -> bool {
        let is = |name: &str| self.old.eq_ignore_ascii_case(&readable(name));
        is(&format!("{}.{column}", new.name)) || (is(column) && new.column(column).is_none())
    }

    /// Fails unless it applies to one of these tables, each in its old and new state.
    pub(super) fn require_use(&self, tables: &[[&Table; 2]]) -> Result<()> {
        let applies = |[old, new]: &[&Table; 2]| old.columns.iter().any(|column| self.means(&column.name, new));
        if tables.iter().any(applies) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "--column names {}, but these tables have lost no such column since the backup. What to do: correct the name, or \
             write TABLE.COLUMN if the table still has a column of that name",
            self.old
        )))
    }
}

/// Returns for each column of `old` the index of the column of `new` that gets its values, if any.
pub(super) fn targets(old: &Table, new: &Table, renames: &[Rename]) -> Result<Vec<Option<usize>>> {
    let table = readable(&new.name);
    let settable = |name: &str| new.column(name).filter(|at| !new.columns[*at].is_generated);
    let (mut targets, mut undecided) = (Vec::new(), Vec::new());
    for (at, column) in old.columns.iter().enumerate() {
        let own: Vec<&Rename> = renames.iter().filter(|it| it.means(&column.name, new)).collect();
        targets.push(match own[..] {
            [] => {
                undecided.push(at);
                settable(&column.name)
            }
            [rename] if rename.new.is_empty() => None,
            [rename] => Some(settable(&rename.new).ok_or_else(|| {
                Failure::new(format!(
                    "--column names {}, which is no ordinary column of {table}",
                    rename.new
                ))
            })?),
            _ => {
                return Err(Failure::new(format!(
                    "--column names {table}.{} twice",
                    readable(&column.name)
                )));
            }
        });
    }
    let sources = |at: usize| targets.iter().filter(|target| **target == Some(at)).count();
    if let Some(at) = (0..new.columns.len()).find(|at| sources(*at) > 1) {
        return Err(Failure::new(format!(
            "two columns of the backup would fill {table}.{0}. What to do: say with --column {table}.{0}=NEW or \
             --column {table}.{0}= what has become of the former {0}",
            readable(&new.columns[at].name)
        )));
    }
    let is_new = |at: usize| new.columns.get(at).is_some_and(|it| !it.is_generated) && sources(at) == 0;
    let added: Vec<usize> = (0..new.columns.len()).filter(|at| is_new(*at)).collect();
    // A rename keeps a column's place, and ADD COLUMN appends. So a column that now follows a new or a later one may only have
    // inherited its name. The values of a column that is gone may have moved into any other.
    let is_doubtful = |at: &usize| match targets[*at] {
        None => !old.columns[*at].is_generated,
        Some(place) => {
            let first_free = targets[..*at].iter().flatten().max().map_or(0, |last| last + 1);
            (first_free..place).any(is_new) || targets[*at..].iter().flatten().any(|later| *later < place)
        }
    };
    undecided.retain(is_doubtful);
    let Some(first) = undecided.first().map(|at| readable(&old.columns[*at].name)) else {
        return Ok(targets);
    };
    let names = |table: &Table, places: &[usize]| {
        let names: Vec<_> = places.iter().map(|at| readable(&table.columns[*at].name)).collect();
        names.join(", ")
    };
    Err(Failure::new(format!(
        "these columns of {table} are gone or have moved since the backup, and may have been renamed: {}. Its new columns are: {}. \
         What to do: give the present name of each, as in --column {table}.{first}=NAME, or say --column {table}.{first}= if it \
         was dropped",
        names(old, &undecided),
        if added.is_empty() {
            "none".to_owned()
        } else {
            names(new, &added)
        }
    )))
}
