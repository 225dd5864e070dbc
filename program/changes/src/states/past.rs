//! Fetches the states of one database from a store.

use clap::Args;
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::format::codec::Identities;
use dqlitepy_backup::format::names::ClusterId;
use dqlitepy_backup::format::paths::is_generated;
use dqlitepy_backup::restore::folder;
use dqlitepy_backup::restore::plan::{Choice, Plan};
use dqlitepy_backup::store::{self, Store};
use dqlitepy_backup::temporary::TemporaryFile;
use dqlitepy_backup::time_arguments;
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::{Bar, Unit, warn};
use dqlitepy_common::secret::Secret;

use super::file::FileState;

#[derive(Args, Debug)]
pub(crate) struct PastOptions {
    /// The database's name, or its path under `run` [default: the only one in the store]
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
    /// Read the backups of the cluster with this id, if several clusters have written to the store
    #[arg(long, value_name = "ID", value_parser = ClusterId::parse)]
    pub(crate) from_cluster: Option<ClusterId>,
    /// A file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    identity: Option<Secret>,
}

pub(crate) fn parse_time(text: &str) -> std::result::Result<Time, String> {
    if text == "now" {
        Ok(Time::now())
    } else {
        time_arguments::parse_time(text)
    }
}

pub(crate) struct Past<'a> {
    pub(crate) store: Box<dyn Store>,
    pub(crate) identities: Identities,
    pub(crate) options: &'a PastOptions,
    /// A name, or a path under `run`.
    pub(crate) database: String,
    /// The name of the database that has that path at the end of the period.
    name: String,
}

impl<'a> Past<'a> {
    pub(crate) fn open(store: &str, options: &'a PastOptions, from: Option<Time>, to: Option<Time>) -> Result<Self> {
        if from.zip(to).is_some_and(|(from, to)| from > to) {
            return Err(Failure::new("--from is later than --to"));
        }
        let mut past = Self {
            store: store::open(store, false)?,
            identities: Identities::read(options.identity.as_ref())?,
            options,
            database: String::new(),
            name: String::new(),
        };
        let mut plan = past.plan(options.database.as_slice(), to)?;
        if let Some(warning) = &plan.warning {
            warn(&format!("Warning: {warning}."));
        }
        // The deleted databases of a folder have no path, and must be named.
        plan.choices
            .retain(|choice| choice.path.is_some() || options.database.is_some() || !is_generated(&choice.database));
        past.name
            .extend(plan.choices.first().map(|choice| choice.target.clone()));
        let names: Vec<String> = plan
            .choices
            .drain(..)
            .map(|choice| choice.path.unwrap_or(choice.database))
            .collect();
        let problem = match &names[..] {
            [name] => {
                past.database.clone_from(name);
                return Ok(past);
            }
            [] if plan.omitted.is_empty() => format!("there is no backup in {}", past.store.name()),
            [] => plan.omission_reasons().join("; "),
            _ => format!(
                "the store has several databases. What to do: choose one of {} with --database",
                names.join(", ")
            ),
        };
        Err(Failure::new(problem))
    }

    fn plan(&self, named: &[String], time: Option<Time>) -> Result<Plan> {
        let plan = folder::plan(&*self.store, &self.identities, named, time, self.options.from_cluster);
        let mut plan = plan.map_err(|failure| Failure {
            message: failure.message.replace("nothing was restored: ", ""),
            ..failure
        })?;
        plan.choices.retain(|choice| {
            ![dqlitepy_folder::CATALOG, dqlitepy_files::DATABASE].contains(&choice.database.as_str())
                || named.contains(&choice.database)
        });
        Ok(plan)
    }

    /// Finds the last state at or before a time, or the newest one.
    pub(crate) fn choose(&self, time: Option<Time>) -> Result<Choice> {
        let by_name = self.plan(std::slice::from_ref(&self.name), time);
        // The catalog is stored after the databases, so at the time of a database's first state it lacks the path.
        let is_own_time = |choice: &Choice| {
            time.is_some_and(|time| choice.json()["time"].as_str() == Some(time.to_string().as_str()))
        };
        let mut plan = if self.name == self.database || by_name.iter().flat_map(|plan| &plan.choices).any(is_own_time) {
            by_name?
        } else {
            self.plan(std::slice::from_ref(&self.database), time)
                .or_else(|of_path| {
                    by_name.map_err(|of_name| match of_path.cause == Cause::NoBackup {
                        // This one tells when the backups begin.
                        true => Failure::new(of_name.message.replace(&self.name, &self.database)),
                        false => of_path,
                    })
                })?
        };
        // A restore falls back to a path's former database, which is not the state of that time.
        if plan.choices.iter().any(|choice| choice.database != choice.target) {
            return Err(Failure::new(format!(
                "the backup lacks the database that {} had at that time",
                self.database
            )));
        }
        match plan.choices.pop() {
            Some(choice) if choice.is_encrypted() && self.identities.is_empty() => Err(Failure::new(
                "the backup is encrypted. What to do: name the file with its secret key with --identity",
            )),
            choice => choice.ok_or_else(|| Failure::new(format!("{} has no backup of that time", self.database))),
        }
    }

    /// Rebuilds a state in a temporary file, and tells on stderr which one it is.
    pub(crate) fn fetch(&self, label: &str, choice: &Choice) -> Result<FileState> {
        warn(&format!("{label} {}.", choice.describe()));
        if let Some(warning) = choice.warning() {
            warn(&format!(
                "Warning: {}.",
                warning.replace("are not restored", "are not in this state")
            ));
        }
        let (file, bar) = (TemporaryFile::new()?, Bar::new("read the backup", Unit::Bytes));
        choice.fetch(&*self.store, &self.identities, &file, &mut |done, total| {
            bar.update(done, total)
        })?;
        FileState::open(file.path())
    }
}
