//! Records the rates and latencies of the whole cluster, from the metrics of all members.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use dqlitepy_connect as connect;
use serde::Serialize;

use super::figures::{Figures, Histogram};
use super::history::KEPT;
use super::vantage::{PATIENCE_MS, Vantage};

/// Each member's metrics by its address. None for a member that has not sent them.
type Reading = BTreeMap<String, Option<Figures>>;

#[derive(Clone, Default)]
pub(super) struct Rates {
    newest: Option<(Instant, Arc<Reading>)>,
    /// What happened between two readings, and the time of the second one. Oldest first.
    points: VecDeque<(Instant, Point)>,
}

/// The rates per second and the latencies in seconds between two readings.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Point {
    statements: f64,
    commits: f64,
    entries: Option<f64>,
    statement_median: Option<f64>,
    statement_p99: Option<f64>,
    commit_p99: Option<f64>,
    age_seconds: f64,
}

impl Rates {
    /// Reads the members' metrics, and adds a point.
    pub(super) fn continued(mut self, vantage: &Vantage) -> Self {
        let last = self.newest.take();
        let now = Instant::now();
        let reading = read(vantage, last.as_ref().map(|(_, reading)| &**reading)).unwrap_or_default();
        let point = last.and_then(|(time, before)| point(&before, &reading, now.duration_since(time).as_secs_f64()));
        self.points.extend(point.map(|point| (now, point)));
        self.points.retain(|(time, _)| now.duration_since(*time) < KEPT);
        self.newest = Some((now, Arc::new(reading)));
        self
    }

    /// Returns the members that the newest rates leave out.
    pub(super) fn missing(&self) -> Vec<String> {
        let all = self.newest.iter().flat_map(|(_, reading)| reading.iter());
        all.filter(|(_, figures)| figures.is_none())
            .map(|(address, _)| address.clone())
            .collect()
    }

    pub(super) fn points(&self) -> Vec<Point> {
        let with_age = |(time, point): &(Instant, Point)| Point {
            age_seconds: time.elapsed().as_secs_f64(),
            ..*point
        };
        self.points.iter().map(with_age).collect()
    }
}

fn read(vantage: &Vantage, last: Option<&Reading>) -> Option<Reading> {
    let has_worked = last.is_some_and(|last| !last.is_empty() && last.values().all(Option::is_some));
    let addresses = vantage.addresses(has_worked)?;
    let client = || connect::client(&addresses, PATIENCE_MS).ok();
    let members: Vec<String> = match client()?.members() {
        Ok(members) => members.into_iter().map(|member| member.address).collect(),
        Err(_) => last?.keys().cloned().collect(),
    };
    vantage.remember(&members);
    let figures = |address: &str| Figures::parse(&client()?.member_metrics(address).ok()?);
    Some(thread::scope(|scope| {
        let asked: Vec<_> = (members.iter())
            .map(|address| (address, thread::Builder::new().spawn_scoped(scope, || figures(address))))
            .collect();
        let answers = asked.into_iter();
        answers
            .map(|(address, thread)| (address.clone(), thread.ok().and_then(|it| it.join().ok()?)))
            .collect()
    }))
}

/// Adds up the members that have answered both times. Returns None if there is none.
fn point(before: &Reading, after: &Reading, seconds: f64) -> Option<Point> {
    let pairs: Vec<(&Figures, &Figures)> = (after.iter())
        .filter_map(|(address, after)| before.get(address)?.as_ref().zip(after.as_ref()))
        .collect();
    let interval = |name| {
        let each = pairs
            .iter()
            .map(|(before, after)| after.histogram(name).since(&before.histogram(name)));
        each.reduce(Histogram::plus)
    };
    let (statements, commits) = (
        interval("statement_duration_seconds")?,
        interval("commit_duration_seconds")?,
    );
    // All members apply the same entries, and one that catches up applies old ones.
    let newest = |reading: &Reading| {
        reading
            .values()
            .flatten()
            .filter_map(|it| it.value("applied_index"))
            .reduce(f64::max)
    };
    Some(Point {
        statements: statements.count() / seconds,
        commits: commits.count() / seconds,
        entries: newest(after)
            .zip(newest(before))
            .map(|(after, before)| (after - before).max(0.0) / seconds),
        statement_median: statements.quantile(0.5),
        statement_p99: statements.quantile(0.99),
        commit_p99: commits.quantile(0.99),
        age_seconds: 0.0,
    })
}
