//! Groups metric samples by name before rendering, as the Prometheus format requires.

use std::time::Duration;

/// A metric label, as (name, value).
pub type Label = (&'static str, String);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Type {
    Counter,
    Gauge,
    Histogram,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Number {
    Whole(u64),
    Seconds(f64),
    /// A histogram sample. `buckets` holds (upper bound in seconds, cumulative count), where None means infinity. `sum` is the
    /// total of all observations.
    Histogram {
        buckets: Vec<(Option<f64>, u64)>,
        sum: f64,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub labels: Vec<Label>,
    pub number: Number,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Family {
    pub name: String,
    pub help: &'static str,
    pub kind: Type,
    pub samples: Vec<Sample>,
}

#[derive(Debug, Default)]
pub struct Families(pub Vec<Family>);

impl Families {
    /// Adds a sample of a metric that only grows.
    pub fn counter(&mut self, name: &str, help: &'static str, labels: Vec<Label>, number: u64) {
        self.add(Type::Counter, name, help, labels, Number::Whole(number));
    }

    /// Adds a sample of a metric that goes up and down.
    pub fn gauge(&mut self, name: &str, help: &'static str, labels: Vec<Label>, number: u64) {
        self.add(Type::Gauge, name, help, labels, Number::Whole(number));
    }

    /// Adds a sample of a gauge whose value is a duration.
    pub fn seconds(&mut self, name: &str, help: &'static str, labels: Vec<Label>, time: Duration) {
        self.add(Type::Gauge, name, help, labels, Number::Seconds(time.as_secs_f64()));
    }

    pub fn histogram(
        &mut self,
        name: &str,
        help: &'static str,
        labels: Vec<Label>,
        buckets: Vec<(Option<f64>, u64)>,
        sum: f64,
    ) {
        self.add(Type::Histogram, name, help, labels, Number::Histogram { buckets, sum });
    }

    fn add(&mut self, kind: Type, name: &str, help: &'static str, labels: Vec<Label>, number: Number) {
        let sample = Sample { labels, number };
        match self.0.iter_mut().find(|family| family.name == name) {
            Some(family) => family.samples.push(sample),
            None => self.0.push(Family {
                name: name.to_owned(),
                help,
                kind,
                samples: vec![sample],
            }),
        }
    }
}
