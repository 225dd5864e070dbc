//! Exports the functions for the status of a single node.

use std::collections::HashMap;
use std::ffi::{c_char, c_int};

use crate::client::{Client, Setup, StoreReport};
use crate::ffi::guard::{guard_on, with};
use crate::ffi::{alloc, args, dqlitepy_handle, object};
use crate::net::Address;
use crate::node::{LeaderPriority, Node};
use crate::render::Tree;

/// Asks a node for its status: its position in the Raft log, its databases and its software version. The node reports its own
/// state, whether or not it is the leader.
///
/// The result is a JSON object such as `{"failure_domain": 0, "weight": 0, "id": 1, "leader": 1, "term": 2, "last_index": 30,
/// "applied_index": 30, "version": "0.3.0", "databases": [{"name": "app.db", "bytes": 8192}]}`. `leader` is the id of the leader
/// that the node knows, or 0. If the node runs go-dqlite, all fields except `failure_domain` and `weight` are null.
///
/// The object also has `cluster_id`; `tls`, which is "off", "optional" (the node accepts connections without TLS, too) or
/// "required"; and `certificate_expiry` in seconds since 1970. Each is null if the node does not report it.
///
/// `leader_priority` is "normal", "preferred" or "urgent" (see `dqlitepy_node_set_leader_priority`), or null likewise.
///
/// `extensions` lists the node's native SQLite extensions, such as `[{"name": "vec0", "checksum": "..."}]`. The checksum
/// is that of the file, and null for a linked extension.
///
/// Each database also has a `version`, which is a Raft log index. The node has applied no change to the database after
/// that index.
///
/// `recovered_from` lists the ids of the clusters that the node's cluster was recovered from, newest first.
/// `recovered_at` has the last log index that it got from each of them, or null where the node does not know that.
/// `recovered_terms` has the terms of those entries in the same way. Since 0.11.0.
///
/// `doubt` shows whether the node refuses to vote because it may have lost acknowledged writes. Normally the field is
/// null. Otherwise it is an object such as `{"reason": "...", "waits_for": "answers", "members": ["10.0.0.1:9001"]}`. If
/// `waits_for` is "answers", the node waits for a reply from all of `members`. If it is "entries", the node waits for log entries
/// from any one of them.
///
/// Each database has a `checksum`, a string of 16 hexadecimal digits, and `storage` describes the node's pages. Both
/// are null if the node runs go-dqlite. `storage` has these members:
///
/// - `mode`: "memory" or "file".
/// - `packed_log`: true if the node's log is packed.
/// - `lost_entries`: true if the node has found, since its start, that no voter has the entries of its damaged log.
/// - `changed_index`: the index of the last log entry that changed a database.
/// - `checksum`: the checksum of all databases after that entry. It is the same on all healthy members.
/// - `differs`: true if the node has found a member with another checksum.
/// - `repairing`: true while the node does not serve because its databases are being replaced.
/// - `disk`: "ok", "full", "failing" (a file cannot be written) or "missing" (the file `pages` was deleted).
/// - `folder_backups`: how backups have lately read the databases of `dqlitepy run` from the node: "none", "together" (at one
///   moment), "separate" or "unknown".
/// - `unrepaired_pages`: the number of pages that are damaged now.
/// - `damaged_pages`, `repaired_pages` and `mismatches`: counts since the node's start.
///
/// `secret_ids` lists the id of the TLS secret that the node uses, and then that of another one that it accepts.
/// `client_certificate` is null, or has the `name` and the `expiry` of the first to expire among its clients' certificates.
///
/// `leases` is true if the node can serve `dqlitepy run --one-instance`.
/// `ordered_files` is true if it can serve `dqlitepy run --files`. Both are true for each compatible release of this library.
///
/// `unreached_voter` is null, or the id of a voter to which this voter has no working connection.
/// `note` is null, or the text of `dqlitepy_node_set_note`.
///
/// `awaits_hosts` is true while a node that has run alone waits for the hosts before it in its list.
///
/// `incompatible` is null, or says why this library does not work with the node's release. The other fields of such
/// a node may be null.
///
/// `setup` is null for go-dqlite, or has these members:
///
/// - `voters` and `cluster`: the configured number of voters and list of addresses.
/// - `valid_from` and `valid_until`: the life of the first certificate to expire in the node's chain, in seconds since 1970. Both
///   are null without TLS.
/// - `problem`: null, or why the node's files or another member's certificate would make its next start fail.
/// - `checked_ms_ago`: the age of that result, or null if there is none. A call begins the next check, so repeat it for a newer one.
/// - `volatile`: true if the data directory is on tmpfs or overlayfs.
/// - `listed_elsewhere`: true if the node is alone, and another running cluster has a member at its address. Since 0.11.0.
/// - `settings`: the `key` and the `value` of each setting that members should share. `must_agree` is true if a difference can
///   cost data or the service.
///
/// @param handle the client
/// @param address NUL-terminated UTF-8 "host:port" of the node
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the node has answered, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND (handle), DQLITEPY_TIMEOUT, DQLITEPY_RETRY,
///   DQLITEPY_INTERRUPTED or DQLITEPY_INTERNAL
///
/// # Safety
/// `address` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_status(
    handle: dqlitepy_handle,
    address: *const c_char,
    json_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(handle, unsafe { report(handle, address, json_out, false) })
}

/// Like dqlitepy_client_status, but the check behind `setup.problem` also writes and syncs one block in the node's directory.
///
/// The check runs in the background, so repeat the call until `setup.checked_ms_ago` is recent enough.
///
/// @param handle the client
/// @param address NUL-terminated UTF-8 "host:port" of the node
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the node has answered, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND (handle), DQLITEPY_TIMEOUT, DQLITEPY_RETRY,
///   DQLITEPY_INTERRUPTED or DQLITEPY_INTERNAL
///
/// # Safety
/// `address` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_check(
    handle: dqlitepy_handle,
    address: *const c_char,
    json_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(handle, unsafe { report(handle, address, json_out, true) })
}

/// # Safety
/// `address` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
unsafe fn report(
    handle: dqlitepy_handle,
    address: *const c_char,
    json_out: *mut *mut c_char,
    writes: bool,
) -> impl FnOnce() -> crate::error::Result<()> {
    // SAFETY: the caller's promise.
    with(unsafe { args::out_text(json_out, "json_out") }, move |out| {
        // SAFETY: the caller's promise.
        let address = Address::parse_peer(unsafe { args::text(address, "address") }?, "address")?;
        let ask = if writes { Client::check } else { Client::status };
        let status = object::<Client>(handle)?.counted(|client| ask(client, &address))?;
        let more = status.more.as_ref();
        let number = |read: fn(&crate::client::More) -> u64| more.map_or(Tree::Null, |more| Tree::Number(read(more)));
        let listed = status.store.iter().flat_map(|store| &store.databases);
        let checksums: HashMap<&[u8], u64> = listed.map(|(name, sum)| (name.as_slice(), *sum)).collect();
        let databases = more.map(|more| {
            let versions = more.database_versions.iter().copied().map(Tree::Number);
            let versions = versions.chain(std::iter::repeat_with(|| Tree::Null));
            let entries = more.databases.iter().zip(versions).map(|((name, bytes), version)| {
                Tree::Object(vec![
                    ("name", Tree::text(name)),
                    ("bytes", Tree::Number(*bytes)),
                    ("version", version),
                    (
                        "checksum",
                        checksums.get(name.as_bytes()).copied().map_or(Tree::Null, checksum),
                    ),
                ])
            });
            Tree::List(entries.collect())
        });
        let profile = status.profile.as_ref();
        let conflict = profile.and_then(|profile| profile.compatibility.conflict());
        let expiry = profile.and_then(|profile| profile.certificate_expiry);
        let tls = profile.map(|profile| match expiry {
            None => "off",
            Some(_) if profile.accepts_plain => "optional",
            Some(_) => "required",
        });
        let priority = profile.map(|profile| match profile.leader_priority {
            LeaderPriority::Normal => "normal",
            LeaderPriority::Preferred => "preferred",
            LeaderPriority::Urgent => "urgent",
        });
        let doubt = more.and_then(|more| more.doubt.as_ref()).map(|doubt| {
            let awaited = if doubt.awaits_entries { "entries" } else { "answers" };
            Tree::Object(vec![
                ("reason", Tree::text(&doubt.reason)),
                ("waits_for", Tree::text(awaited)),
                ("members", Tree::list(&doubt.addresses, |address| Tree::text(address))),
            ])
        });
        let secret_ids = profile.map_or(&[][..], |profile| &profile.secret_ids);
        let client = profile.and_then(|profile| profile.client_expiry.as_ref());
        let client = client
            .map(|(name, expiry)| Tree::Object(vec![("name", Tree::text(name)), ("expiry", Tree::Number(*expiry))]));
        let tree = Tree::Object(vec![
            ("failure_domain", Tree::Number(status.metadata.failure_domain)),
            ("weight", Tree::Number(status.metadata.weight)),
            ("id", number(|more| more.id)),
            ("leader", number(|more| more.leader)),
            ("term", number(|more| more.term)),
            ("last_index", number(|more| more.last_index)),
            ("applied_index", number(|more| more.applied_index)),
            ("version", more.map_or(Tree::Null, |more| Tree::text(&more.version))),
            ("databases", databases.unwrap_or(Tree::Null)),
            (
                "cluster_id",
                status.cluster_id.map_or(Tree::Null, |id| Tree::Text(id.to_string())),
            ),
            (
                "recovered_from",
                Tree::list(&status.recovered_from, |id| Tree::Text(id.to_string())),
            ),
            (
                "recovered_at",
                Tree::list(&status.recovered_at, |index| index.map_or(Tree::Null, Tree::Number)),
            ),
            (
                "recovered_terms",
                Tree::list(&status.recovered_terms, |term| term.map_or(Tree::Null, Tree::Number)),
            ),
            ("tls", tls.map_or(Tree::Null, Tree::text)),
            ("certificate_expiry", expiry.map_or(Tree::Null, Tree::Number)),
            ("secret_ids", Tree::list(secret_ids, |id| Tree::text(id))),
            ("client_certificate", client.unwrap_or(Tree::Null)),
            ("leases", Tree::Flag(profile.is_some() && conflict.is_none())),
            ("ordered_files", Tree::Flag(profile.is_some() && conflict.is_none())),
            ("incompatible", conflict.map_or(Tree::Null, Tree::Text)),
            ("awaits_hosts", Tree::Flag(profile.is_some_and(|it| it.is_unchecked))),
            ("leader_priority", priority.map_or(Tree::Null, Tree::text)),
            (
                "extensions",
                Tree::list(profile.iter().flat_map(|it| &it.extensions), extension),
            ),
            ("note", status.note.as_deref().map_or(Tree::Null, Tree::text)),
            ("setup", status.setup.as_ref().map_or(Tree::Null, setup)),
            ("doubt", doubt.unwrap_or(Tree::Null)),
            (
                "unreached_voter",
                more.and_then(|more| more.unreached_voter)
                    .map_or(Tree::Null, Tree::Number),
            ),
            ("storage", status.store.as_ref().map_or(Tree::Null, storage)),
        ]);
        *out = alloc::handed_over(tree.into_json())?;
        Ok(())
    })
}

/// Sets a text that dqlitepy_client_status returns for this node, such as the version or the settings of its program.
///
/// The note is neither stored nor replicated. Every client may read it, so it must hold no secret.
///
/// Before the start, prefer dqlitepy_node_set_option with the key "note".
///
/// @param handle a node, which may be running
/// @param text NUL-terminated UTF-8 of at most 8000 bytes, or "" for no note (default)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
///
/// # Safety
/// `text` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_set_note(handle: dqlitepy_handle, text: *const c_char) -> c_int {
    guard_on(handle, || {
        let node = object::<Node>(handle)?;
        // SAFETY: the caller's promise.
        node.set_note(unsafe { args::text(text, "text") }?)
    })
}

/// Formats a checksum as a JSON string of 16 hexadecimal digits. A JSON number would not do, because many parsers round 64-bit
/// integers.
fn checksum(sum: u64) -> Tree {
    Tree::Text(format!("{sum:016x}"))
}

fn extension((name, sum): &(String, u64)) -> Tree {
    let sum = if *sum == 0 { Tree::Null } else { checksum(*sum) };
    Tree::Object(vec![("name", Tree::text(name)), ("checksum", sum)])
}

fn setup(setup: &Setup) -> Tree {
    let number = |number: Option<u64>| number.map_or(Tree::Null, Tree::Number);
    let settings = Tree::list(&setup.settings, |it| {
        Tree::Object(vec![
            ("key", Tree::text(&it.key)),
            ("value", Tree::text(&it.value)),
            ("must_agree", Tree::Flag(it.must_agree)),
        ])
    });
    let (start, end) = setup.validity.unzip();
    Tree::Object(vec![
        ("voters", Tree::Number(setup.voters)),
        ("cluster", Tree::list(&setup.cluster, |address| Tree::text(address))),
        ("valid_from", number(start)),
        ("valid_until", number(end)),
        ("problem", setup.problem.as_deref().map_or(Tree::Null, Tree::text)),
        ("checked_ms_ago", number(setup.checked_ms_ago)),
        ("volatile", Tree::Flag(setup.is_volatile)),
        ("listed_elsewhere", Tree::Flag(setup.is_listed_elsewhere)),
        ("settings", settings),
    ])
}

fn storage(store: &StoreReport) -> Tree {
    let figures = &store.figures;
    Tree::Object(vec![
        ("mode", Tree::text(if figures.is_in_files { "file" } else { "memory" })),
        ("checksum", checksum(store.checksum)),
        ("changed_index", Tree::Number(store.changed)),
        ("differs", Tree::Flag(figures.differs)),
        ("disk", Tree::text(figures.disk.name())),
        ("folder_backups", Tree::text(figures.folder_backups.name())),
        ("repairing", Tree::Flag(figures.is_unsound)),
        ("unrepaired_pages", Tree::Number(figures.unrepaired)),
        ("damaged_pages", Tree::Number(figures.damaged)),
        ("repaired_pages", Tree::Number(figures.repaired)),
        ("mismatches", Tree::Number(figures.mismatches)),
        ("packed_log", Tree::Flag(figures.has_packed_log)),
        ("lost_entries", Tree::Flag(figures.has_lost_entries)),
    ])
}
