//! Decides whether a path is replicated.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::directory::LOCK;
use dqlitepy_folder::protocol::DEFAULT_DIRECTORY;
use dqlitepy_folder::{Patterns, Rule};

use crate::file::kinds::holds_process_id;
use crate::file::node_files::{is_in_named_copy, is_node_file};
use crate::file::tree::Directory;

pub struct Selection {
    pub(crate) root: PathBuf,
    pub(crate) files: Patterns,
    pub(crate) except: Patterns,
    /// The data directory, stores and secrets, as far as they are in the folder.
    private: Vec<PathBuf>,
    /// Lead to the folder and to the data directory, beneath any mount over them.
    beneath: Option<[PathBuf; 2]>,
}

impl Selection {
    /// `root` has no symbolic links. Nothing at or below a path of `private` is ever read or written.
    pub fn new(root: &Path, files: &[String], except: &[String], private: &[PathBuf]) -> Result<Self> {
        // Links on the way to such a path must stay as they are too.
        let spellings = private
            .iter()
            .filter_map(|path| std::path::absolute(path).ok())
            .flat_map(|path| {
                let resolved = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
                path.ancestors().filter_map(resolved).collect::<Vec<_>>()
            });
        let mut private: Vec<_> = spellings
            .filter_map(|path| Some(path.strip_prefix(root).ok()?.to_owned()))
            .collect();
        private.dedup();
        let files = Patterns::new("--files", root, files)?;
        if files.has_empty() {
            return Err(Failure::new(
                "--files needs a pattern for paths in the folder. What to do: say --files '*' for all",
            ));
        }
        Ok(Self {
            root: root.to_owned(),
            files,
            except: Patterns::new("--except", root, except)?,
            private,
            beneath: None,
        })
    }

    /// From now on, it also recognizes data directories by their content.
    pub(crate) fn reaching(mut self, rule: &Rule) -> Self {
        self.beneath = Some([rule.root.clone(), rule.directory.clone()]);
        self
    }

    fn is_node_file(&self, path: &Path) -> bool {
        self.beneath
            .as_ref()
            .is_some_and(|[root, own]| is_node_file(&root.join(path), own))
    }

    /// Returns true for a file that is neither stored nor removed, even if it was stored before its directory was recognized.
    pub(crate) fn belongs_to_node(&self, path: &Path) -> bool {
        path.ends_with(LOCK) || self.is_node_file(path)
    }

    /// Returns true if the folder itself is a backup store.
    pub fn excludes_everything(&self) -> bool {
        self.private.iter().any(|path| path.as_os_str().is_empty())
    }

    /// Returns true for a path that this host neither stores nor writes. That includes all which lead out of the folder.
    pub(crate) fn excludes(&self, path: &Path) -> bool {
        let is_reserved = |name: &[u8]| {
            matches!(name, b"" | b"." | b".." | b"lost+found")
                || name.contains(&0)
                || matches!(name.strip_prefix(DEFAULT_DIRECTORY.as_bytes()), Some([] | [b'-', ..]))
        };
        path.as_os_str().as_bytes().split(|byte| *byte == b'/').any(is_reserved)
            || self.private.iter().any(|private| path.starts_with(private))
            || self.except.matches(path)
            || is_in_named_copy(path)
            || self.is_node_file(path)
    }

    pub(crate) fn leads_to_private(&self, path: &Path) -> bool {
        self.private.iter().any(|private| private.starts_with(path))
    }
}

/// Returns whether the patterns of `--files` ask for a path. Another host's process id could keep a program from starting.
pub(crate) fn is_wanted(files: &Patterns, root: &Directory, path: &Path) -> bool {
    files.matches(path) && (files.texts.iter().any(|text| text.ends_with(".pid")) || !holds_process_id(root, path))
}
