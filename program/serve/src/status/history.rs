//! Records a node's rates and latencies of the last minutes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::figures::Figures;

const KEPT: Duration = Duration::from_secs(15 * 60);

#[derive(Default)]
pub(super) struct History {
    /// The newest reading, and its time.
    pub(super) figures: Figures,
    read: Option<Instant>,
    /// What happened between two readings, and the time of the second one. Oldest first.
    points: VecDeque<(Instant, Point)>,
}

/// The rates per second, the latencies in seconds and the numbers of failures between two readings.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Point {
    statements: f64,
    commits: f64,
    entries: Option<f64>,
    statement_median: Option<f64>,
    statement_p99: Option<f64>,
    commit_p99: Option<f64>,
    pub(super) memory_refusals: Option<f64>,
    pub(super) snapshot_failures: Option<f64>,
    age_seconds: f64,
}

impl History {
    pub(super) fn is_older_than(&self, age: Duration) -> bool {
        self.read.is_none_or(|read| read.elapsed() >= age)
    }

    pub(super) fn add(&mut self, figures: Figures) {
        let now = Instant::now();
        if let Some(read) = self.read.replace(now) {
            let seconds = now.duration_since(read).as_secs_f64();
            self.points.push_back((now, point(&self.figures, &figures, seconds)));
        }
        self.points.retain(|(time, _)| now.duration_since(*time) < KEPT);
        self.figures = figures;
    }

    /// Returns true if a counter has grown in the time that is kept.
    pub(super) fn has_any(&self, growth: fn(&Point) -> Option<f64>) -> bool {
        self.points.iter().any(|(_, point)| growth(point) > Some(0.0))
    }

    pub(super) fn points(&self) -> Vec<Point> {
        let with_age = |(time, point): &(Instant, Point)| Point {
            age_seconds: time.elapsed().as_secs_f64(),
            ..*point
        };
        self.points.iter().map(with_age).collect()
    }
}

fn point(before: &Figures, after: &Figures, seconds: f64) -> Point {
    let rate = |name| Some((after.value(name)? - before.value(name)?).max(0.0) / seconds);
    // A counter begins at 0 with the start of the node, which may lie between the readings.
    let growth = |name| Some((after.value(name)? - before.value(name).unwrap_or(0.0)).max(0.0));
    let interval = |name| after.histogram(name).since(&before.histogram(name));
    let (statements, commits) = (
        interval("statement_duration_seconds"),
        interval("commit_duration_seconds"),
    );
    Point {
        statements: statements.count() / seconds,
        commits: commits.count() / seconds,
        entries: rate("applied_index"),
        statement_median: statements.quantile(0.5),
        statement_p99: statements.quantile(0.99),
        commit_p99: commits.quantile(0.99),
        memory_refusals: growth("memory_refusals_total"),
        snapshot_failures: growth("snapshot_failures_total"),
        age_seconds: 0.0,
    }
}
