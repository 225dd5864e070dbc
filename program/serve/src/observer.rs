//! `dqlitepy status --http`: serves the status page without being a member.

use std::sync::Mutex;
use std::thread;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::warn;
use dqlitepy_connect::{self as connect, Cluster};

use super::http;
use super::http_places::HttpPlaces;
use super::status::{StatusPage, Vantage};

/// Serves the page at `place` until a signal ends the process.
pub fn serve_status(cluster: &Cluster, place: &str) -> Result<i32> {
    let given = connect::prepare(&cluster.addresses, &cluster.connect)?;
    // A missing leader is only a warning, because the page is needed most then. A wrong address or certificate is an error,
    // because the page would never show anything.
    match connect::client(&given, cluster.connect.timeout_ms(2))?.leader() {
        Err(error) if error.kind() == dqlitepy::ErrorKind::Invalid => return Err(error.into()),
        Err(error) => warn(&format!("Warning: {error}")),
        Ok(_) => {}
    }
    let members = Mutex::default();
    let page = StatusPage::start(Vantage::Outside { given, members }, None)
        .map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
    let at = http::open(&HttpPlaces::new(place, None).pages, None, Some(page), false)?;
    warn(&format!("The status page is http://{at}/"));
    loop {
        thread::park();
    }
}
