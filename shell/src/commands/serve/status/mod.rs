//! The status page of `serve --http`: static files, and status.json, which they fetch.
//!
//! The port has no authentication. So the page changes nothing, and shows no SQL, no rows and no error of the backup's store.

mod cache;
mod figures;
mod history;
mod warnings;

use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use dqlitepy::Session;
use serde_json::{Value, json};

use super::service::{Service, lock};
use crate::commands::backup::Overview;
use crate::commands::cluster;
use crate::connect::{self, Connect};
use cache::Cache;
use figures::{Figures, list};
use history::History;

/// How often the node's metrics are read for the plots, and how often at most while the page is open.
const SAMPLE: Duration = Duration::from_secs(5);
const SAMPLE_WATCHED: Duration = Duration::from_millis(1500);
/// How long the members get to name a leader.
const LEADER_MS: u32 = 2000;
/// The number of databases that the page lists.
const LARGEST: usize = 20;

const SCRIPT: &str = "text/javascript; charset=utf-8";

pub(super) struct StatusPage {
    service: Arc<Service>,
    address: String,
    history: Mutex<History>,
    /// Held while the metrics are read, so that one thread does that at a time.
    sampling: Mutex<()>,
    cluster: Arc<Cache>,
    /// The continuous backup and the listing of its store, if the node has `--backup`.
    backup: Option<(Overview, Arc<Cache>)>,
}

impl StatusPage {
    /// Begins to record the node's history, until the node is dropped.
    pub(super) fn start(
        service: Arc<Service>,
        directory: &str,
        address: &str,
        backup: Option<Overview>,
    ) -> io::Result<Arc<Self>> {
        let dir = directory.to_owned();
        let with_listing = |backup: Overview| {
            let lister = backup.clone();
            // A long history in a bucket takes many requests, which cost money.
            let pause = |took: Duration| (took * 30).max(Duration::from_secs(5));
            (backup, Cache::new(Box::new(move |_| lister.store()), pause))
        };
        let page = Arc::new(Self {
            service,
            address: address.to_owned(),
            history: Mutex::default(),
            sampling: Mutex::default(),
            cluster: Cache::new(Box::new(move |last| ask_members(&dir, last)), |_| {
                Duration::from_secs(1)
            }),
            backup: backup.map(with_listing),
        });
        let sampled = Arc::clone(&page);
        thread::Builder::new().name("status-sample".to_owned()).spawn(move || {
            while sampled.sample(SAMPLE_WATCHED) {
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
            "/status.json" => return Some(("application/json", format!("{}\n", self.status()))),
            _ => return None,
        };
        Some((kind, content.to_owned()))
    }

    /// Reads the metrics, unless the last reading is younger than `age`. Returns false if the node is gone.
    fn sample(&self, age: Duration) -> bool {
        let Some(node) = self.service.node() else { return false };
        if let Ok(_sampling) = self.sampling.try_lock()
            && lock(&self.history).is_older_than(age)
        {
            let figures = Figures::of(&node);
            lock(&self.history).add(figures);
        }
        true
    }

    fn status(&self) -> Value {
        self.sample(SAMPLE_WATCHED);
        let cluster = self.cluster.get();
        let backup = self.backup.as_ref().map_or(Value::Null, |(backup, listing)| {
            let mut state = backup.state();
            state["store"] = listing.get();
            state
        });
        let of_service = Vec::from_iter(warnings::of_service(&self.service));
        let history = lock(&self.history);
        let figures = &history.figures;
        let mut warnings = [
            of_service,
            warnings::of_cluster(&cluster),
            Vec::from_iter(warnings::of_transactions(&cluster, figures)),
            warnings::of_work(&history),
            warnings::of_backup(&backup),
        ]
        .concat();
        warnings.sort_by_key(|warning| warning["level"] != "critical");
        json!({
            "node": {
                "address": self.address,
                "version": env!("CARGO_PKG_VERSION"),
                "term": figures.value("term"),
                "data_limit_bytes": figures.value("data_limit_bytes"),
            },
            "warnings": warnings,
            "databases": databases(&cluster, figures),
            "cluster": without_databases(cluster),
            "backup": backup,
            "history": history.json(),
        })
    }
}

/// Asks all members for their state, as `dqlitepy status` does. Returns null while the directory names no member.
fn ask_members(directory: &str, last: &Value) -> Value {
    // Selects the directory's certificate, which the members may have begun to demand since the last time.
    let addresses = match last["healthy"] == true {
        true => dqlitepy::directory_addresses(directory).ok().map(|list| list.join(",")),
        false => connect::prepare(directory, &Connect::default()).ok(),
    };
    let look = |addresses: String| {
        let client = connect::client(&addresses, LEADER_MS).ok()?;
        Some((cluster::look(&client, &addresses).ok()?, client))
    };
    let Some((mut found, client)) = addresses.and_then(look) else {
        return Value::Null;
    };
    // Transactions run on the leader, and every member's page has to warn of them. Only their ages leave this function.
    if let Some(Ok(listed)) = found["leader"].is_string().then(|| client.sessions()) {
        let oldest = |age: fn(&Session) -> Option<Duration>| {
            let oldest = listed.sessions.iter().filter_map(age).max();
            Value::from(oldest.map(|age| age.as_secs_f64()))
        };
        found["oldest_write_lock_seconds"] = oldest(|session| session.write_lock);
        found["oldest_transaction_seconds"] = oldest(|session| session.transaction);
    }
    if let Some(members) = found["members"].as_array_mut() {
        members.sort_by_key(|member| member["address"].as_str().map(str::to_owned));
        // Only a leader tells the roles, and they do not change without one.
        for member in members.iter_mut().filter(|member| member["role"].is_null()) {
            let known = list(&last["members"])
                .iter()
                .find(|it| it["address"] == member["address"]);
            member["role"] = known.map_or(Value::Null, |known| known["role"].clone());
        }
    }
    found
}

/// Returns the leader's databases, because a spare has none. Without a leader it returns this node's.
fn databases(cluster: &Value, figures: &Figures) -> Value {
    let leader = list(&cluster["members"]).iter().find(|member| member["leader"] == true);
    let mut all: Vec<(&Value, &Value)> = match leader.and_then(|leader| leader["databases"].as_array()) {
        Some(listed) => listed.iter().map(|it| (&it["name"], &it["bytes"])).collect(),
        None => (figures.samples("database_bytes").iter())
            .map(|it| (&it["labels"]["database"], &it["value"]))
            .collect(),
    };
    all.sort_by_key(|(name, bytes)| (std::cmp::Reverse(bytes.as_u64()), name.as_str()));
    let largest = all.iter().take(LARGEST);
    json!({
        "count": all.len(),
        "bytes": all.iter().filter_map(|(_, bytes)| bytes.as_u64()).sum::<u64>(),
        "largest": largest.map(|(name, bytes)| json!({ "name": name, "bytes": bytes })).collect::<Value>(),
    })
}

/// Removes each member's list of databases, which may have thousands of entries.
fn without_databases(mut cluster: Value) -> Value {
    let members = cluster.get_mut("members").and_then(Value::as_array_mut);
    for member in members.into_iter().flatten().filter_map(Value::as_object_mut) {
        member.remove("databases");
    }
    cluster
}
