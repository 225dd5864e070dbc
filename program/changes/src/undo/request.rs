//! The changes that an undo shall make. They come from two states, or from the file that an earlier undo has saved.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use dqlitepy_backup::temporary::TemporaryFile;
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_rows::{Change, Encoding, Matching, Schema, Table, Value, schema_text};
use serde_json::{Value as Json, json};

use super::documents::Documents;
use super::former::Former;
use super::list::{self, List};
use crate::render::json;
use crate::selection::{Counts, Selection, redefinition, verb};
use crate::states::file::{FileState, compare};

const FORMAT: &str = "dqlitepy-undo 1";

pub(super) struct Request {
    /// A name, or a path under `run`.
    pub(super) database: String,
    /// The id of the cluster in which the changes were made, if it is known.
    pub(super) cluster: Option<String>,
    pub(super) tables: Vec<Table>,
    /// `before` is what a row must be now, and `after` what it becomes.
    pub(super) wanted: List,
    /// The rowids hold as long as the database has this schema_version. None if it has changed within the period.
    pub(super) schema_version: Option<i64>,
    /// The tables and virtual tables that have changed within the period too, and are not reverted.
    pub(super) others: Vec<String>,
    pub(super) documents: Vec<Documents>,
    pub(super) former: Former,
}

fn reversed(Change { before, after }: Change) -> Change {
    Change {
        before: after,
        after: before,
    }
}

impl Request {
    pub(super) fn from_states(database: &str, old: FileState, new: &FileState, selection: &Selection) -> Result<Self> {
        let states = &compare(&old, new)?;
        selection.unknown(states).refuse()?;
        let (chosen, unchosen): (Vec<_>, Vec<_>) =
            states.tables().into_iter().partition(|pair| selection.includes(pair));
        if let Some(table) = chosen.iter().map(|pair| pair.table).find(|table| table.is_inner()) {
            let name = table.owner.as_ref().unwrap_or(&table.name);
            return Err(Failure::new(format!(
                "{name} is not an ordinary table. What to do: `dqlitepy restore --output FILE` reads its former content"
            )));
        }
        let tables = chosen
            .iter()
            .filter(|pair| pair.is_redefined())
            .map(|pair| format!("the table {} was {}", pair.table.name, redefinition(pair)));
        let objects = selection
            .objects(states)
            .into_iter()
            .filter(|_| selection.tables.is_empty());
        let objects = objects
            .map(|(object, versions)| format!("the {} {} was {}", object.kind.name(), object.name, verb(versions)));
        let pragmas = selection
            .pragmas(states)
            .into_iter()
            .map(|(name, ..)| format!("PRAGMA {name} was changed"));
        if let Some(change) = tables.chain(objects).chain(pragmas).next() {
            return Err(Failure::new(format!(
                "{change} in that period, and changes of the schema cannot be undone. What to do: choose a shorter period or \
                 other tables with --table, or use `dqlitepy restore`"
            )));
        }
        let version = states.old.schema_version();
        let schema_version = (version == states.new.schema_version()).then_some(version.into());
        let (mut wanted, mut others) = (List::new(chosen.len())?, Vec::new());
        for (index, pair) in chosen.iter().enumerate() {
            // Rows that VACUUM has only renumbered need no undo.
            if schema_version.is_some() || !pair.table.key.is_empty() || Counts::of(states, pair)?.total() > 0 {
                states.changes(pair, Matching::KeyOrRowid, |change| {
                    wanted.push(index, &reversed(change))
                })?;
            }
        }
        for pair in unchosen.iter().filter(|pair| !pair.table.name.starts_with("sqlite_")) {
            let name = pair.table.owner.as_ref().unwrap_or(&pair.table.name);
            if !others.contains(name) && Counts::of(states, pair)?.total() > 0 {
                others.push(name.clone());
            }
        }
        let mut documents = Vec::new();
        for pair in unchosen.iter().filter(|pair| !pair.is_redefined()) {
            if let Some(mut lost) = Documents::of(pair.table) {
                states.changes(pair, Matching::KeyOrRowid, |change| -> Result<()> {
                    lost.note(&change);
                    Ok(())
                })?;
                documents.push(lost);
            }
        }
        Ok(Self {
            database: database.to_owned(),
            cluster: None,
            tables: chosen.iter().map(|pair| pair.table.clone()).collect(),
            wanted,
            schema_version,
            others,
            documents,
            former: Former::State(old),
        })
    }

    /// Returns the request that reverts a saved undo.
    pub(super) fn from_file(path: &Path) -> Result<Self> {
        let invalid = || Failure::new(format!("{} is not a complete file of `dqlitepy undo`", path.display()));
        let lines = BufReader::new(File::open(path).map_err(file_failed(path))?).lines();
        // Editors add byte order marks and blank lines.
        let mut lines = lines
            .map(|line| line.map(|line| line.trim_start_matches('\u{feff}').trim().to_owned()))
            .filter(|line| !line.as_ref().is_ok_and(String::is_empty));
        let header = lines
            .next()
            .and_then(|line| serde_json::from_str::<Json>(&line.ok()?).ok());
        let header = header.filter(|header| header["format"] == FORMAT).ok_or_else(invalid)?;
        let definitions = header["tables"]
            .as_array()
            .into_iter()
            .flatten()
            .zip(2..)
            .map(|(table, root)| {
                let text = |key: &str| {
                    json::parse(&table[key])
                        .filter(|text| *text != Value::Null)
                        .unwrap_or(Value::Text(String::new()))
                };
                vec![
                    Value::Text("table".to_owned()),
                    text("name"),
                    text("name"),
                    Value::Integer(root),
                    text("sql"),
                ]
            });
        let tables = Schema::new(&definitions.collect::<Vec<_>>(), Encoding::Utf8)
            .map_err(|_| invalid())?
            .tables;
        let mut wanted = List::new(tables.len())?;
        for line in lines {
            let (table, change) = list::parse(&line.map_err(file_failed(path))?, &tables).ok_or_else(invalid)?;
            wanted.push(table, &reversed(change))?;
        }
        let database = header["database"]
            .as_str()
            .filter(|_| header["rows"] == wanted.total())
            .ok_or_else(invalid)?;
        Ok(Self {
            database: database.to_owned(),
            cluster: header["cluster_id"].as_str().map(str::to_owned),
            tables,
            wanted,
            schema_version: header["schema_version"].as_i64(),
            others: Vec::new(),
            documents: Vec::new(),
            former: Former::Saved(header["orphans"].as_array().cloned().unwrap_or_default()),
        })
    }

    /// Returns an unused name in the current folder.
    pub(super) fn file_name(&self) -> String {
        let plain = self
            .database
            .replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "_");
        let first = format!("{plain:.200}.undo");
        let mut names = [first.clone()]
            .into_iter()
            .chain((2..100_000).map(|number| format!("{first}.{number}")));
        names
            .find(|name| fs::symlink_metadata(name).is_err())
            .unwrap_or_else(|| first.clone())
    }

    /// Writes the changes that were made, and the orphans that they removed, to a new file, durably.
    pub(super) fn save(&self, path: &str, made: &mut List, orphans: &[Json], schema_version: i64) -> Result<()> {
        let exact = |text: &str| json::value(&schema_text::to_value(text));
        let tables: Json = self
            .tables
            .iter()
            .map(|table| json!({"name": exact(&table.name), "sql": exact(&table.sql)}))
            .collect();
        let header = json!({
            "format": FORMAT, "database": self.database, "schema_version": schema_version, "rows": made.total(), "tables": tables,
            "cluster_id": self.cluster, "orphans": orphans,
        });
        let file = TemporaryFile::beside(path)?;
        let written = file.file().write_all(format!("{header}\n").as_bytes());
        written
            .and_then(|()| io::copy(&mut made.lines()?, &mut file.file()))
            .map_err(file_failed(Path::new(path)))?;
        file.keep_as(path, false)
    }
}
