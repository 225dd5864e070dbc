//! Reads a copy of the database in which `dqlitepy run` maps the paths of its folder to databases.

use std::collections::BTreeMap;

pub use dqlitepy_folder::CATALOG;
use dqlitepy_rows::{Database, Value};

#[derive(Clone, Default)]
pub struct Paths {
    /// The folder's id, which its placeholders contain.
    pub id: String,
    /// Each path with the name of its database.
    pub live: BTreeMap<String, String>,
    /// The name of each database with its present or last path.
    pub of_database: BTreeMap<String, String>,
    /// The names of the deleted databases, by the order of their deletion.
    deleted: BTreeMap<i64, String>,
}

impl Paths {
    /// Returns None if the SQLite file is no catalog.
    pub fn parse(file: Vec<u8>) -> Option<Self> {
        let (mut paths, database) = (Self::default(), Database::open(&file).ok()?);
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let folder = database.rows(database.schema.table("folder")?).next()?.ok()?;
        paths.id = text(folder.values.get(1)?)?;
        for row in database.rows(database.schema.table("databases")?) {
            let values = row.ok()?.values;
            let [name, path, state, _importer, deletion] = values.first_chunk()?;
            let (name, path) = (text(name)?, text(path)?);
            paths.of_database.insert(name.clone(), path.clone());
            match (&*text(state)?, deletion) {
                ("live", _) => paths.live.insert(path, name),
                (_, Value::Integer(deletion)) => paths.deleted.insert(*deletion, name),
                _ => None,
            };
        }
        Some(paths)
    }

    /// Returns the deleted databases that had this path, the latest first.
    pub fn former<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a String> {
        let had_path = move |name: &&String| self.of_database.get(*name).is_some_and(|last| last == path);
        self.deleted.values().rev().filter(had_path)
    }
}

/// Whether a name has the form that `run` gives to its databases.
pub fn is_generated(name: &str) -> bool {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    (name.rsplit_once('_')).is_some_and(|(_, random)| random.len() == 16 && random.bytes().all(is_digit))
}
