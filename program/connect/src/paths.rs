//! Translates between the names of `run`'s databases and their paths in its folder.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use dqlitepy_base::failure::Result;
use dqlitepy_folder::{CATALOG, Record, data_directory, live_paths};

use super::session::{Connection, session};

/// The path of each database that has one, by the database's name.
#[derive(Clone, Debug, Default)]
pub struct Paths(BTreeMap<String, String>);

impl Paths {
    /// `catalog` is a session on the catalog.
    pub fn read(catalog: &dqlitepy::Connection) -> Result<Self> {
        Ok(Self(
            live_paths(catalog)?
                .into_iter()
                .map(|(path, name)| (name, path))
                .collect(),
        ))
    }

    /// Reads the catalog if it is among `names`, the cluster's databases. Opening it would otherwise create it.
    pub fn ask(connection: &Connection, names: &[String]) -> Result<Self> {
        if !names.iter().any(|name| name == CATALOG) {
            return Ok(Self::default());
        }
        Self::read(&session(&connection.addresses, CATALOG, connection.leader_timeout_ms)?)
    }

    pub fn path(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    /// Returns the database's path, or else its name.
    pub fn label(&self, name: &str) -> String {
        self.path(name).unwrap_or_else(|| name.to_owned())
    }

    /// Returns the database at a path, which is relative to the folder or leads to its placeholder on this host. `cluster` is
    /// the CLUSTER argument.
    pub fn find(&self, path: &str, cluster: &str) -> Option<&str> {
        let at = |wanted: &Path| {
            let found = self.0.iter().find(|(_, path)| Path::new(path) == wanted);
            found.map(|(name, _)| name.as_str())
        };
        let relative: PathBuf = Path::new(path)
            .components()
            .filter(|it| *it != Component::CurDir)
            .collect();
        at(&relative).or_else(|| {
            let file = Path::new(path).canonicalize().ok()?;
            let mut places = [Path::new(cluster)].into_iter().chain(file.ancestors().skip(1));
            let record = places.find_map(|place| Record::read(&data_directory(place)).ok())?;
            at(file.strip_prefix(&record.folder).ok()?)
        })
    }
}
