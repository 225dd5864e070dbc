//! Hosts in one process: each has a real folder, and all share one node.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlitepy::{Node, params};
use dqlitepy_base::failure::Result;
use dqlitepy_folder::{Event, Rule};
use tempfile::TempDir;

use crate::local::replica::Replica;
use crate::stored::store::open_session;
use crate::{Edit, Files, FirstStart, Selection};

struct Unsupervised;

impl dqlitepy_folder::Host for Unsupervised {
    fn report(&self, _: Event<'_>) {}

    fn is_stopping(&self) -> bool {
        false
    }

    fn leader(&self) -> Result<String> {
        Ok(String::new())
    }
}

pub(super) struct Cluster {
    pub(super) node: Arc<Node>,
    pub(super) is_mounted: bool,
    pub(super) pattern: &'static str,
    work: TempDir,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let work = TempDir::new().unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let node = Arc::new(Node::start(1, &address.to_string(), work.path().join("node")).unwrap());
        let sql = "CREATE TABLE lease(holder); INSERT INTO lease VALUES ('')";
        node.open("leases").unwrap().execute_batch(sql).unwrap();
        Self {
            node,
            is_mounted: false,
            pattern: "*",
            work,
        }
    }

    /// Takes a path that begins with a host's name.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.work.path().join(path)
    }

    pub(super) fn write(&self, path: &str, bytes: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), bytes).unwrap();
    }

    pub(super) fn replica(&self, host: &str) -> Replica {
        let (root, directory) = (self.path(host), self.path(host).join("above/node"));
        fs::create_dir_all(&directory).unwrap();
        let (files, except) = ([self.pattern.to_owned()], ["*.tmp".to_owned()]);
        let rule = Rule::new(&root, &directory, &except).unwrap();
        let selection = Selection::new(&rule.root, &files, &except, &[directory]).unwrap();
        let session = open_session(&self.node).unwrap();
        let mut replica = Replica::new(Arc::new(Unsupervised), &self.node, session, &rule, selection).unwrap();
        replica.is_mounted = self.is_mounted;
        replica
    }

    /// Starts a waiting host. Unless the first start is over, its files count.
    pub(super) fn start(&self, host: &str) -> Files {
        let first_start = FirstStart {
            address: host,
            listed: &[],
            import_from: Some(host),
            keep_cluster: false,
        };
        Files::join(self.replica(host), &first_start, Arc::new(|_| None)).unwrap()
    }

    /// Gives a host the lease, and returns its fence.
    pub(super) fn grant(&self, host: &str) -> String {
        let leases = self.node.open("leases").unwrap();
        leases.execute("UPDATE lease SET holder = ?", params![host]).unwrap();
        format!("leases/2/1/0={host}")
    }

    pub(super) fn activate(&self, host: &str) -> Files {
        let files = self.start(host);
        files.activate(&self.grant(host)).unwrap();
        commit(&files);
        files
    }

    /// Changes a file as the mount does.
    pub(super) fn edit(&self, files: &Files, path: &str, edit: Edit, byte: u8) {
        let file = File::options().write(true).open(self.path(path)).unwrap();
        let written = edit.written(file.metadata().unwrap().len() as i64);
        let bytes: Vec<_> = written.clone().map(|at| byte.wrapping_mul((at % 251) as u8)).collect();
        let call = || match edit {
            Edit::Resize(size) => file.set_len(size),
            _ => file.write_all_at(&bytes, written.start as u64),
        };
        files.recorder.edit(&file, None, edit, call).unwrap();
    }

    pub(super) fn execute(&self, sql: &str) {
        open_session(&self.node).unwrap().execute_batch(sql).unwrap();
    }

    pub(super) fn query(&self, sql: &str) -> String {
        let (session, sql) = (
            open_session(&self.node).unwrap(),
            format!("SELECT coalesce(({sql}), '') || ''"),
        );
        session.query_row(&sql, &[], |row| row.get(0)).unwrap()
    }

    pub(super) fn stored_files(&self) -> String {
        self.query(
            "SELECT group_concat(path, ' ' ORDER BY path) FROM entries WHERE deleted IS NULL AND NOT mode & 0x4000",
        )
    }

    /// Lets the host "copy" catch up, and compares its folder.
    #[track_caller]
    pub(super) fn assert_copy_equals(&self, host: &str) {
        drop(self.start("copy"));
        let [copy, original] = ["copy", host].map(|host| tree(&self.path(host)));
        let differing = copy
            .keys()
            .chain(original.keys())
            .find(|path| copy.get(*path) != original.get(*path));
        assert_eq!((differing, self.set_aside("copy")), (None, Vec::new()));
    }

    /// Returns the contents of the files that a host has set aside.
    pub(super) fn set_aside(&self, host: &str) -> Vec<String> {
        let contents = tree(&self.path(host).join(".dqlitepy-aside")).into_values();
        let mut texts: Vec<_> = contents.map(|it| String::from_utf8_lossy(&it.2).into_owned()).collect();
        texts.retain(|text| !text.is_empty());
        texts.sort();
        texts
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The threads that listen for changes still hold the node.
        let _ = self.node.shut_down();
    }
}

#[track_caller]
pub(super) fn commit(files: &Files) {
    files.barrier().wait().unwrap();
}

/// Returns the mode, the number of links and the content of each path.
fn tree(root: &Path) -> BTreeMap<PathBuf, (u32, u64, Vec<u8>)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(root).into_iter().flatten().map(|it| it.unwrap()) {
        let (name, found) = (PathBuf::from(entry.file_name()), entry.metadata().unwrap());
        let content = if name.ends_with("above") || name.ends_with(".dqlitepy-aside") {
            continue;
        } else if found.is_dir() {
            all.extend(tree(&entry.path()).into_iter().map(|(path, it)| (name.join(path), it)));
            Vec::new()
        } else if found.is_symlink() {
            fs::read_link(entry.path()).unwrap().into_os_string().into_vec()
        } else {
            fs::read(entry.path()).unwrap()
        };
        all.insert(name, (found.mode(), found.nlink(), content));
    }
    all
}
