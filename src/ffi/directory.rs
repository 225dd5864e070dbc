//! Exports the functions that inspect a data directory without changing it.

use std::ffi::{c_char, c_int};
use std::path::Path;

use crate::ffi::guard::{guard, with};
use crate::ffi::{alloc, args};
use crate::node::{self, Entry};
use crate::render::Tree;

/// Inspects a node's data directory without changing it. The node may be running. go-dqlite's directories are supported.
///
/// The result is a JSON object with these members: `running` (a process holds the directory); `node` (id and address, or
/// null); `members` (id, address and role, from the newest list in the log); `term` and `voted_for`; `last_index` and
/// `last_term` of the newest log entry; `snapshots` (name, index, term, bytes); `segments` (name, open, first_index,
/// entries, bytes); `bytes` of all files; `problems` (`severe`: the node does not start, or only by setting damaged
/// files aside; `file`, `problem`, `advice`); `commands` (lines for a POSIX shell that the advice refers to).
/// Since 0.3, `storage` is "file" if the directory has a page file, and otherwise "memory".
/// Of several directories of one cluster, the one with the highest `last_term`, and among those the
/// highest `last_index`, has everything that was acknowledged. The checksums of the log and of the newest snapshot are
/// verified, and the certificates are read.
///
/// @param path NUL-terminated UTF-8 path
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks as long as reading the log and the newest snapshot takes.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (not a data directory) or DQLITEPY_INTERNAL (it cannot be read)
/// @since 0.2.0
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

/// Reads the addresses of a cluster's members from a data directory or from a file in the format of its cluster.yaml.
///
/// @param path NUL-terminated UTF-8 path
/// @param csv_out receives a string such as "10.0.0.1:9001,10.0.0.2:9001", for dqlitepy_client_create and
///   dqlitepy_session_open_addresses, which the caller frees with dqlitepy_free; NULL on failure
/// @note Does not block, unless the disk does not answer.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (no address was found) or DQLITEPY_INTERNAL (it cannot be read)
/// @since 0.2.0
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
            ("file", Tree::text(&problem.file)),
            ("problem", Tree::text(&problem.what)),
            ("advice", Tree::text(&problem.advice)),
        ])
    });
    Tree::Object(vec![
        ("running", Tree::Flag(directory.running)),
        ("node", node),
        (
            "storage",
            Tree::text(if directory.is_in_file_mode { "file" } else { "memory" }),
        ),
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
