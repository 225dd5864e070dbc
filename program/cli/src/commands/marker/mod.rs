//! The commands `marker` and `convert`, which put a marker where a program expects its SQLite file.

mod convert;
mod create;
mod options;

pub(crate) use convert::convert;
pub(crate) use create::create;
use dqlitepy_common::directory;

pub(crate) use options::MarkerOptions;
