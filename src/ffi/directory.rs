//! Exports the functions that inspect a data directory without changing it.

use std::ffi::{c_char, c_int};
use std::path::Path;

use crate::ffi::guard::{guard, with};
use crate::ffi::{alloc, args};
use crate::node::{self, Entry};
use crate::render::Tree;

/// Inspects a node's data directory without changing it. The node may be running. go-dqlite's directories are supported.
///
/// The function verifies the checksums of the Raft log and of the newest snapshot, and reads the certificates. The result is a
/// JSON object with these keys:
///
/// - `running`: true if a process is using the directory.
/// - `node`: the node's id and address, or null.
/// - `cluster_id`: the id with which the node would start, or null.
/// - `members`: the id, address and role of each member, from the newest member list in the log.
/// - `term` and `voted_for`: the node's Raft term and vote.
/// - `last_index` and `last_term`: the index and term of the newest log entry.
/// - `snapshots`: the name, index, term and bytes of each snapshot.
/// - `segments`: the files of the log, each with the keys name, open, first_index, entries and bytes.
/// - `bytes`: the total size of all files.
/// - `problems`: a list of objects with the keys `severe`, `kind`, `file`, `problem` and `advice`. A problem is severe if the node
///   cannot start, or can start only by moving damaged files aside. `kind` is "log" (segments, snapshots, pages, the term and the
///   vote), "manifest", "aside" (entries that a start has set aside), "doubt" (the member may lack acknowledged writes),
///   "replaced" (another cluster continues in its place), "certificate" or "other". Later releases may add kinds.
/// - `commands`: POSIX shell commands. The `advice` texts refer to them.
/// - `storage`: "file" if the directory uses DQLITEPY_STORAGE_FILE, and otherwise "memory".
/// - `packed_log`: true if the log is packed, which releases before 0.8 cannot read.
///
/// To compare the directories of one cluster, look for the highest `last_term`, and break ties by the highest `last_index`. That
/// directory has every acknowledged write.
///
/// @param path NUL-terminated UTF-8 path
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks as long as reading the log and the newest snapshot takes.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (not a data directory) or DQLITEPY_INTERNAL (`path` cannot be read)
///
/// # Safety
/// `path` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_directory_inspect(path: *const c_char, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(json_out, "json_out") }, |out| {
        // SAFETY: the caller's promise.
        let path = Path::new(unsafe { args::text(path, "path") }?);
        *out = alloc::handed_over(describe(&node::inspect(path)?).into_json())?;
        Ok(())
    }))
}

/// Does what dqlitepy_directory_inspect does, and in file mode also verifies every page of the databases.
///
/// Each database with damaged pages adds a severe problem for the file `pages`, although the node can start with it.
///
/// @param path NUL-terminated UTF-8 path
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks as long as reading all databases takes.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (not a data directory) or DQLITEPY_INTERNAL (`path` cannot be read)
///
/// # Safety
/// `path` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_directory_verify(path: *const c_char, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(json_out, "json_out") }, |out| {
        // SAFETY: the caller's promise.
        let path = Path::new(unsafe { args::text(path, "path") }?);
        *out = alloc::handed_over(describe(&node::verify(path)?).into_json())?;
        Ok(())
    }))
}

/// Writes the databases of a stopped node's data directory into plain SQLite files. It needs no other member, and changes nothing
/// in the directory.
///
/// The files hold all writes in this member's log, including any at its end that were never acknowledged. Damage is no error: the
/// function saves what is intact. The result is a JSON object with these keys:
///
/// - `complete`: false if anything is lost.
/// - `index`: the last log entry whose writes the files hold.
/// - `members`: the number of the cluster's members. Another member may have newer writes.
/// - `databases`: objects with the keys `name`, `file` (its name in `target`), `pages` and `lost_pages`. The last is a list of
///   [first, last] page numbers. Such pages hold zeros, and the file's name then ends with ".damaged".
/// - `problems`: texts about losses that concern all databases.
///
/// @param path NUL-terminated UTF-8 path of the data directory
/// @param target NUL-terminated UTF-8 path of a folder that is empty or does not exist
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks as long as copying all databases takes. A directory in memory mode needs as much memory as its node.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (not a data directory, or `target` is not empty), DQLITEPY_MISUSE (the node runs) or
///   DQLITEPY_INTERNAL (a file cannot be read or written)
///
/// # Safety
/// `path` and `target` are NULL or NUL-terminated strings, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_directory_extract(
    path: *const c_char,
    target: *const c_char,
    json_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(json_out, "json_out") }, |out| {
        // SAFETY: the caller's promise.
        let (path, target) = unsafe { (args::text(path, "path")?, args::text(target, "target")?) };
        let extraction = node::extract(Path::new(path), Path::new(target))?;
        *out = alloc::handed_over(describe_extraction(&extraction).into_json())?;
        Ok(())
    }))
}

/// Reads the addresses of a cluster's members from `path`. The path names either a data directory, or a file in the same format
/// as a data directory's cluster.yaml.
///
/// To connect to the cluster, prefer dqlitepy_directory_cluster.
///
/// @param path NUL-terminated UTF-8 path
/// @param csv_out receives a string such as "10.0.0.1:9001,10.0.0.2:9001"; NULL on failure. The caller frees it with
///   dqlitepy_free. To connect, use dqlitepy_directory_cluster, because another cluster may have taken these addresses
/// @note Does not block, unless the disk does not answer.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (no address was found, or the given file cannot be read or parsed) or DQLITEPY_INTERNAL
///   (the data directory's info.yaml is unreadable or damaged)
///
/// # Safety
/// `path` is NULL or a NUL-terminated string, `csv_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_directory_addresses(path: *const c_char, csv_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(csv_out, "csv_out") }, |out| {
        // SAFETY: the caller's promise.
        let path = Path::new(unsafe { args::text(path, "path") }?);
        *out = alloc::handed_over(node::addresses(path)?.join(",").into_bytes())?;
        Ok(())
    }))
}

/// Returns the address list with which a client or a session reaches the cluster of a data directory, and no other.
///
/// The list has the addresses of dqlitepy_directory_addresses. If the directory has a cluster id, the entry
/// "member=NODE_ID@CLUSTER_ID" follows. With it a client accepts only that cluster, and one that a recovery has made of it. A leader
/// without a cluster id, such as go-dqlite, must have that node as a member, or a follower with that cluster id.
/// The entry "lock=PATH" follows too. With it a client's calls fail with DQLITEPY_INVALID if that node answers while none runs in the
/// directory, which is then a copy.
///
/// @param path NUL-terminated UTF-8 path of a data directory, or of a file in the format of its cluster.yaml
/// @param csv_out receives the list for dqlitepy_client_create or dqlitepy_session_open_addresses; NULL on failure. The caller
///   frees it with dqlitepy_free
/// @note Does not block, unless the disk does not answer.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (no address was found, or the given file cannot be read or parsed) or DQLITEPY_INTERNAL
///   (the data directory's info.yaml or cluster-id is unreadable or damaged)
///
/// # Safety
/// `path` is NULL or a NUL-terminated string, `csv_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_directory_cluster(path: *const c_char, csv_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(csv_out, "csv_out") }, |out| {
        // SAFETY: the caller's promise.
        let path = Path::new(unsafe { args::text(path, "path") }?);
        *out = alloc::handed_over(node::target::list(path)?.into_bytes())?;
        Ok(())
    }))
}

fn member(entry: &Entry) -> Tree {
    Tree::Object(vec![
        ("id", Tree::Number(entry.id)),
        ("address", Tree::text(&entry.address)),
        ("role", Tree::Number(entry.role)),
    ])
}

fn describe(directory: &node::Directory) -> Tree {
    let (last_term, last_index) = directory.last();
    let node = directory.node.as_ref().map_or(Tree::Null, |node| {
        Tree::Object(vec![
            ("id", Tree::Number(node.id)),
            ("address", Tree::text(&node.address)),
        ])
    });
    let snapshots = Tree::list(&directory.snapshots, |snapshot| {
        Tree::Object(vec![
            ("name", Tree::text(&snapshot.name)),
            ("index", Tree::Number(snapshot.index)),
            ("term", Tree::Number(snapshot.term)),
            ("bytes", Tree::Number(snapshot.bytes)),
        ])
    });
    let segments = Tree::list(&directory.log.segments, |segment| {
        Tree::Object(vec![
            ("name", Tree::text(&segment.name)),
            ("open", Tree::Flag(segment.open)),
            ("first_index", Tree::Number(segment.first_index)),
            ("entries", Tree::Number(segment.entries)),
            ("bytes", Tree::Number(segment.bytes)),
        ])
    });
    let problems = Tree::list(&directory.problems, |problem| {
        Tree::Object(vec![
            ("severe", Tree::Flag(problem.severe)),
            ("kind", Tree::text(&format!("{:?}", problem.subject).to_lowercase())),
            ("file", Tree::text(&problem.file)),
            ("problem", Tree::text(&problem.what)),
            ("advice", Tree::text(&problem.advice)),
        ])
    });
    Tree::Object(vec![
        ("running", Tree::Flag(directory.running)),
        ("node", node),
        (
            "cluster_id",
            directory
                .cluster_id
                .map_or(Tree::Null, |id| Tree::text(&id.to_string())),
        ),
        (
            "storage",
            Tree::text(if directory.is_in_file_mode { "file" } else { "memory" }),
        ),
        ("packed_log", Tree::Flag(directory.has_packed_log)),
        ("members", Tree::list(&directory.members, member)),
        ("term", Tree::Number(directory.term)),
        ("voted_for", Tree::Number(directory.voted_for)),
        ("last_index", Tree::Number(last_index)),
        ("last_term", Tree::Number(last_term)),
        ("snapshots", snapshots),
        ("segments", segments),
        ("bytes", Tree::Number(directory.bytes)),
        ("problems", problems),
        (
            "commands",
            Tree::list(&directory.commands, |command| Tree::text(command)),
        ),
    ])
}

fn describe_extraction(extraction: &node::Extraction) -> Tree {
    let number = |number: &u32| Tree::Number((*number).into());
    let databases = Tree::list(&extraction.databases, |database| {
        let lost = Tree::list(&database.lost.0, |range| {
            Tree::list([range.start(), range.end()], number)
        });
        Tree::Object(vec![
            ("name", Tree::text(&database.name)),
            ("file", Tree::text(&database.file)),
            ("pages", number(&database.pages)),
            ("lost_pages", lost),
        ])
    });
    let has_all_pages = extraction.databases.iter().all(|it| it.lost.0.is_empty());
    Tree::Object(vec![
        ("complete", Tree::Flag(has_all_pages && extraction.problems.is_empty())),
        ("index", Tree::Number(extraction.index)),
        ("members", Tree::Number(extraction.members as u64)),
        ("databases", databases),
        ("problems", Tree::list(&extraction.problems, |it| Tree::text(it))),
    ])
}
