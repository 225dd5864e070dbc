//! Completes a node's storage settings from the environment, for programs that cannot set them.

use std::env;

use crate::engine::store::StorageMode;
use crate::error::{Error, Result};
use crate::node::config::{Config, switch_of_environment};
use crate::node::directory::files;

const MODE: &str = "DQLITEPY_STORAGE";
const PACKED: &str = "DQLITEPY_PACKED_LOG";
const SCRUB: &str = "DQLITEPY_SCRUB_SECONDS";

pub(super) fn variable(name: &str) -> Option<String> {
    let value = env::var_os(name)?.to_string_lossy().into_owned();
    (!value.trim().is_empty()).then_some(value)
}

/// Returns `config` with three settings from environment variables: the storage mode, the log's format, and the interval between
/// scans for damaged pages. A value that is already set in `config` takes precedence.
pub(crate) fn decide(mut config: Config) -> Result<Config> {
    let options = &mut config.options;
    if let (None, Some(mode)) = (options.storage, variable(MODE)) {
        options.storage = Some(StorageMode::parse(&mode, MODE)?);
    }
    if options.packed_log.is_none() {
        options.packed_log = switch_of_environment(PACKED)?;
    }
    if options.packed_log == Some(true) && *options.storage.get_or_insert(StorageMode::File) != StorageMode::File {
        return Err(Error::invalid(format!(
            "a packed log needs file mode, but memory mode is chosen. What to do: leave out either packed_log ({PACKED}) or \
             storage ({MODE})"
        )));
    }
    options.prefers_files &= options.storage.is_none();
    if let (None, Some(seconds)) = (options.scrub_interval, variable(SCRUB)) {
        config.set("scrub_seconds", &seconds).map_err(|error| error.at(SCRUB))?;
    }
    Ok(config)
}

/// Applies the defaults of a new directory: `prefers_files`, and a packed log in file mode. Only the process that starts the node
/// can decide this, because another process may fill the directory until then.
pub(crate) fn for_directory(mut config: Config) -> Result<Config> {
    let (dir, options) = (&config.dir, &mut config.options);
    let wants_files = options.prefers_files || options.storage == Some(StorageMode::File);
    let is_unnamed = || matches!(files::load_info(dir), Ok(None));
    if wants_files && (!dir.exists() || (is_unnamed() && !files::has_raft_state(dir)?)) {
        options.storage = Some(StorageMode::File);
        options.packed_log.get_or_insert(true);
    }
    Ok(config)
}
