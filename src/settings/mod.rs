//! Turns a URI or a marker into a database's name and a node or a client, for `open` and the extension. `node::settings` has the
//! table of a node's settings.

mod attach;
mod keys;
mod lookup;
mod opener;
mod path;
mod role;
mod strict;
mod variables;

pub(crate) use keys::{Cluster, Settings, doubt_about_dir, needs_node};
pub(crate) use lookup::{leave_traces_of_links, look_up, warning_about, was_marker};
pub(crate) use opener::Opener;
pub(crate) use path::resolve;
pub(crate) use role::Role;
pub(crate) use variables::is_ignored;
