//! `dqlitepy restore`: brings databases back from a store, into a cluster or a SQLite file.

use std::fs;

use clap::Args;
use dqlitepy_backup::archive::catalog::databases as stored_databases;
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::cluster::source::{Remote, Source};
use dqlitepy_backup::format::codec::Identities;
use dqlitepy_backup::format::names::ClusterId;
use dqlitepy_backup::restore::ancestors;
use dqlitepy_backup::restore::behind;
use dqlitepy_backup::restore::files::{Missing, complete};
use dqlitepy_backup::restore::first_start::require_all;
use dqlitepy_backup::restore::folder as stored_folder;
use dqlitepy_backup::restore::plan::{Choice, Plan};
use dqlitepy_backup::store::{self, Store};
use dqlitepy_backup::temporary::TemporaryFile;
use dqlitepy_backup::time_arguments::parse_time;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::report;
use dqlitepy_base::terminal::{Bar, Unit, confirm};
use dqlitepy_changes::FileState;
use dqlitepy_changes::missing_rows::{Rename, Request, RowCopy};
use dqlitepy_cluster::{Note, without_program};
use dqlitepy_common::reserved;
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::{self as connect, Confirm, Connect, Connection};
use dqlitepy_files::DATABASE as FILES;
use dqlitepy_folder::{CATALOG, Catalog};
use serde_json::{Value, json};

use super::folder::{self, Destination};

#[derive(Args, Debug)]
#[command(
    override_usage = "dqlitepy restore [OPTIONS] <CLUSTER> <STORE>\n       dqlitepy restore [OPTIONS] <STORE> --output <FILE>"
)]
pub(crate) struct Restore {
    /// Addresses of members, a node's data directory, or a cluster.yaml. With --output, the store instead
    #[arg(value_name = "CLUSTER")]
    first: String,
    /// A folder, or a bucket such as s3://BUCKET/PREFIX
    #[arg(required_unless_present = "output", conflicts_with = "output")]
    store: Option<String>,
    /// Restore only this database, by its name or its path in the folder of `run`; may be repeated [default: all in the store]
    #[arg(long = "database", value_name = "NAME")]
    databases: Vec<String>,
    /// Restore the last state at or before this time: RFC 3339, the output of `date -u` or `date -R`, or "10 minutes ago" [default: the newest state]
    #[arg(long, value_parser = parse_time)]
    time: Option<Time>,
    /// Restore the backups of the cluster with this id, if several clusters have written to the store
    #[arg(long, value_name = "ID", value_parser = ClusterId::parse)]
    from_cluster: Option<ClusterId>,
    /// Restore one database under this name
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Write one database to a new SQLite file instead of a cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["new_name", "timeout", "cert"])]
    output: Option<String>,
    /// Only copy the rows that this table has lost back into it, and keep everything else; may be repeated
    #[arg(long, value_name = "TABLE", conflicts_with = "output")]
    missing_rows: Vec<String>,
    /// With --missing-rows: the present name of a column that was renamed since the backup, or none if it was dropped; may be repeated
    #[arg(long = "column", value_name = "[TABLE.]OLD=[NEW]", value_parser = Rename::parse, requires = "missing_rows", conflicts_with = "output")]
    renames: Vec<Rename>,
    /// With --missing-rows: accept that the rows of other tables stay lost which were deleted together with these
    #[arg(long, requires = "missing_rows", conflicts_with = "output")]
    only_these_tables: bool,
    /// A file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    identity: Option<Secret>,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Write JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    connect: Connect,
}

impl Restore {
    /// Returns a connection that a node admits even while it holds its clients because it is behind its store.
    fn connection(&self) -> Result<Connection> {
        let mut connection = connect::connection(&self.first, &self.connect, 600)?;
        connection.addresses += ",purpose=restore";
        Ok(connection)
    }
}

/// A restore that has chosen the states to bring back.
struct Run<'a> {
    options: &'a Restore,
    store: Box<dyn Store>,
    identities: Identities,
    plan: Plan,
    /// The catalog of `run` in the cluster, if the backup has one too.
    catalog: Option<Catalog>,
}

pub(super) fn restore(options: &Restore) -> Result<i32> {
    if let Some(refusal) = options.new_name.as_deref().and_then(reserved::refusal) {
        return Err(Failure::new(refusal));
    }
    let store = store::open(options.store.as_ref().unwrap_or(&options.first), false)?;
    let identities = Identities::read(options.identity.as_ref())?;
    let mut plan = stored_folder::plan(
        &*store,
        &identities,
        &options.databases,
        options.time,
        options.from_cluster,
    )?;
    if options.databases.is_empty() {
        require_all(&*store, &plan)?;
    }
    let has_catalog = |plan: &Plan| plan.choices.iter().any(|choice| choice.database == CATALOG);
    let mut catalog = None;
    if options.output.is_none() && (plan.paths.is_some() || has_catalog(&plan)) {
        catalog = folder::open(&options.connection()?)?;
    }
    if options.databases.is_empty() && (catalog.is_some() || options.output.is_some()) {
        folder::leave_out_catalog(&mut plan);
    }
    let takes_one = options.output.is_some() || options.new_name.is_some() || !options.missing_rows.is_empty();
    if options.databases.is_empty() && takes_one {
        plan.choices.retain(|choice| choice.database != FILES);
    }
    if let Some(catalog) = catalog
        .as_ref()
        .filter(|_| has_catalog(&plan) && options.new_name.is_none())
        && let Some((_, stored)) = stored_folder::read(&*store, &identities, options.time, options.from_cluster)?
        && stored.id != catalog.id
    {
        return Err(Failure::new(format!(
            "nothing was restored: the backup's {CATALOG} belongs to another folder. What to do: name paths with --database, \
             or leave that option out"
        )));
    }
    let run = Run {
        options,
        store,
        identities,
        plan,
        catalog,
    };
    run.check_plan()?;
    if !options.missing_rows.is_empty() {
        return run.copy_missing_rows();
    }
    let later = run.later_paths()?;
    let mut missing = Missing::default();
    let copies = match &options.output {
        Some(path) => run.write_file(path).map(|()| Vec::new())?,
        None => run.fill_cluster(&options.connection()?, &later, &mut missing)?,
    };
    if options.json {
        let mut databases: Vec<Value> = run.plan.choices.iter().map(Choice::json).collect();
        for (index, database) in databases.iter_mut().enumerate() {
            database["safety_copy"] = json!(copies.get(index));
        }
        let losses: Vec<_> = run.plan.losses.iter().chain(&missing.warnings).collect();
        report::json(&json!({
            "restored": !options.dry_run,
            "databases": databases,
            "omitted": run.plan.omission_reasons(),
            "warning": run.plan.warning,
            "losses": losses,
            "one_moment": run.plan.is_one_moment,
            "deleted_paths": later,
        }))?;
    }
    if missing.count > 0 {
        eprintln!("The restore is finished, but lacks the files that are named above.");
        return Ok(1);
    }
    Ok(0)
}

impl Run<'_> {
    fn check_plan(&self) -> Result<()> {
        let (options, Plan { choices, omitted, .. }) = (self.options, &self.plan);
        let problem = if choices.is_empty() && omitted.is_empty() {
            format!("there is no backup in {}", self.store.name())
        } else if choices.is_empty() {
            format!("nothing was restored: {}", self.plan.omission_reasons().join("; "))
        } else if choices.len() > 1
            && (options.new_name.is_some() || options.output.is_some() || !options.missing_rows.is_empty())
        {
            let names: Vec<&str> = choices.iter().map(Choice::label).collect();
            format!(
                "--as, --output and --missing-rows take one database. What to do: choose one of {} with --database",
                names.join(", ")
            )
        } else if (!options.dry_run || !options.missing_rows.is_empty())
            && self.identities.is_empty()
            && choices.iter().any(Choice::is_encrypted)
        {
            "the backup is encrypted. What to do: name the file with its secret key with --identity".to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::new(problem))
    }

    /// Writes a line for people; JSON is written once, at the end.
    fn say(&self, line: &str) -> Result<()> {
        if self.options.json { Ok(()) } else { report::line(line) }
    }

    /// Shows which states will be restored. `destinations` says for each one where it goes.
    fn show_plan(&self, destinations: &[String]) -> Result<()> {
        for warning in self.plan.warning.iter().chain(&self.plan.losses) {
            eprintln!("Warning: {}.", for_terminal(warning));
        }
        for (choice, destination) in self.plan.choices.iter().zip(destinations) {
            self.say(&format!("Restore {} {destination}.", choice.describe()))?;
            if let Some(warning) = choice.warning() {
                eprintln!("Warning: {}.", for_terminal(&warning));
            }
        }
        self.plan
            .omission_reasons()
            .iter()
            .try_for_each(|reason| self.say(&format!("Left out: {reason}.")))
    }

    /// Rebuilds one state in `file`, with a progress bar.
    fn fetch(&self, choice: &Choice, file: TemporaryFile) -> Result<TemporaryFile> {
        let bar = Bar::new(&format!("read {}", for_terminal(choice.label())), Unit::Bytes);
        let fetched = choice.fetch(&*self.store, &self.identities, &file, &mut |done, total| {
            bar.update(done, total)
        });
        fetched.map(|()| file).map_err(|failure| Failure {
            message: format!("nothing was changed: {failure}"),
            ..failure
        })
    }

    fn write_file(&self, path: &str) -> Result<()> {
        // SQLite would apply a journal of an earlier file with this name to the new one.
        let names = ["", "-wal", "-journal"].map(|ending| format!("{path}{ending}"));
        if let Some(name) = names.iter().find(|name| fs::symlink_metadata(name).is_ok()) {
            return Err(Failure::new(format!(
                "{name} exists. What to do: choose another name, or remove it"
            )));
        }
        self.show_plan(&[format!("into the file {path}")])?;
        let Some(choice) = self.plan.choices.first().filter(|_| !self.options.dry_run) else {
            return Ok(());
        };
        self.fetch(choice, TemporaryFile::beside(path)?)?.keep_as(path, false)?;
        self.say(&format!("{path} was written."))
    }

    /// Copies the rows that tables have lost, and returns the exit code.
    fn copy_missing_rows(&self) -> Result<i32> {
        let options = self.options;
        let Some(choice) = self.plan.choices.first() else {
            return Ok(0);
        };
        let Destination::Database { name, label } = &self.destination(choice)? else {
            return Err(Failure::new(
                "the folder has no database at that path. What to do: restore it without --missing-rows",
            ));
        };
        self.show_plan(&[format!("into {label}, but only the rows that are missing there")])?;
        let past = FileState::open(self.fetch(choice, TemporaryFile::new()?)?.path())?;
        let connection = options.connection()?;
        let present = connect::open(&connection, name, false)?;
        let request = Request {
            tables: &options.missing_rows,
            renames: &options.renames,
            only_these_tables: options.only_these_tables,
        };
        let copy = RowCopy::new(&past, &present, &request)?;
        let mut outcome = copy.plan()?;
        outcome.summary().iter().try_for_each(|line| self.say(line))?;
        if options.time.is_none() && outcome.copied() == 0 {
            eprintln!(
                "Warning: without --time the comparison uses the newest backup, which may lack the rows too. What to do: \
                 name a time before the mistake, such as --time \"10 minutes ago\"."
            );
        } else if outcome.copied() == 0 && outcome.unplaced_rows().next().is_none() {
            eprintln!(
                "Note: no row of that time is missing. If the rows were already lost then, name an earlier --time."
            );
        }
        if !options.dry_run && outcome.copied() > 0 {
            confirm(&format!("This inserts rows into {label}."), options.confirm.yes)?;
            outcome = copy.run()?;
            self.say(&format!("Rows copied: {}.", outcome.copied()))?;
        }
        outcome.unplaced_rows().try_for_each(|line| self.say(&line))?;
        if options.json {
            let (databases, tables) = ([choice.json()], outcome.json());
            report::json(&json!({
                "restored": !options.dry_run,
                "databases": databases,
                "tables": tables,
                "warning": self.plan.warning,
            }))?;
        }
        match outcome.unplaced_rows().count() {
            count if count == 0 || options.dry_run => Ok(0),
            count => Err(Failure::new(format!(
                "rows copied: {}; rows that could not be placed: {count}. The output lists their values",
                outcome.copied()
            ))),
        }
    }

    /// Replaces the cluster's databases, and returns the name of each one's safety copy. Sets `missing` if it restores files.
    fn fill_cluster(
        &self,
        connection: &Connection,
        later: &[String],
        missing: &mut Missing,
    ) -> Result<Vec<Option<String>>> {
        let choices = &self.plan.choices;
        let destinations = choices
            .iter()
            .map(|choice| self.destination(choice))
            .collect::<Result<Vec<_>>>()?;
        let names: Vec<&str> = destinations.iter().map(Destination::label).collect();
        self.show_plan(
            &destinations
                .iter()
                .map(|it| it.describe(connection))
                .collect::<Result<Vec<_>>>()?,
        )?;
        if names.contains(&FILES) {
            self.say("The folder's ordinary files go back too. Each host moves newer ones to .dqlitepy-aside.")?;
        }
        for path in later {
            self.say(&format!(
                "Delete {path}, which had no content then; `dqlitepy folder undelete` brings it back."
            ))?;
        }
        if self.options.dry_run {
            return Ok(Vec::new());
        }
        for destination in &destinations {
            destination.check_safety_copy(connection)?;
        }
        let listed = names.join(", ");
        confirm(
            &format!("This overwrites {listed} on all members."),
            self.options.confirm.yes,
        )?;
        // Every backup is read and checked before the first database changes.
        let files = choices
            .iter()
            .map(|choice| Ok(self.fetch(choice, TemporaryFile::new()?)?.close()));
        let files = files.collect::<Result<Vec<_>>>()?;
        self.forget_other_sources(connection, &destinations)?;
        let replace = || {
            // The hosts remove a later directory with the files, but only if its databases are gone by then.
            if let Some(catalog) = &self.catalog {
                later.iter().try_for_each(|path| catalog.delete(path).map(drop))?;
            }
            let mut copies = Vec::new();
            for (index, (name, file)) in names.iter().zip(files).enumerate() {
                let copy = destinations[index]
                    .fill(connection, file.path())
                    .map_err(|failure| Failure {
                        message: format!(
                            "{name}: {failure} ({index} of {} databases were restored before)",
                            names.len()
                        ),
                        ..failure
                    })?;
                if *name == FILES {
                    let mut session = connect::open(connection, FILES, false)?;
                    *missing = complete(&self.plan, self.options.time, &mut session)?;
                    for warning in &missing.warnings {
                        eprintln!("Warning: {}.", for_terminal(warning));
                    }
                }
                // A closed output must not end the restore between two databases.
                let _ = self.say(&match &copy {
                    Some(copy) => format!("{name} was restored. Its former content is in {copy}."),
                    None => format!("{name} was restored."),
                });
                copies.push(copy);
            }
            let recorded = self.record_descent(connection);
            let failed = |failure| Some(format!("the store may have no record of this restore: {failure}"));
            if let Some(warning) = recorded.unwrap_or_else(failed) {
                eprintln!("Warning: {}.", for_terminal(&warning));
            }
            Ok(copies)
        };
        if self.concerns_program(connection, &destinations) || !later.is_empty() {
            without_program(connection, replace)
        } else {
            replace()
        }
    }

    /// Tells the store and the cluster where its data has come from, if all databases were restored. That ends a lone node's
    /// hold. Returns a warning.
    fn record_descent(&self, connection: &Connection) -> Result<Option<String>> {
        let (named, store) = (&self.options.databases, &*self.store);
        let is_whole = named.is_empty() || stored_databases(store)?.iter().all(|name| named.contains(name));
        if !is_whole || self.options.new_name.is_some() {
            return Ok(None);
        }
        let cluster = cluster_id(connection)?;
        let open = |database: &str| connect::open(connection, database, true);
        let unrecorded = ancestors::record(store, self.plan.source, cluster, open).err();
        let warning = match self.plan.record_descent(store, cluster) {
            None => behind::settle(store, cluster, self.plan.source, holds_clients(connection)?)?,
            warning => warning,
        };
        let reconnect = |failure| format!("the former cluster's clients have to connect again: {failure}");
        Ok(warning.or(unrecorded.map(reconnect)))
    }

    /// Deletes the records of earlier restores from other sources, so that retention keeps those sources' backups. Does nothing
    /// if this restore only adds a copy under a new name.
    fn forget_other_sources(&self, connection: &Connection, destinations: &[Destination<'_>]) -> Result<()> {
        if let ([copy], Some(_)) = (destinations, &self.options.new_name)
            && !copy.has_content(connection)?
        {
            return Ok(());
        }
        let forgotten = (self.plan).forget_other_sources(&*self.store, cluster_id(connection)?);
        forgotten.map_err(|failure| Failure {
            message: format!("nothing was restored, because the record of an earlier restore must go first: {failure}"),
            ..failure
        })
    }

    /// Returns false if the restore only adds a copy, or replaces databases outside the folder of `run`.
    fn concerns_program(&self, connection: &Connection, destinations: &[Destination<'_>]) -> bool {
        let paths = folder::paths(connection);
        destinations.iter().any(|destination| match destination {
            Destination::Database { name, label } => {
                name != label || paths.contains_key(name) || [FILES, CATALOG].contains(&name.as_str())
            }
            Destination::NewPath(..) => self.options.new_name.is_none(),
        })
    }

    fn destination(&self, choice: &Choice) -> Result<Destination<'_>> {
        let destination = Destination::of(choice, self.options.new_name.as_ref(), self.catalog.as_ref())?;
        if let (Destination::NewPath(_, path), Some(_)) = (&destination, &self.options.new_name) {
            folder::check_new_path(path, &self.options.first)?;
        }
        Ok(destination)
    }

    /// Returns the paths that a restore of the whole folder to an earlier time deletes.
    fn later_paths(&self) -> Result<Vec<String>> {
        let Restore {
            databases,
            time,
            new_name,
            ..
        } = self.options;
        let is_whole = databases.is_empty() && time.is_some() && new_name.is_none() && self.plan.paths.is_some();
        let Some(catalog) = self.catalog.as_ref().filter(|_| is_whole) else {
            return Ok(Vec::new());
        };
        let is_later = |path: &String| {
            self.plan
                .choices
                .iter()
                .all(|choice| choice.path.as_ref() != Some(path))
        };
        // A path that existed then stays if the store has nothing of it, as after a backup of other paths.
        let stored = stored_databases(&*self.store)?;
        let is_covered = |path: &String| {
            let name = self.plan.paths.as_ref().and_then(|paths| paths.live.get(path));
            name.is_none_or(|name| stored.contains(name))
        };
        Ok(catalog
            .live()?
            .into_keys()
            .filter(is_later)
            .filter(is_covered)
            .collect())
    }
}

fn holds_clients(connection: &Connection) -> Result<bool> {
    let client = connection.client()?;
    let status = client.status(&client.leader()?)?;
    let note = status["note"]
        .as_str()
        .and_then(|it| serde_json::from_str::<Note>(it).ok());
    Ok(note.is_some_and(|it| it.holds_clients))
}

fn cluster_id(connection: &Connection) -> Result<ClusterId> {
    Ok(Remote::new(connection.clone().into()).survey()?.cluster)
}
