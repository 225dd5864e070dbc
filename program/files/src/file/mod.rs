//! Describes, reaches and chooses single files.

pub(crate) mod entry;
pub(crate) mod hash;
pub(crate) mod kinds;
pub(crate) mod node_files;
pub(crate) mod patch;
pub(crate) mod selection;
pub(crate) mod tree;
pub(crate) mod volumes;
