//! `dqlitepy diff`: shows the rows that differ between two states.

use clap::{ArgGroup, Args};
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::temporary::TemporaryFile;
use dqlitepy_base::failure::Result;
use dqlitepy_base::report;
use dqlitepy_base::terminal::{Bar, Unit};
use dqlitepy_connect::{self as connect, Connect};
use dqlitepy_rows::schema_text::readable;
use dqlitepy_rows::{Comparison, Source};

use super::render::{self, json};
use super::script;
use super::selection::{Counts, Selection, redefinition, verb};
use super::states::file::{FileState, compare, with_file};
use super::states::live::open_live;
use super::states::past::{Past, PastOptions, parse_time};
use super::timeline;

#[derive(Args, Debug)]
#[command(
    override_usage = "dqlitepy diff [OPTIONS] <STORE> --from <TIME> [--to <TIME> | --live <CLUSTER>]\n       \
                      dqlitepy diff [OPTIONS] <STORE> --timeline\n       dqlitepy diff [OPTIONS] <FILE> <FILE>",
    group = ArgGroup::new("states").args(["new_file", "from", "timeline"]).required(true).multiple(true),
    group = ArgGroup::new("connection").args(["timeout", "cert"]).multiple(true).requires("live")
)]
pub struct Diff {
    /// A folder, or a bucket such as s3://BUCKET/PREFIX. With FILE, the older SQLite file
    store: String,
    /// The newer SQLite file
    #[arg(value_name = "FILE", conflicts_with_all = ["from", "to", "live", "timeline", "PastOptions", "connection"])]
    new_file: Option<String>,
    /// The time of the older state, as for `restore --time`
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<Time>,
    /// The time of the newer state [default: the newest in the store]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<Time>,
    /// Take the newer state from this cluster
    #[arg(long, value_name = "CLUSTER", conflicts_with_all = ["to", "timeline"])]
    live: Option<String>,
    /// List each second in which a table has changed, and by how many rows
    #[arg(long)]
    timeline: bool,
    /// Write a line of JSON for each change
    #[arg(long)]
    json: bool,
    /// Write the SQL that turns the older state into the newer one
    #[arg(long, conflicts_with_all = ["json", "timeline"])]
    sql: bool,
    /// Exchange the two states
    #[arg(long, conflicts_with = "timeline")]
    reverse: bool,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    past: PastOptions,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn diff(options: &Diff) -> Result<()> {
    let selection = &options.selection;
    if options.timeline {
        let past = Past::open(&options.store, &options.past, options.from, options.to)?;
        timeline::list(&past, options.from, options.to, selection, options.json)
    } else if options.sql {
        script::transaction(|out| with_states(options, |states| script::write(states, selection, out)))
    } else if options.json {
        with_states(options, |states| {
            render::print(|out| json::write(states, selection, None, out).map(drop))
        })
    } else {
        with_states(options, |states| summarize(states, selection))
    }
}

/// It can fail after `read` has succeeded, if a file has changed meanwhile.
fn with_states(options: &Diff, read: impl FnOnce(&Comparison<'_>) -> Result<()>) -> Result<()> {
    let show = |old: &dyn Source, new: &dyn Source| {
        let states = if options.reverse {
            compare(new, old)?
        } else {
            compare(old, new)?
        };
        options.selection.unknown(&states).refuse()?;
        read(&states)
    };
    if let Some(new_file) = &options.new_file {
        return with_file(&options.store, |old| with_file(new_file, |new| show(old, new)));
    }
    let past = Past::open(&options.store, &options.past, options.from, options.to)?;
    let old = past.fetch("From", &past.choose(options.from)?)?;
    let new = match &options.live {
        Some(cluster) => {
            let (_, session) = open_live(&connect::connection(cluster, &options.connect, 600)?, &past.database)?;
            let (file, bar) = (TemporaryFile::new()?, Bar::new("read the cluster", Unit::Bytes));
            session.dump_with(file.path(), |done, total| bar.update(done, total))?;
            FileState::open(file.path())?
        }
        None => past.fetch("To", &past.choose(options.to)?)?,
    };
    show(&old, &new)
}

fn summarize(states: &Comparison<'_>, selection: &Selection) -> Result<()> {
    let (mut rows, mut notes) = (Vec::new(), Vec::new());
    for pair in selection.pairs(states) {
        let counts = Counts::of(states, &pair)?;
        if counts.total() > 0 {
            rows.push([readable(&pair.table.name)].into_iter().chain(counts.texts()).collect());
        }
        if pair.is_redefined() {
            notes.push(format!("The table {} was {}.", pair.table.name, redefinition(&pair)));
        }
    }
    for pair in states
        .tables()
        .iter()
        .filter(|pair| selection.tables.is_empty() && !selection.includes(pair))
    {
        let note = pair
            .table
            .owner
            .as_ref()
            .map(|owner| format!("The virtual table {owner} differs; see --inner-tables."));
        if let Some(note) = note.filter(|note| !notes.contains(note) && !pair.is_redefined())
            && Counts::of(states, pair)?.total() > 0
        {
            notes.push(note);
        }
    }
    for (object, versions) in selection.objects(states) {
        notes.push(format!(
            "The {} {} was {}.",
            object.kind.name(),
            object.name,
            verb(versions)
        ));
    }
    for (name, old, new) in selection.pragmas(states) {
        notes.push(format!("PRAGMA {name} was changed from {old} to {new}."));
    }
    if !rows.is_empty() {
        report::table(&["table", "inserted", "updated", "deleted"], &rows)?;
    } else if notes.is_empty() {
        report::line("No row differs.")?;
    }
    notes.iter().try_for_each(|note| report::line(&readable(note)))
}
