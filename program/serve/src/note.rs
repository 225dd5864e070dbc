//! Keeps the node's note current, from which `status` learns this host's settings and problems.

use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::Result;

use super::manager::system_unit;
use super::options::ServerOptions;
use super::service::Service;

const REFRESH: Duration = Duration::from_secs(2);
/// The library's default for the voters and for the stand-bys.
const DEFAULT_ROLES: u32 = 3;

pub(super) fn publish(service: &Arc<Service>, options: &ServerOptions) -> Result<()> {
    service.edit_note(|note| {
        note.set("voters", options.voters.unwrap_or(DEFAULT_ROLES));
        note.set("standbys", options.standbys.unwrap_or(DEFAULT_ROLES));
        note.set("sticky-leader", options.sticky_leader);
        note.set("reader-extensions", options.reader_extensions);
        note.set(
            "idle-transaction-timeout-ms",
            options.idle_transaction_timeout_ms.unwrap_or(0),
        );
        options.backup.describe(note);
        note.unit = system_unit();
    });
    service.repeat("note", REFRESH, Service::refresh_note)
}
