//! Tests which calls reach `run`, and what its answers do. The test program contains the replaced functions, so `std::fs` calls
//! them. A thread plays `run`.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::mpsc;

use crate::link::{OF_TEST, Settings};
use crate::protocol::{Content, DEFAULT_DIRECTORY, Message, PLACEHOLDER_SIZE, Purpose, SQLITE_HEADER};

struct Run {
    top: tempfile::TempDir,
    settings: &'static Settings,
    requests: mpsc::Receiver<Message>,
}

impl Run {
    /// Makes the folders `in` and `in2` with the same files. Only the first is replicated.
    fn new(answer: fn() -> Message) -> Self {
        let top = tempfile::tempdir().unwrap();
        for folder in ["in", "in2"].map(|name| top.path().join(name)) {
            fs::create_dir_all(folder.join(DEFAULT_DIRECTORY)).unwrap();
            fs::write(folder.join(DEFAULT_DIRECTORY).join("pages"), "data").unwrap();
            fs::write(folder.join("placeholder"), [b'#'; PLACEHOLDER_SIZE as usize]).unwrap();
            fs::write(folder.join("sqlite"), SQLITE_HEADER.repeat(32)).unwrap();
            fs::write(folder.join("blocks"), [1; 512]).unwrap();
            fs::write(folder.join("text"), "text").unwrap();
        }
        let listener = UnixListener::bind(top.path().join("socket")).unwrap();
        let folder = top.path().join("in").canonicalize().unwrap();
        let inner = folder.join(DEFAULT_DIRECTORY).metadata().unwrap();
        let settings = Box::leak(Box::new(Settings {
            folder,
            extension: CString::default(),
            inner_directory: Some((inner.dev(), inner.ino())),
            socket: listener.local_addr().unwrap(),
            user: inner.uid(),
            token: "token".to_owned(),
            is_attached: false,
        }));
        let (seen, requests) = mpsc::channel();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                assert_eq!(
                    Message::receive(&mut stream).unwrap(),
                    Message::Token("token".to_owned())
                );
                let reply = match Message::receive(&mut stream).unwrap() {
                    Message::Warning(_) => continue,
                    Message::Look(_, Purpose::Name) => Message::Pass,
                    request => seen.send(request).map(|()| answer()).unwrap(),
                };
                reply.send(&mut stream).unwrap();
            }
        });
        Self {
            top,
            settings,
            requests,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.top.path().join(name)
    }

    /// Returns the call's errno or 0, and its requests apart from those that only bring the folder up to date.
    fn call<T>(&self, name: &str, call: impl FnOnce(PathBuf) -> io::Result<T>) -> (i32, Vec<Message>) {
        OF_TEST.set(Some(self.settings));
        let result = call(self.path(name));
        OF_TEST.set(None);
        let errno = result.err().map_or(0, |error| error.raw_os_error().unwrap());
        (errno, self.requests.try_iter().collect())
    }

    fn rename(&self, from: &str, to: &str) -> (i32, Vec<Message>) {
        self.call(from, |from| fs::rename(from, self.path(to)))
    }
}

fn refusal() -> Message {
    Message::Refused {
        errno: libc::EBUSY,
        message: String::new(),
    }
}

#[test]
fn ordinary_and_outer_files_are_left_to_the_kernel() {
    let run = Run::new(refusal);
    for name in ["in/text", "in2/text", "in2/sqlite", "in2/placeholder"] {
        let moved = format!("{name}.moved");
        assert_eq!(run.call(name, fs::read), (0, vec![]), "{name}");
        assert_eq!(run.rename(name, &moved), (0, vec![]), "{name}");
        assert_eq!(run.call(&moved, fs::remove_file), (0, vec![]), "{name}");
    }
}

#[test]
fn the_flags_of_an_open_choose_its_purpose() {
    let run = Run::new(refusal);
    for (reads, writes, flags, purpose) in [
        (true, false, 0, Purpose::Read),
        (false, true, libc::O_APPEND, Purpose::Write),
        (true, true, 0, Purpose::Update),
        (true, true, libc::O_TRUNC, Purpose::Overwrite),
        (false, true, libc::O_CREAT | libc::O_EXCL, Purpose::Create),
        (true, true, libc::O_CREAT | libc::O_NOFOLLOW, Purpose::LocalSqlite),
    ] {
        let open = |path| File::options().read(reads).write(writes).custom_flags(flags).open(path);
        let request = Message::Look("placeholder".to_owned(), purpose);
        assert_eq!(run.call("in/placeholder", open), (libc::EBUSY, vec![request]));
    }
    assert_eq!(run.path("in/placeholder").metadata().unwrap().len(), PLACEHOLDER_SIZE);
}

#[test]
fn links_and_dots_lead_to_the_same_database() {
    let run = Run::new(refusal);
    symlink("in", run.path("folder")).unwrap();
    symlink("in/placeholder", run.path("file")).unwrap();
    for name in ["folder/placeholder", "file", "in2/../in/./placeholder"] {
        assert_eq!(
            run.call(name, File::open).1,
            [Message::Look("placeholder".to_owned(), Purpose::Read)]
        );
    }
    assert_eq!(run.call("file", fs::remove_file), (0, vec![]));
}

#[test]
fn the_answer_decides_who_removes_a_database() {
    let runs = [
        (Run::new(refusal), libc::EBUSY, true),
        (Run::new(|| Message::Done), 0, true),
        (Run::new(|| Message::Pass), 0, false),
    ];
    for (run, errno, stays) in runs {
        let request = Message::Remove("placeholder".to_owned());
        assert_eq!(run.call("in/placeholder", fs::remove_file), (errno, vec![request]));
        assert_eq!(run.path("in/placeholder").exists(), stays);
    }
}

#[test]
fn a_rename_tells_its_ends_in_the_folder_and_its_content() {
    let run = Run::new(|| Message::Done);
    for (source, target, content) in [
        ("in/placeholder", "in/new", Content::Placeholder),
        ("in/placeholder", "in2/new", Content::Placeholder),
        ("in2/sqlite", "in/new", Content::Sqlite),
        ("in2/blocks", "in/new", Content::Other),
        ("in/text", "in/placeholder", Content::Other),
        ("in2", "in/new", Content::Directory),
    ] {
        let [from, to] = [source, target].map(|it| it.strip_prefix("in/").map(str::to_owned));
        let request = Message::Rename {
            from,
            to,
            replaces: true,
            content,
        };
        assert_eq!(run.rename(source, target), (0, vec![request]));
    }
}

#[test]
fn a_rename_that_the_kernel_refuses_changes_no_database() {
    let run = Run::new(|| Message::Done);
    for (from, to, errno) in [
        ("in/missing", "in/placeholder", libc::ENOENT),
        ("in/placeholder", "in/missing/new", libc::ENOENT),
        ("in/placeholder", "in/new/", libc::ENOTDIR),
        ("in/placeholder", "in2", libc::EISDIR),
        ("in2", "in/placeholder", libc::ENOTDIR),
    ] {
        assert_eq!(run.rename(from, to), (errno, vec![]), "{from} {to}");
    }
}

#[test]
fn a_hard_link_to_a_database_needs_consent() {
    let run = Run::new(refusal);
    let linked = run.call("in/placeholder", |path| fs::hard_link(path, run.path("link")));
    assert_eq!(linked, (libc::EBUSY, vec![Message::Alias("placeholder".to_owned())]));
}

#[test]
fn the_files_of_the_node_can_only_be_read() {
    let (run, pages) = (Run::new(|| Message::Pass), &format!("in/{DEFAULT_DIRECTORY}/pages"));
    assert_eq!(run.call(pages, fs::remove_file).0, libc::EPERM);
    assert_eq!(run.call(pages, File::create).0, libc::EPERM);
    assert_eq!(run.rename(pages, "moved").0, libc::EPERM);
    assert_eq!(run.rename("in/text", pages).0, libc::EPERM);
    assert_eq!(run.call(pages, fs::read).0, 0);
}

#[test]
fn without_run_only_databases_fail() {
    let run = Run::new(|| Message::Pass);
    fs::remove_file(run.path("socket")).unwrap();
    for (name, errno) in [
        ("in/placeholder", libc::EIO),
        ("in/sqlite", libc::EIO),
        ("in/blocks", 0),
    ] {
        assert_eq!(run.call(name, File::open).0, errno, "{name}");
        assert_eq!(run.call(name, fs::remove_file).0, errno, "{name}");
    }
}
