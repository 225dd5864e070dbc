//! Completes a node's extensions from the environment, for programs that cannot name them.

use std::path::Path;

use super::storage_settings::variable;
use crate::engine::extensions::{Extension, is_privileged};
use crate::error::Result;
use crate::node::config::{Config, switch_of_environment};

const PATHS: &str = "DQLITEPY_NODE_EXTENSIONS";
const READERS: &str = "DQLITEPY_READER_EXTENSIONS";

pub(crate) fn decide(mut config: Config) -> Result<Config> {
    if is_privileged() {
        return Ok(config);
    }
    let extensions = &mut config.options.extensions;
    for path in variable(PATHS)
        .unwrap_or_default()
        .split(':')
        .filter(|path| !path.is_empty())
    {
        extensions.add(Extension::load(Path::new(path), None).map_err(|error| error.at(PATHS))?)?;
    }
    extensions.serve_readers = extensions.serve_readers.or(switch_of_environment(READERS)?);
    Ok(config)
}
