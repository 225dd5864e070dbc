//! The folder rule: decides which paths are replicated, and lists the files at them.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result, file_failed};
use glob::{MatchOptions, Pattern};

use crate::protocol::SQLITE_HEADER;
use crate::untouched;

/// The end of the name of a file that was imported or set aside.
pub(crate) const ORIGINAL: &str = ".original";
/// The beginning of the names of the temporary files of all commands.
const OWN_PREFIX: &str = ".dqlitepy-";

pub struct Rule {
    /// The folder and the node's data directory, without symbolic links.
    pub root: PathBuf,
    pub directory: PathBuf,
    /// The folder as programs name it. Under `--mount`, the two others lead beneath the mount instead.
    pub shown: PathBuf,
    except: Patterns,
    /// The patterns of `--files`.
    files: Patterns,
}

/// The patterns of `--except` or `--files`. One that matches a directory matches everything below it.
#[derive(Clone)]
pub struct Patterns {
    pub texts: Vec<String>,
    /// As in .gitignore, only a pattern with a slash is tied to the folder.
    tied: Vec<Pattern>,
    names: Vec<Pattern>,
}

impl Patterns {
    pub fn new(option: &str, root: &Path, texts: &[String]) -> Result<Self> {
        let (mut tied, mut names) = (Vec::new(), Vec::new());
        for text in texts {
            let path = Path::new(text);
            let relative = path
                .strip_prefix(root)
                .map_or(text.clone(), |it| format!("./{}", it.display()));
            let wrong = |why: &str| Failure::new(format!("{option} {text}: {why}"));
            if relative.starts_with('/') || path.components().any(|part| part == Component::ParentDir) {
                return Err(wrong(&format!("it is not below {}", root.display())));
            }
            let relative = relative.trim_end_matches('/');
            let list = if relative.contains('/') { &mut tied } else { &mut names };
            list.push(Pattern::new(relative.trim_start_matches("./")).map_err(|error| wrong(error.msg))?);
        }
        Ok(Self {
            texts: texts.to_vec(),
            tied,
            names,
        })
    }

    /// Lists the patterns in a form that depends neither on their order nor on the folder's path.
    pub fn canonical(&self) -> String {
        let tied = self.tied.iter().map(|it| format!("./{it}"));
        let all: BTreeSet<_> = tied.chain(self.names.iter().map(Pattern::to_string)).collect();
        format!("{:?}", Vec::from_iter(all))
    }

    /// Returns whether a pattern names the folder itself, and so no path in it.
    pub fn has_empty(&self) -> bool {
        self.names.iter().any(|it| matches!(it.as_str(), "" | "."))
    }

    pub fn matches(&self, relative: &Path) -> bool {
        let options = MatchOptions {
            require_literal_separator: true,
            ..MatchOptions::new()
        };
        let paths = || relative.ancestors().filter(|path| !path.as_os_str().is_empty());
        self.names
            .iter()
            .any(|it| relative.iter().any(|name| it.matches(&name.to_string_lossy())))
            || self
                .tied
                .iter()
                .any(|it| paths().any(|path| it.matches_with(&path.to_string_lossy(), options)))
    }
}

impl Rule {
    /// Both paths exist.
    pub fn new(root: &Path, directory: &Path, except: &[String]) -> Result<Self> {
        let [root, directory] = [root, directory].map(|path| fs::canonicalize(path).map_err(file_failed(path)));
        let (root, directory) = (root?, directory?);
        if root.starts_with(&directory) {
            return Err(Failure::new(
                "--databases names the data directory or a folder in it. What to do: choose another one",
            ));
        }
        Ok(Self {
            except: Patterns::new("--except", &root, except)?,
            files: Patterns::new("--files", &root, &[])?,
            shown: root.clone(),
            root,
            directory,
        })
    }

    /// Names the paths that are also replicated as ordinary files and directories.
    pub fn with_files(mut self, files: &[String]) -> Result<Self> {
        self.files = Patterns::new("--files", &self.root, files)?;
        Ok(self)
    }

    /// Returns whether `--files` replicates this directory, and with it its mode.
    pub(crate) fn is_among_files(&self, directory: &str) -> bool {
        self.files.matches(Path::new(directory))
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    /// Returns whether a SQLite database at this path, or below it, is replicated.
    pub(crate) fn covers(&self, relative: &str) -> bool {
        let is_own = relative.ends_with(ORIGINAL) || relative.split('/').any(|name| name.starts_with(OWN_PREFIX));
        is_relative(relative)
            && !(is_own || self.path(relative).starts_with(&self.directory) || self.is_excepted(relative))
    }

    pub(crate) fn is_excepted(&self, relative: &str) -> bool {
        self.except.matches(Path::new(relative))
    }

    /// Returns whether the directories above a path are no symbolic links, and it is not the node's. This process may have more
    /// rights than the program, so it changes no other paths.
    pub(crate) fn is_direct(&self, relative: &str) -> bool {
        let mut parents = relative.match_indices('/').map(|(end, _)| self.path(&relative[..end]));
        let path = self.path(relative);
        !(path.starts_with(&self.directory)
            || self.directory.starts_with(&path)
            || parents.any(|parent| parent.is_symlink()))
    }

    /// Calls `visit` for everything below `start` that the rule covers, and for a directory before it is read. Does not follow
    /// symbolic links. Returns what could not be examined.
    pub(crate) fn walk(&self, start: &str, visit: &mut dyn FnMut(&str, &Metadata)) -> Vec<String> {
        let (mut folders, mut faults) = (vec![start.to_owned()], Vec::new());
        while let Some(folder) = folders.pop() {
            let entries = untouched::names(&self.path(&folder)).inspect_err(|error| {
                if error.kind() != std::io::ErrorKind::NotFound && !folder.ends_with("lost+found") {
                    faults.push(format!("{}: {error}", self.path(&folder).display()));
                }
            });
            for name in entries.into_iter().flatten() {
                let path = self.path(&folder).join(&name);
                let Some(relative) = name.to_str().map(|name| join(&folder, name)) else {
                    if may_hold_database(&path) {
                        faults.push(format!("{}: the name is not UTF-8", path.display()));
                    }
                    continue;
                };
                if let Some(found) = self.covers(&relative).then(|| path.symlink_metadata().ok()).flatten() {
                    visit(&relative, &found);
                    folders.extend(found.is_dir().then_some(relative));
                }
            }
        }
        faults
    }
}

fn may_hold_database(path: &Path) -> bool {
    let mut header = [0; 16];
    let read = |file: fs::File| file.read_at(&mut header, 0);
    !path.is_file() || untouched::open(path, 0).and_then(read).is_err() || header.starts_with(SQLITE_HEADER)
}

/// Returns the name of a file that SQLite keeps beside a database.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

pub(crate) fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() {
        name.to_owned()
    } else {
        format!("{folder}/{name}")
    }
}

/// Returns whether the path stays below the folder, and is the only spelling of its file.
pub(crate) fn is_relative(path: &str) -> bool {
    path.split('/')
        .all(|name| !["", ".", ".."].contains(&name) && !name.contains('\0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_match_names_anywhere_and_paths_from_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        fs::create_dir(root.join("node")).unwrap();
        let except = ["*.bak", "cache/", "a/*.db", &format!("{}/top.db", root.display())].map(str::to_owned);
        let rule = Rule::new(&root, &root.join("node"), &except).unwrap();
        for local in
            "x.bak b/x.bak cache/x b/cache/c/x a/x.db top.db node/x x.original .dqlitepy-1 ../x /x a//x".split(' ')
        {
            assert!(!rule.covers(local), "{local}");
        }
        for replicated in "x.db x.bak.db caches/x a/b/x.db b/a/x.db b/top.db nodes/x".split(' ') {
            assert!(rule.covers(replicated), "{replicated}");
        }
        for wrong in ["/elsewhere/*", "../x", "[a"] {
            assert!(
                Rule::new(&root, &root.join("node"), &[wrong.to_owned()]).is_err(),
                "{wrong}"
            );
        }
    }
}
