//! Finds the sources of the glue's headers, and the C names of their types.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::Result;

pub(crate) const SETTINGS: &str = "vendor/glue/cbindgen.toml";

pub(crate) fn files_in(folder: impl AsRef<Path>, endings: &[&str]) -> Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files_in(path, endings)?);
        } else if endings.iter().any(|ending| path.extension() == Some(ending.as_ref())) {
            found.insert(path);
        }
    }
    Ok(found)
}

/// Applies the renamings `MODULE::Type` of this file. cbindgen knows no modules, and several of them have types of the same name.
pub(crate) fn config_for(file: &Path, common: &cbindgen::Config) -> Result<cbindgen::Config> {
    let module = file.with_extension("");
    let mut config = common.clone();
    for (rust, c) in &common.export.rename {
        if let Some((scope, name)) = rust.rsplit_once("::")
            && module.starts_with(scope.replace("::", "/"))
        {
            config.export.rename.insert(name.to_owned(), c.clone());
        }
    }
    Ok(config)
}
