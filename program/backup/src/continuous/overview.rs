//! Describes a node's continuous backup for the status page.

use std::sync::Arc;

use dqlitepy_base::failure::Result;
use serde_json::{Value, json};

use crate::archive::catalog::{Catalog, damaged_times, gaps, is_only_deletion};
use crate::clock::Time;
use crate::ownership::owners::Owners;
use crate::writing::job::Job;

/// The number of databases that are described. Those with damage come first, then those with the most gaps.
const MOST_DATABASES: usize = 20;
/// The number of newest periods of one database that are described.
const MOST_PERIODS: usize = 200;

#[derive(Clone)]
pub struct Overview(pub Arc<Job>);

impl Overview {
    /// Returns how current the backup is, without a request to the store.
    pub fn state(&self) -> Value {
        let metrics = &self.0.metrics;
        json!({
            "age_seconds": metrics.age().as_secs_f64(),
            "has_succeeded": metrics.confirmed().is_some(),
            "has_conflict": metrics.has_conflict(),
        })
    }

    /// Lists the store, and returns the periods that a restore can bring back, in milliseconds since 1970. An error goes only to
    /// the log, because it may name accounts and paths.
    pub fn store(&self) -> Value {
        self.list().unwrap_or_else(|failure| {
            log::warn!("the status page cannot list the backups: {failure}");
            json!({ "is_listed": false })
        })
    }

    fn list(&self) -> Result<Value> {
        let (store, listed_at) = (&*self.0.target.store, Time::now());
        let owners = Owners::load(store)?;
        let catalogs = Catalog::load_all(store, &[], &[owners.succession(owners.current())])?;
        let mut databases: Vec<Value> = catalogs.iter().map(describe).collect();
        databases.sort_by_key(|it| std::cmp::Reverse((it["is_damaged"] == true, it["gaps"].as_array().map(Vec::len))));
        databases.truncate(MOST_DATABASES);
        Ok(json!({ "is_listed": true, "listed_at": listed_at.0, "count": catalogs.len(), "databases": databases }))
    }
}

fn describe(catalog: &Catalog) -> Value {
    let periods = catalog.periods();
    let periods = &periods[periods.len().saturating_sub(MOST_PERIODS)..];
    let span = |(from, to): (Time, Time)| json!([from.0, to.0]);
    let restorable = periods.iter().filter(|period| !is_only_deletion(catalog, period));
    json!({
        "name": catalog.database,
        "is_deleted": catalog.newest().is_some_and(|found| found.state().is_deletion()),
        "is_damaged": catalog.histories.iter().any(|history| history.damage.is_some()),
        "restorable": restorable.map(|period| span((period.from, period.to))).collect::<Value>(),
        "gaps": gaps(periods).map(span).collect::<Value>(),
        "damaged": damaged_times(catalog).map(span).collect::<Value>(),
    })
}
