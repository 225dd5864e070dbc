//! `dqlitepy changes`: follows a database and reports its changed rows, step by step.
//!
//! The old pages are in the consumer's own copy, so the cluster keeps nothing for it and never waits for it.

mod consumer;
mod metrics;
mod reader;
mod retries;
mod state;
mod webhook;

use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::temporary;
use dqlitepy_base::failure::{Result, file_failed};
use dqlitepy_base::terminal;
use dqlitepy_connect::{self as connect, Connect, Connection, milliseconds};
use serde_json::json;

use super::render::json;
use super::selection::Selection;
use super::states::file::scratch_failed;
use consumer::Consumer;
use metrics::Metrics;
use reader::Reader;
use retries::Retries;
use state::{Header, State};
use webhook::{Webhook, WebhookOptions};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub struct Changes {
    /// Addresses of members, a node's data directory, a cluster.yaml, or a marker
    cluster: String,
    /// The database's name, or its path under `run`
    database: String,
    /// A folder for a copy of the database, from which the next start resumes without a gap [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// At the first start, report the existing tables and rows as new
    #[arg(long)]
    initial: bool,
    /// Report what has changed since the last start, and exit; needs --state
    #[arg(long, requires = "state")]
    once: bool,
    /// The least time between two steps
    #[arg(long, value_name = "MS", default_value_t = 500, conflicts_with = "once")]
    interval_ms: u32,
    #[command(flatten)]
    webhook: WebhookOptions,
    /// Run this shell command with each step on its stdin until it exits with 0; needs --state
    #[arg(long, value_name = "COMMAND", requires = "state", conflicts_with = "webhook")]
    exec: Option<String>,
    /// Write the consumer's lag and failures to this file, in Prometheus' text format
    #[arg(long, value_name = "FILE")]
    metrics_file: Option<String>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn follow(options: &Changes) -> Result<()> {
    let consumer = match (Webhook::new(&options.webhook)?, &options.exec) {
        (Some(webhook), _) => Consumer::Webhook(Box::new(webhook)),
        (_, Some(command)) => Consumer::Command(command.clone()),
        _ => Consumer::Output,
    };
    let connection = connect::connection(&options.cluster, &options.connect, Connection::LEADER_SECONDS)?;
    let folder = options.state.clone().map_or_else(temporary_folder, Ok)?;
    let state = State::open(&folder, &options.database, options.selection.digest())?;
    let label = options
        .state
        .as_ref()
        .and_then(|folder| std::path::absolute(folder).ok())
        .unwrap_or_default();
    let metrics = Metrics::new(
        &options.database,
        &label.to_string_lossy(),
        state.step_age().unwrap_or_default(),
    );
    let work = |metrics: &Metrics| deliver_steps(options, &connection, &consumer, state, metrics);
    match &options.metrics_file {
        Some(path) => metrics.write_during(path, work),
        None => work(&metrics),
    }
}

fn deliver_steps(
    options: &Changes,
    connection: &Connection,
    consumer: &Consumer,
    mut state: State,
    metrics: &Metrics,
) -> Result<()> {
    let mut reader = None;
    let finish = |state: &mut State| {
        state.finish(|lines, header| consumer.deliver(lines, header, Retries::new(header.step, options.once, metrics)))
    };
    finish(&mut state)?;
    loop {
        let asked = Time::now();
        let header = read(options, connection, &mut reader, &mut state, metrics)?;
        let began = Instant::now();
        let last = &state.header;
        if state.mirror.blocks.is_empty()
            && last.step > 0
            && (last.pages, &last.cluster) == (header.pages, &header.cluster)
        {
            state.header = header;
        } else {
            commit_step(options, &mut state, header)?;
            finish(&mut state)?;
        }
        metrics.confirm(asked);
        if options.once {
            return Ok(());
        }
        thread::sleep(milliseconds(options.interval_ms).saturating_sub(began.elapsed()));
        reader.as_mut().map_or(Ok(()), Reader::wait)?;
    }
}

fn temporary_folder() -> Result<PathBuf> {
    let path = tempfile::TempDir::with_prefix_in(temporary::PREFIX, temporary::folder())
        .map_err(scratch_failed)?
        .keep();
    terminal::remember(path.clone());
    Ok(path)
}

/// Reads the next state into the mirror. After the first step, failures of the cluster are retried without end.
fn read(
    options: &Changes,
    connection: &Connection,
    reader: &mut Option<Reader>,
    state: &mut State,
    metrics: &Metrics,
) -> Result<Header> {
    let mut last_message = None;
    loop {
        state.mirror.blocks.clear();
        let (mut stored, mut has_moved) = (Ok(()), false);
        let connected = reader
            .take()
            .map_or_else(|| Reader::connect(connection, &options.database, &state.header), Ok);
        let result = connected.and_then(|connected| {
            let reader = reader.insert(connected);
            let header = reader.read(&state.header, |first_page, run| {
                stored = state.mirror.put(first_page, run);
                stored.is_ok()
            })?;
            has_moved = reader.has_moved(&header)?;
            Ok(header)
        });
        stored.map_err(file_failed(&state.path))?;
        match result.inspect_err(|_| metrics.count_failed_read()) {
            Ok(_) if has_moved => {}
            Err(failure) if state.header.step > 0 && !options.once => {
                if last_message.as_ref() != Some(&failure.message) {
                    log::warn!("{} cannot be read; retrying: {failure}", options.database);
                }
                (*reader, last_message) = (None, Some(failure.message));
                thread::sleep(RETRY_PAUSE);
            }
            Ok(header) if last_message.is_some() => {
                log::info!("{} can be read again", options.database);
                return Ok(header);
            }
            result => return result,
        }
    }
}

/// Writes the lines that lead to the mirror's next state, and commits both. A step without events has no lines.
fn commit_step(options: &Changes, state: &mut State, mut header: Header) -> Result<()> {
    let (path, last, position) = (state.path.clone(), state.header.clone(), header.position());
    let (failed, is_first, time) = (file_failed(&path), last.step == 0, Time::now());
    // The first step's number is the time: a new folder must continue above the numbers that the consumer has seen, and the log's
    // index restarts after a rebuild. Later steps add 1, so a clock that jumps cannot disturb them. Milliseconds stay exact as a
    // JSON number.
    let step = if is_first { time.0.max(1) } else { last.step + 1 };
    let mut lines = BufWriter::with_capacity(64 << 10, state.create_lines().map_err(&failed)?);
    let mut out = |line: &str| writeln!(lines, "{line}").map_err(&failed);
    let time = time.to_string();
    out(
        &json!({"op": "begin", "step": step, "database": options.database, "time": time, "position": position})
            .to_string(),
    )?;
    let is_other_cluster = !is_first && last.cluster != header.cluster;
    if is_other_cluster {
        out(
            &json!({"op": "cluster", "before": last.cluster, "after": header.cluster, "position": position})
                .to_string(),
        )?;
    }
    let events = u64::from(is_other_cluster)
        + state.mirror.compare(header.pages, |states| {
            if is_first {
                options.selection.unknown(states).refuse()?;
            }
            match is_first && !options.initial {
                true => Ok(0),
                false => json::write(states, &options.selection, Some(&position), &mut out),
            }
        })?;
    out(&json!({"op": "commit", "step": step, "events": events, "position": position}).to_string())?;
    lines.flush().map_err(&failed)?;
    if is_first || events > 0 {
        header.step = step;
    } else {
        lines.get_ref().set_len(0).map_err(&failed)?;
    }
    state.commit(header, lines.get_ref()).map_err(failed)
}
