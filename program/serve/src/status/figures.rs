//! Reads numbers from the JSON of a node's metrics.

use std::collections::HashMap;

use dqlitepy::{MetricsFormat, Node};
use serde::Deserialize;
use serde_json::{Map, Value};

/// The metrics of one node at one moment. Names are given without the prefix `dqlitepy_node_`.
#[derive(Default)]
pub(crate) struct Figures(HashMap<String, Family>);

#[derive(Deserialize)]
struct Family {
    samples: Vec<Sample>,
}

#[derive(Deserialize)]
pub(super) struct Sample {
    #[serde(default)]
    pub(super) labels: HashMap<String, String>,
    pub(super) value: Option<f64>,
    /// The count for each bound, in ascending order.
    buckets: Option<Map<String, Value>>,
}

/// The number of durations up to each bound in seconds. The last bound is infinite.
#[derive(Debug, Default)]
pub(super) struct Histogram(Vec<(f64, f64)>);

/// Returns whether the node's own copy has this database. It asks no other member.
pub fn has_database(node: &Node, name: &str) -> bool {
    Figures::of(node).databases().any(|(it, _)| it == name)
}

impl Figures {
    pub(crate) fn of(node: &Node) -> Self {
        let text = node.metrics(MetricsFormat::Json).unwrap_or_default();
        Self::parse(&text).unwrap_or_default()
    }

    pub(super) fn parse(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok().map(Self)
    }

    pub(super) fn samples(&self, name: &str) -> &[Sample] {
        self.0
            .get(&format!("dqlitepy_node_{name}"))
            .map_or(&[], |family| &family.samples)
    }

    /// Returns the largest value of a metric's samples, or None if the node does not report it.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        let values = self.samples(name).iter().filter_map(|sample| sample.value);
        values.reduce(f64::max)
    }

    /// Returns the names of the node's own databases, and their sizes in bytes.
    pub(super) fn databases(&self) -> impl Iterator<Item = (&str, u64)> {
        let samples = self.samples("database_bytes").iter();
        samples.filter_map(|it| Some((it.labels.get("database")?.as_str(), it.value? as u64)))
    }

    /// Returns a histogram's samples added up.
    pub(super) fn histogram(&self, name: &str) -> Histogram {
        let mut sum: Vec<(f64, f64)> = Vec::new();
        for buckets in self.samples(name).iter().filter_map(|it| it.buckets.as_ref()) {
            sum.resize(buckets.len(), (0.0, 0.0));
            for (total, (bound, count)) in sum.iter_mut().zip(buckets) {
                *total = (
                    bound.parse().unwrap_or(f64::INFINITY),
                    total.1 + count.as_f64().unwrap_or(0.0),
                );
            }
        }
        Histogram(sum)
    }
}

impl Histogram {
    /// Returns the durations that were counted after `earlier`.
    pub(super) fn since(mut self, earlier: &Self) -> Self {
        for (bucket, before) in self.0.iter_mut().zip(&earlier.0) {
            bucket.1 = (bucket.1 - before.1).max(0.0);
        }
        self
    }

    pub(super) fn plus(mut self, other: Self) -> Self {
        if self.0.is_empty() {
            return other;
        }
        for (bucket, more) in self.0.iter_mut().zip(other.0) {
            bucket.1 += more.1;
        }
        self
    }

    pub(super) fn count(&self) -> f64 {
        self.0.last().map_or(0.0, |(_, count)| *count)
    }

    /// Estimates the duration that the given share does not exceed, as Prometheus does. None if nothing was counted.
    pub(super) fn quantile(&self, share: f64) -> Option<f64> {
        let rank = self.count() * share;
        let at = self.0.iter().position(|(_, count)| *count >= rank && *count > 0.0)?;
        let (lower, below) = at.checked_sub(1).map_or((0.0, 0.0), |before| self.0[before]);
        let (upper, count) = self.0[at];
        Some(match upper.is_finite() {
            true => lower + (upper - lower) * (rank - below) / (count - below),
            false => lower,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_list_of_databases_names_a_database() {
        let family = |name| json!({ "help": "app", "samples": [{ "labels": { "database": name }, "value": 4096 }] });
        let metrics =
            json!({ "dqlitepy_node_database_bytes": family("old-app"), "dqlitepy_node_other": family("app") });
        let figures = Figures::parse(&metrics.to_string()).unwrap();
        assert_eq!(figures.databases().collect::<Vec<_>>(), [("old-app", 4096)]);
    }

    #[test]
    fn quantiles_are_those_of_the_interval() {
        let of = |counts: [[u32; 3]; 2]| {
            let samples = counts.map(|[a, b, c]| json!({ "buckets": { "1": a, "3": b, "+Inf": c } }));
            Figures(serde_json::from_value(json!({ "dqlitepy_node_h": { "samples": samples } })).unwrap())
                .histogram("h")
        };
        let before = of([[100, 100, 100], [0, 0, 0]]);
        let interval = of([[102, 105, 105], [0, 3, 5]]).since(&before);
        let quantiles = [0.1, 0.5, 0.99].map(|share| interval.quantile(share));
        assert_eq!(quantiles, [Some(0.5), Some(2.0), Some(3.0)]);
        assert_eq!(of([[100, 100, 100], [0, 0, 0]]).since(&before).quantile(0.5), None);
    }
}
