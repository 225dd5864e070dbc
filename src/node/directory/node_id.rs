//! Chooses the id of a node. The id in an existing info.yaml takes precedence.

use crate::engine;
use crate::error::{Error, Result};
use crate::node::config::Config;
use crate::node::directory::files::Entry;

/// Returns the id that the node runs with. `known` is the content of info.yaml. Fails if an explicitly configured id differs.
pub(crate) fn decide(config: &Config, known: Option<&Entry>) -> Result<u64> {
    let Some(known) = known else {
        return Ok(config.id);
    };
    // An id that was generated was not chosen; go-dqlite generates others.
    let chosen = config.id != engine::generate_id(&config.address.to_string())?;
    if chosen && known.id != config.id {
        return Err(Error::invalid(format!(
            "data_dir {} belongs to node {} at {}, as its info.yaml says, not to node {}; start it as that node, or name \
             another directory",
            config.dir.display(),
            known.id,
            known.address,
            config.id
        )));
    }
    Ok(known.id)
}
