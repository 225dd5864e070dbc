//! Implements `dqlitepy statements`, which shows the statements that cost a cluster most.

use std::time::Duration;

use clap::Args;
use dqlitepy::Session;
use dqlitepy_base::failure::Result;
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::report;
use dqlitepy_base::terminal::Running;
use dqlitepy_connect::{Cluster, LeaderWatch};
use serde::Deserialize;

use super::sessions::{ask, connection_to, one_line, process, seconds};

const SHOWN_LINES: usize = 20;
/// The characters that the table shows of each end of a long statement. An ORM's queries differ at the end.
const SHOWN_END: usize = 50;
/// A busy database has a holder of its write lock at most times, so only a long one is named.
const LONG_HOLD: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub struct ListStatements {
    #[command(flatten)]
    cluster: Cluster,
    /// Show all statements with their whole text, as --json does, instead of the 20 costliest
    #[arg(long)]
    all: bool,
}

/// What `dqlitepy_client_statements` returns.
#[derive(Deserialize)]
struct Report {
    members: Vec<Member>,
    statements: Vec<Line>,
}

#[derive(Deserialize)]
struct Member {
    address: String,
    error: Option<String>,
}

#[derive(Deserialize)]
struct Line {
    kind: String,
    text: String,
    calls: u64,
    rows: u64,
    total_us: u64,
    longest_us: u64,
    waited_us: u64,
    held_us: u64,
}

pub fn list(options: &ListStatements) -> Result<i32> {
    let connection = connection_to(&options.cluster)?;
    let client = connection.client()?;
    let json = {
        let (_watch, _running) = (LeaderWatch::start(&connection.addresses), Running::client(&client));
        client.statements()?
    };
    let Report { members, statements } = Report::deserialize(&json)?;
    if options.cluster.json {
        report::json(&json)?;
    } else {
        let shown = statements
            .iter()
            .take(if options.all { usize::MAX } else { SHOWN_LINES });
        let rows: Vec<_> = shown.map(|line| row(line, options.all)).collect();
        report::table(
            &["calls", "total", "longest", "rows", "waited", "held", "statement"],
            &rows,
        )?;
        match statements.len() - rows.len() {
            0 if rows.is_empty() => eprintln!("No statement has been counted."),
            0 => {}
            more => eprintln!("--all shows {more} more."),
        }
        if statements.iter().any(|line| line.held_us > 0) {
            eprintln!(
                "\"held\" is the time of whole transactions that began with the statement, which may be few of its calls."
            );
        }
        let _watch = LeaderWatch::start(&connection.addresses);
        for note in ask(&client)?.sessions.iter().filter_map(open_transaction) {
            eprintln!("{}", for_terminal(&note));
        }
    }
    for Member { address, error } in members {
        if let Some(error) = error {
            eprintln!(
                "{}",
                for_terminal(&format!("Warning: the statements of {address} are missing: {error}"))
            );
        }
    }
    Ok(0)
}

/// The totals get a transaction's hold only when it ends, so they do not show the one that blocks the writers now.
fn open_transaction(session: &Session) -> Option<String> {
    let held = session.write_lock.filter(|held| *held >= LONG_HOLD)?;
    let process = process(session).map(|it| format!("process {it}, ")).unwrap_or_default();
    Some(format!(
        "Warning: session {} ({process}{}) has held the write lock of {:?} for {}, which is not counted yet. See `dqlitepy \
         sessions CLUSTER`.",
        session.id,
        session.peer,
        session.database.as_deref().unwrap_or_default(),
        seconds(held),
    ))
}

fn row(line: &Line, is_whole: bool) -> Vec<String> {
    let text = one_line(&line.text);
    let characters: Vec<char> = text.chars().collect();
    let text = match &*line.kind {
        "extension" => format!("(the extension in {text})"),
        "dropped" => "(other statements)".to_owned(),
        _ if is_whole || characters.len() <= 2 * SHOWN_END + 5 => text,
        _ => {
            let (start, end) = (&characters[..SHOWN_END], &characters[characters.len() - SHOWN_END..]);
            format!("{} ... {}", String::from_iter(start), String::from_iter(end))
        }
    };
    vec![
        line.calls.to_string(),
        time(line.total_us),
        time(line.longest_us),
        line.rows.to_string(),
        time(line.waited_us),
        time(line.held_us),
        text,
    ]
}

fn time(micros: u64) -> String {
    match micros {
        0 => "-".to_owned(),
        1..1_000_000 => format!("{:.2} ms", micros as f64 / 1e3),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}
