//! The status page of `serve --http` and `status --http`: static files, and status.json, which they fetch.
//!
//! The port has no authentication. So the page changes nothing, and shows no SQL, no rows and no error of the backup's store.

mod cache;
mod content;
mod figures;
mod history;
mod members;
mod rates;
mod vantage;
mod warnings;

use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use dqlitepy::NodeState;
use dqlitepy_backup::continuous::overview::Overview;
use dqlitepy_cluster::leases::Program;
use serde::Serialize;

use super::service::lock;
use cache::Cache;
use content::{Backup, Databases, Listing, ThisNode};
pub(crate) use figures::Figures;
pub use figures::has_database;
use history::History;
use members::Cluster;
use rates::{Point, Rates};
pub(crate) use vantage::Vantage;
use warnings::Warning;

/// How often the own node's metrics are read, and how often at most any metrics are read while the page is open.
const SAMPLE: Duration = Duration::from_secs(5);
const SAMPLE_WATCHED: Duration = Duration::from_millis(1500);
/// While nobody watches, a member asks the others only after this many readings of its own node. `status --http` runs
/// only to watch, so it asks each time.
const SAMPLES_PER_ROUND: u64 = 6;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The content of status.json.
#[derive(Serialize)]
struct Status<'a> {
    /// None for `status --http`.
    node: Option<ThisNode<'a>>,
    warnings: Vec<Warning>,
    databases: Databases,
    cluster: Option<Cluster>,
    #[serde(skip_serializing_if = "Option::is_none")]
    program: Option<Program>,
    backup: Option<Backup>,
    history: Vec<Point>,
    /// The members that the newest point of `history` leaves out.
    uncounted: Vec<String>,
}

pub(super) struct StatusPage {
    vantage: Arc<Vantage>,
    rates: Arc<Cache<Rates>>,
    history: Mutex<History>,
    /// Held while the metrics are read, so that one thread does that at a time.
    sampling: Mutex<()>,
    cluster: Arc<Cache<Cluster>>,
    /// The continuous backup and the listing of its store, if the node has `--backup`.
    backup: Option<(Overview, Arc<Cache<Listing>>)>,
}

impl StatusPage {
    /// Begins to record the history. A member's page does that until its node is dropped.
    pub(super) fn start(vantage: Vantage, backup: Option<Overview>) -> io::Result<Arc<Self>> {
        let vantage = Arc::new(vantage);
        let (asker, counter) = (Arc::clone(&vantage), Arc::clone(&vantage));
        let with_listing = |backup: Overview| {
            let lister = backup.clone();
            // A long history in a bucket takes many requests, which cost money.
            let pause = |took: Duration| (took * 30).max(Duration::from_secs(5));
            (
                backup,
                Cache::new(Box::new(move |_| serde_json::from_value(lister.store()).ok()), pause),
            )
        };
        let page = Arc::new(Self {
            vantage,
            rates: Cache::new(
                Box::new(move |last| Some(last.cloned().unwrap_or_default().continued(&counter))),
                |_| SAMPLE_WATCHED,
            ),
            history: Mutex::default(),
            sampling: Mutex::default(),
            cluster: Cache::new(Box::new(move |last| members::ask(&asker, last)), |_| {
                Duration::from_secs(1)
            }),
            backup: backup.map(with_listing),
        });
        let sampled = Arc::clone(&page);
        thread::Builder::new().name("status-sample".to_owned()).spawn(move || {
            let mut count = 0;
            while sampled.sample(SAMPLE_WATCHED) {
                if sampled.can_ask() {
                    if count % SAMPLES_PER_ROUND == 0 || matches!(*sampled.vantage, Vantage::Outside { .. }) {
                        sampled.rates.get();
                    }
                    count += 1;
                }
                thread::sleep(SAMPLE);
            }
        })?;
        Ok(page)
    }

    /// Returns the content type and the content of one of the page's files.
    pub(super) fn file(&self, path: &str) -> Option<(&'static str, String)> {
        let (kind, content) = match path {
            "/" => ("text/html; charset=utf-8", include_str!("page.html")),
            "/status.css" => ("text/css; charset=utf-8", include_str!("page.css")),
            "/status.js" => (SCRIPT, include_str!("page.js")),
            "/status-plot.js" => (SCRIPT, include_str!("plot.js")),
            "/status-view.js" => (SCRIPT, include_str!("view.js")),
            "/status.json" => return Some(("application/json", serde_json::to_string(&self.status()).ok()? + "\n")),
            _ => return None,
        };
        Some((kind, content.to_owned()))
    }

    /// Returns false while the own node is not part of a running cluster.
    fn can_ask(&self) -> bool {
        (self.vantage.node()).is_none_or(|node| node.status().is_ok_and(|it| it.state == NodeState::Running))
    }

    /// Reads the own node's metrics, unless the last reading is younger than `age`. Returns false if the node is gone.
    fn sample(&self, age: Duration) -> bool {
        let Some(node) = self.vantage.node() else {
            return matches!(*self.vantage, Vantage::Outside { .. });
        };
        if let Ok(_sampling) = self.sampling.try_lock()
            && lock(&self.history).is_older_than(age)
        {
            let figures = Figures::of(&node);
            lock(&self.history).add(figures);
        }
        true
    }

    fn status(&self) -> Status<'_> {
        self.sample(SAMPLE_WATCHED);
        let rates = self.rates.get().unwrap_or_default();
        let mut cluster = self.cluster.get();
        let program = cluster.as_mut().and_then(|it| it.survey.program.take());
        let backup = self.backup.as_ref().and_then(|(backup, listing)| {
            let mut state: Backup = serde_json::from_value(backup.state()).ok()?;
            state.store = listing.get().map(|listing| listing.with_paths(cluster.as_ref()));
            Some(state)
        });
        let (address, mut warnings) = match &*self.vantage {
            Vantage::Member { service, address, .. } => {
                (Some(address), Vec::from_iter(warnings::of_service(service, address)))
            }
            Vantage::Outside { .. } => (None, Vec::new()),
        };
        let history = lock(&self.history);
        let figures = &history.figures;
        let leader = cluster.as_ref().and_then(|it| it.survey.leader.as_ref());
        warnings.extend(cluster.iter().flat_map(|it| warnings::of_members(&it.survey)));
        warnings.extend(warnings::of_transactions(cluster.as_ref(), figures));
        warnings.extend(program.as_ref().and_then(warnings::of_program));
        warnings.extend(warnings::of_work(&history));
        warnings.extend(backup.iter().flat_map(warnings::of_backup));
        warnings.sort_by_key(|warning| warning.level);
        let warnings = warnings
            .into_iter()
            .map(|it| it.with("CLUSTER", leader.or(address).map_or("CLUSTER", String::as_str)))
            .collect();
        let databases = Databases::new(cluster.as_ref(), figures);
        // Each member's list may have thousands of entries.
        let members = cluster.iter_mut().flat_map(|it| &mut it.survey.members);
        members
            .filter_map(|it| it.answer.as_mut())
            .for_each(|answer| answer.databases = None);
        Status {
            node: address.map(|address| ThisNode::new(address, figures)),
            warnings,
            databases,
            cluster,
            program,
            backup,
            history: rates.points(),
            uncounted: rates.missing(),
        }
    }
}
