//! Explains a missing leader by the stopped node whose data directory the command has named.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use dqlitepy_base::failure::quoted;

static NAMED: OnceLock<PathBuf> = OnceLock::new();

pub(super) fn note_directory(dir: &Path) {
    NAMED.get_or_init(|| dir.to_owned());
}

/// Returns the state and the remedies if the node is stopped. Call it only after a failure, because it takes the node's lock for a
/// moment.
pub fn stopped_node() -> Option<String> {
    let dir = NAMED.get()?;
    File::open(dir.join("dqlite-lock")).ok()?.try_lock_shared().ok()?;
    Some(format!(
        "the node in {} is stopped. What to do: start its service or program, or run `dqlitepy serve {1}`. To read its data \
         without a node, run `dqlitepy extract {1} FOLDER`",
        dir.display(),
        quoted(dir)
    ))
}
