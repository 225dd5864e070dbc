//! Loads the SQLite extensions that the command line names.

use dqlitepy::{Node, Result};

use super::options::ServerOptions;

#[allow(unsafe_code)]
pub(super) fn add(node: &Node, options: &ServerOptions) -> Result<()> {
    for path in &options.extension {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
        // SAFETY: whoever starts the program vouches for the file.
        unsafe { node.add_extension(path, None) }?;
    }
    if options.reader_extensions {
        node.set_reader_extensions(true)?;
    }
    Ok(())
}
