//! `dqlitepy undo`: reverts the changes of a period in one transaction, and keeps later writes.

mod apply;
mod documents;
mod former;
mod list;
mod moves;
mod plan;
mod request;

use std::fs;
use std::path::PathBuf;

use clap::Args;
use dqlitepy_backup::clock::Time;
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::{confirm, warn};
use dqlitepy_connect::{self as connect, Confirm, Connect};
use dqlitepy_rows::schema_text::readable;
use dqlitepy_rows::{Database, Encoding, Kind, Row};
use serde_json::{Value as Json, json};

use super::dependents::{self, Dependents};
use super::render::json::row_event;
use super::render::{self, sql::describe};
use super::selection::Selection;
use super::states::live::{Live, open_live};
use super::states::past::{Past, PastOptions, parse_time};
use super::triggers::{contains, written_on};
use former::Former;
use plan::Plan;
use request::Request;

#[derive(Args, Debug)]
#[command(
    override_usage = "dqlitepy undo [OPTIONS] <CLUSTER> <STORE> --from <TIME> --to <TIME>\n       \
                            dqlitepy undo [OPTIONS] <CLUSTER> --saved <FILE>"
)]
pub struct Undo {
    /// Addresses of members, a node's data directory, a cluster.yaml, or a marker
    cluster: String,
    /// A folder, or a bucket such as s3://BUCKET/PREFIX
    #[arg(required_unless_present = "saved", requires_all = ["from", "to"])]
    store: Option<String>,
    /// A time before the mistake, as for `restore --time`; `diff --timeline` finds it
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<Time>,
    /// A time at which the backup had the mistake, or "now"
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<Time>,
    /// Revert only this table; may be repeated [default: all]
    #[arg(long = "table", value_name = "NAME")]
    tables: Vec<String>,
    /// Accept that the changes stay which foreign keys or triggers have made in other tables
    #[arg(long, requires = "tables", conflicts_with = "saved")]
    only_these_tables: bool,
    /// Accept that this virtual table becomes stale; may be repeated
    #[arg(long = "stale-index", value_name = "NAME")]
    stale_indexes: Vec<String>,
    /// Confirm that no primary key was changed in the period
    #[arg(long)]
    stable_keys: bool,
    /// The new file with which this undo can be reverted [default: DATABASE.undo]
    #[arg(long, value_name = "FILE")]
    save_as: Option<String>,
    /// Revert the undo that has saved this file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["store", "from", "to", "tables", "PastOptions"])]
    saved: Option<PathBuf>,
    /// Show the plan, and change nothing. Only the real run checks constraints
    #[arg(long)]
    dry_run: bool,
    /// Write JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    past: PastOptions,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    connect: Connect,
}

fn unchanged(failure: Failure) -> Failure {
    Failure {
        message: format!("nothing was changed: {failure}"),
        ..failure
    }
}

pub(super) fn undo(options: &Undo) -> Result<()> {
    if let Some(path) = options
        .save_as
        .as_ref()
        .filter(|path| fs::symlink_metadata(path).is_ok())
    {
        return Err(Failure::new(format!("{path} exists. What to do: choose another name")));
    }
    let connection = connect::connection(&options.cluster, &options.connect, 600)?;
    let mut request = read_request(options).map_err(unchanged)?;
    let (_, session) = open_live(&connection, &request.database)?;
    request.cluster = check_cluster(&connection, &request, options).map_err(unchanged)?;
    let live = Live::new(&session)?;
    let mut plan = checked_plan(&live, &mut request, options).map_err(unchanged)?;
    if !options.only_these_tables {
        refuse_dependents(&live, &mut plan, &request).map_err(unchanged)?;
    }
    if !options.json {
        show_plan(&plan, &request)?;
    }
    if options.saved.is_none() {
        warn_of_new_rows(&plan);
    }
    if options.dry_run && plan.ready.total() > 0 {
        warn("Note: only the real run checks constraints and foreign keys.");
    }
    let mut saved = None;
    if !options.dry_run && plan.ready.total() > 0 {
        confirm(
            &format!(
                "This changes {} rows of {} on all members.",
                plan.ready.total(),
                request.database
            ),
            options.confirm.yes,
        )?;
        let path = saved.insert(options.save_as.clone().unwrap_or_else(|| request.file_name()));
        // The path may have got another database while the question was open. Closing this session rolls back.
        let (_, session) = open_live(&connection, &request.database).map_err(unchanged)?;
        plan = write(&Live::new(&session)?, &mut request, options, path).map_err(unchanged)?;
        session
            .execute_batch("COMMIT")
            .map_err(|error| match Failure::from(error) {
                failure if failure.cause == Cause::Unknown => Failure {
                    message: format!(
                        "{failure}. What to do: keep {path}, and repeat the command; it skips reverted rows"
                    ),
                    ..failure
                },
                failure => unchanged(failure),
            })?;
    }
    match options.json {
        true => show_json(&mut plan, &request, saved.as_deref())?,
        false => show_outcome(&mut plan, live.encoding, saved.as_deref())?,
    }
    match plan.left.total() {
        left if left == 0 || options.dry_run => Ok(()),
        left => Err(Failure::new(format!(
            "rows reverted: {}; rows left alone because they or related rows have changed again: {left}. The output lists them",
            plan.ready.total()
        ))),
    }
}

fn read_request(options: &Undo) -> Result<Request> {
    if let Some(path) = &options.saved {
        return Request::from_file(path);
    }
    let past = Past::open(
        options.store.as_deref().unwrap_or_default(),
        &options.past,
        options.from,
        options.to,
    )?;
    let start = past.choose(options.from)?;
    let facts = start.json();
    let time = facts["time"].as_str().unwrap_or_default();
    if !facts["gap"].is_null() && options.from.is_some_and(|from| from.to_string() != time) {
        return Err(Failure::new(format!(
            "the backup has no state of that time, so all writes since {time} would be reverted. What to do: if you want \
             that, say --from {time}"
        )));
    }
    let end = past.choose(options.to)?;
    let (old, new) = (past.fetch("From", &start)?, past.fetch("To", &end)?);
    let facts = end.json();
    // These times sort as texts. `fetch` warns only of a longer distance.
    let seen = facts["time"]
        .as_str()
        .max(facts["confirmed"].as_str())
        .unwrap_or_default();
    if facts["gap"].is_null() && options.to.is_some_and(|to| to.to_string().as_str() > seen) {
        warn(&format!(
            "Warning: writes after {seen} are not in this state, and are not reverted."
        ));
    }
    let selection = Selection {
        tables: options.tables.clone(),
        inner_tables: false,
    };
    let mut request = Request::from_states(&past.database, old, &new, &selection)?;
    request.cluster = facts["cluster_id"].as_str().map(str::to_owned);
    Ok(request)
}

/// Returns the cluster's id, and refuses the changes of another cluster unless the user has named it.
fn check_cluster(connection: &connect::Connection, request: &Request, options: &Undo) -> Result<Option<String>> {
    let client = connection.client()?;
    // A leader of go-dqlite has no status.
    let status = client.status(&client.leader()?).unwrap_or_default();
    let own = status["cluster_id"].as_str();
    match request.cluster.as_deref() {
        Some(other) if own != Some(other) && options.past.from_cluster.is_none() => {
            let advice = match options.saved {
                Some(_) => "remove cluster_id from the file's first line".to_owned(),
                None => format!("say --from-cluster {other}"),
            };
            Err(Failure::new(format!(
                "these changes were made in another cluster, {other}. What to do: check the addresses; if this cluster was \
                 restored or recovered from that one, {advice}"
            )))
        }
        _ => Ok(own.map(str::to_owned)),
    }
}

/// Does everything before the commit. It plans again under the write lock, because rows may have changed meanwhile.
fn write(live: &Live<'_>, request: &mut Request, options: &Undo, path: &str) -> Result<Plan> {
    live.session.execute_batch("PRAGMA foreign_keys = OFF")?;
    live.session.execute_batch("BEGIN IMMEDIATE")?;
    let mut plan = checked_plan(live, request, options)?;
    let orphans = apply::apply(live, &mut plan, &request.former)?;
    for documents in &request.documents {
        // The plan's other tables are not reverted.
        if !contains(&plan.others, &documents.index) && !contains(&options.stale_indexes, &documents.index) {
            documents.require_back(live, plan.left.total())?;
        }
    }
    request.save(path, &mut plan.ready, &orphans, live.pragma("schema_version")?)?;
    Ok(plan)
}

/// Returns the name and the figures of each table that has any.
fn figures(plan: &Plan) -> impl Iterator<Item = (&String, [u64; 5])> {
    let all = plan.tables.iter().enumerate().map(|(index, table)| {
        let ready = plan.ready.counts[index];
        (
            &table.name,
            [
                ready.inserted,
                ready.updated,
                ready.deleted,
                plan.done[index],
                plan.left.counts[index].total(),
            ],
        )
    });
    all.filter(|(_, figures)| *figures != [0; 5])
}

/// Warns that the undo also deletes the period's new rows, which a user who wants deleted rows back may overlook.
fn warn_of_new_rows(plan: &Plan) {
    let total = |index: usize| figures(plan).map(|(_, figures)| figures[index]).sum::<u64>();
    let (inserted, deleted) = (total(0), total(2));
    if inserted > 0 && deleted > 0 {
        warn(&format!(
            "Warning: this also deletes the rows that were added in that period ({deleted}), which may be correct ones. To only \
             bring deleted rows back, use `dqlitepy restore --missing-rows TABLE --time TIME`."
        ));
    }
}

fn show_plan(plan: &Plan, request: &Request) -> Result<()> {
    if request.wanted.total() == 0 {
        report::line(
            "No row differs between these states of the backup. `dqlitepy diff --timeline` lists the times of changes.",
        )?;
    }
    for (name, [insert, update, delete, done, left]) in figures(plan) {
        report::line(&format!(
            "Rows of {name}: {insert} to insert, {update} to update, {delete} to delete, {done} already reverted, {left} changed again."
        ))?;
    }
    let triggers = |active: bool| {
        plan.triggers
            .iter()
            .filter(|it| it.1 == active)
            .map(|it| it.0.name.clone())
            .collect()
    };
    let notes: [(&str, Vec<String>); 3] = [
        ("Triggers that do not run", triggers(false)),
        ("Triggers that run to maintain virtual tables", triggers(true)),
        ("Other tables that have changed in that period", plan.others.clone()),
    ];
    let mut notes = notes.iter().filter(|(_, names)| !names.is_empty());
    notes.try_for_each(|(label, names)| report::line(&format!("{label}: {}.", readable(&names.join(", ")))))
}

fn show_outcome(plan: &mut Plan, encoding: Encoding, saved: Option<&str>) -> Result<()> {
    render::print(|out| {
        plan.left.read(&plan.tables, |index, batch| {
            let table = &plan.tables[index];
            let text = |row: Row| {
                describe(
                    table.columns.iter().map(|column| &column.name).zip(&row.values),
                    encoding,
                )
            };
            batch.into_iter().try_for_each(|change| {
                let [present, former] =
                    [change.before, change.after].map(|row| row.map_or_else(|| "no row".to_owned(), text));
                out(&format!("Left alone in {}: {present} (formerly {former})", table.name))
            })
        })?;
        saved.map_or(Ok(()), |path| {
            out(&format!(
                "Rows reverted: {}. To take this back, use --saved {path}",
                plan.ready.total()
            ))
        })
    })
}

fn show_json(plan: &mut Plan, request: &Request, saved: Option<&str>) -> Result<()> {
    let tables: Json = figures(plan).map(|(name, [inserted, updated, deleted, done, left])| {
        json!({"name": name, "inserted": inserted, "updated": updated, "deleted": deleted, "already_reverted": done, "left_alone": left})
    }).collect();
    let others: Json = request.others.iter().map(|name| readable(name)).collect();
    render::print(|out| {
        out(&json!({"undone": saved.is_some(), "saved": saved, "tables": tables, "other_tables": others}).to_string())?;
        plan.left.read(&plan.tables, |index, batch| {
            batch
                .iter()
                .try_for_each(|change| out(&row_event(&plan.tables[index], change).to_string()))
        })
    })
}

/// Fails if the changes to revert have caused others, in tables that the user has not named.
fn refuse_dependents(live: &Live<'_>, plan: &mut Plan, request: &Request) -> Result<()> {
    let (Former::State(former), false) = (&request.former, plan.others.is_empty()) else {
        return Ok(());
    };
    let schema = live.schema()?;
    // A table that was renamed since is not among `others` by its present name.
    let past = Database::open(former)?;
    let is_left_out = |name: &str| {
        let is_chosen = plan.tables.iter().any(|it| it.name.eq_ignore_ascii_case(name));
        contains(&plan.others, name) || (!is_chosen && past.schema.table(name).is_none())
    };
    let mut dependents = Dependents::new(live, &schema, is_left_out)?;
    plan.ready.read(&plan.tables, |index, batch| {
        let table = &plan.tables[index];
        // A row that has kept its key may have been deleted and inserted again, as by REPLACE.
        for row in batch.iter().filter_map(|change| change.after.as_ref()) {
            dependents.note(&table.name, |columns| columns.values(table, &row.values));
        }
        Ok(())
    })?;
    let mut found = dependents.find(&past)?;
    for (table, counts) in plan.tables.iter().zip(&plan.ready.counts) {
        // The undo inserts what the period has deleted.
        let events = [
            ("DELETE", counts.inserted + counts.updated),
            ("UPDATE", counts.updated),
            ("INSERT", counts.deleted + counts.updated),
        ];
        for (event, _) in events.into_iter().filter(|(_, rows)| *rows > 0) {
            let written = written_on(&[&past.schema, &schema], &table.name, event);
            // The plan has checked the virtual tables.
            let is_written =
                |name: &&String| contains(&written, name) && schema.object(Kind::VirtualTable, name).is_none();
            found.extend(plan.others.iter().filter(is_written).cloned());
        }
    }
    dependents::refuse(found, "--table", &[])
}

/// Returns the plan, unless rows may have moved to other keys.
fn checked_plan(live: &Live<'_>, request: &mut Request, options: &Undo) -> Result<Plan> {
    let schema_version = Some(live.pragma("schema_version")?);
    let plan = Plan::new(live, request, &options.stale_indexes)?;
    if request.schema_version != schema_version {
        moves::refuse_renumbered_rows(live, &plan, &mut request.wanted)?;
        // The rowids are now known to be valid until the next VACUUM, so the plan under the write lock need not read whole tables
        // again.
        request.schema_version = schema_version;
    }
    if !options.stable_keys {
        moves::refuse_changed_keys(&plan, &mut request.wanted)?;
    }
    Ok(plan)
}
