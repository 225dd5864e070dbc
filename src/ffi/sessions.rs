//! Exports the functions with which an operator lists, ends and limits the sessions of a cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::{c_char, c_int, c_uint, c_ulonglong};
use std::time::Duration;

use crate::client::{Client, MemberList, SessionInfo, Stop};
use crate::ffi::guard::{guard_on, with};
use crate::ffi::options::configure;
use crate::ffi::{alloc, args, dqlitepy_handle, object};
use crate::monitoring::{Subject, Totals};
use crate::net::Address;
use crate::render::Tree;

/// Lists the client sessions on all cluster members, and shows which ones hold or wait for a write lock.
///
/// The result is a JSON object with two lists. `members` has objects such as `{"id": 1, "address": "10.0.0.1:9001", "leader":
/// true, "error": null}`. `error` says why a member's sessions are missing: it does not answer, or it runs go-dqlite or an
/// incompatible release. `sessions` has objects such as `{"id": 4711, "member": "10.0.0.1:9001", "peer": "10.0.0.7:51234", "pid": 812,
/// "program": "python3", "extension": false, "database": "app.db", "state": "idle_in_transaction", "connected_ms": 90000,
/// "state_ms": 12000, "transaction_ms": 12500, "write_lock_ms": 12500, "waits_for": null, "statement": null}`.
/// docs/operating/sessions.md explains the fields. With TLS the client needs a member's certificate.
///
/// @param handle the client
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the members have answered, for the client's timeout at most. Each follower has 3 s to answer.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (also: not a member's certificate), DQLITEPY_NOTFOUND (handle), DQLITEPY_NOLEADER,
///   DQLITEPY_TIMEOUT, DQLITEPY_RETRY, DQLITEPY_INTERRUPTED or DQLITEPY_INTERNAL
///
/// # Safety
/// `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_sessions(handle: dqlitepy_handle, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            let all = object::<Client>(handle)?.counted(Client::sessions)?;
            let sessions = all.iter().flat_map(|it| {
                let sessions = it.list.iter().flatten();
                sessions.map(|session| session_tree(&it.member.address, session))
            });
            let tree = Tree::Object(vec![
                ("members", Tree::list(&all, member_tree)),
                ("sessions", Tree::List(sessions.collect())),
            ]);
            *out = alloc::handed_over(tree.into_json())?;
            Ok(())
        }),
    )
}

/// Sums up the statements that the cluster's members have run since their starts, by their text without literals.
///
/// The result is a JSON object with two lists. `members` is that of dqlitepy_client_sessions, and names the members whose
/// statements are missing. `statements` has objects such as `{"kind": "statement", "text": "SELECT a FROM t WHERE id = ?", "calls":
/// 12, "rows": 12, "total_us": 310, "longest_us": 95, "waited_us": 0, "held_us": 0}`, the costliest first. `dqlitepy help statements`
/// explains the fields. With TLS the client needs a member's certificate.
///
/// @param handle the client
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the members have answered, for the client's timeout at most. Each follower has 3 s to answer.
/// @return as dqlitepy_client_sessions
///
/// # Safety
/// `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_statements(handle: dqlitepy_handle, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            let all = object::<Client>(handle)?.counted(Client::statements)?;
            let mut sums = BTreeMap::<_, Totals>::new();
            for line in all.iter().flat_map(|it| it.list.iter().flatten()) {
                sums.entry((line.subject, &*line.text)).or_default().add(&line.totals);
            }
            let mut sums = Vec::from_iter(sums);
            sums.sort_by_key(|(_, totals)| Reverse(totals.cost()));
            let tree = Tree::Object(vec![
                ("members", Tree::list(&all, member_tree)),
                ("statements", Tree::list(sums, statement_tree)),
            ]);
            *out = alloc::handed_over(tree.into_json())?;
            Ok(())
        }),
    )
}

fn statement_tree(((subject, text), totals): ((Subject, &str), Totals)) -> Tree {
    let micros = |nanos: u64| Tree::Number(nanos / 1000);
    let kind = match subject {
        Subject::Statement => "statement",
        Subject::Extension => "extension",
        Subject::Dropped => "dropped",
    };
    Tree::Object(vec![
        ("kind", Tree::text(kind)),
        ("text", Tree::text(text)),
        ("calls", Tree::Number(totals.calls)),
        ("rows", Tree::Number(totals.rows)),
        ("total_us", micros(totals.time)),
        ("longest_us", micros(totals.longest)),
        ("waited_us", micros(totals.waited)),
        ("held_us", micros(totals.held)),
    ])
}

/// Asks one member for its metrics, in the JSON format of dqlitepy_node_metrics. With TLS the client needs a member's certificate.
///
/// @param handle the client
/// @param address NUL-terminated UTF-8 "host:port" of the member
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the member has answered, for the client's timeout at most.
/// @return DQLITEPY_MISUSE if the member runs go-dqlite; otherwise as dqlitepy_client_status
///
/// # Safety
/// `address` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_member_metrics(
    handle: dqlitepy_handle,
    address: *const c_char,
    json_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            // SAFETY: the caller's promise.
            let address = Address::parse_peer(unsafe { args::text(address, "address") }?, "address")?;
            let json = object::<Client>(handle)?.counted(|client| client.member_metrics(&address.to_string()))?;
            *out = alloc::handed_over(String::from_utf8_lossy(&json).into_owned().into_bytes())?;
            Ok(())
        }),
    )
}

fn member_tree<T>(it: &MemberList<T>) -> Tree {
    let error = it.list.as_ref().err();
    Tree::Object(vec![
        ("id", Tree::Number(it.member.id)),
        ("address", Tree::text(&it.member.address)),
        ("leader", Tree::Flag(it.leads)),
        ("error", error.map_or(Tree::Null, |error| Tree::text(error.message()))),
    ])
}

fn session_tree(member: &str, session: &SessionInfo) -> Tree {
    let number = |number: Option<u64>| number.map_or(Tree::Null, Tree::Number);
    let millis = |time: Option<Duration>| number(time.and_then(|time| time.as_millis().try_into().ok()));
    let text = |text: Option<&str>| text.filter(|text| !text.is_empty()).map_or(Tree::Null, Tree::text);
    let process = session.process.as_ref();
    Tree::Object(vec![
        ("id", Tree::Number(session.id)),
        ("member", Tree::text(member)),
        ("peer", Tree::text(&session.peer)),
        ("pid", number(process.map(|process| process.id.into()))),
        ("program", text(process.map(|process| process.name.as_str()))),
        ("extension", Tree::Flag(session.is_extension)),
        ("database", text(session.database.as_deref())),
        ("state", Tree::text(session.state.name())),
        ("connected_ms", millis(Some(session.connected))),
        ("state_ms", millis(Some(session.in_state))),
        ("transaction_ms", millis(session.transaction)),
        ("write_lock_ms", millis(session.write_lock)),
        ("waits_for", number(session.waits_for)),
        ("statement", text(session.statement.as_deref())),
    ])
}

/// Ends a session on any member: its statement fails, its transaction is rolled back, and its write lock is released.
///
/// A commit that has reached the raft log completes. The session's client may connect again. With TLS, `handle` must use a
/// cluster member's certificate.
///
/// @param handle the client
/// @param session_id an id from dqlitepy_client_sessions
/// @note Blocks until the member has answered, for the client's timeout at most. A running statement may end a moment later.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND (handle or session), DQLITEPY_UNKNOWN (the answer was lost), DQLITEPY_MISUSE (several
///   members have a session with this id), or a code of dqlitepy_client_sessions
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_end_session(handle: dqlitepy_handle, session_id: c_ulonglong) -> c_int {
    guard_on(handle, || {
        object::<Client>(handle)?.counted(|client| client.stop_session(session_id, Stop::Session))
    })
}

/// Cancels the statement that a session is running. The statement fails with SQLITE_INTERRUPT (9), unless it finishes first or is
/// already being committed.
///
/// As after sqlite3_interrupt, a write that has begun to run rolls back its whole transaction. The session stays open.
///
/// @param handle the client
/// @param session_id an id from dqlitepy_client_sessions
/// @note Blocks until the member has answered, for the client's timeout at most. The statement may end a moment later.
/// @return DQLITEPY_MISUSE if the session runs no statement; otherwise as dqlitepy_client_end_session
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_cancel_statement(handle: dqlitepy_handle, session_id: c_ulonglong) -> c_int {
    guard_on(handle, || {
        object::<Client>(handle)?.counted(|client| client.stop_session(session_id, Stop::Statement))
    })
}

/// Sets the idle timeout of transactions. The node ends a session that has an open transaction and has sent nothing for this
/// long.
///
/// The transaction is rolled back, and the client's next statement fails with the reason. Use the same timeout on every member,
/// because a transaction that writes is subject to the timeout of the current leader.
///
/// Before the start, prefer dqlitepy_node_set_option with the key "idle_transaction_timeout_ms".
///
/// @param handle a node that is not running
/// @param msecs milliseconds; 0 (default): transactions may stay idle for any time
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_idle_transaction_timeout(handle: dqlitepy_handle, msecs: c_uint) -> c_int {
    configure(handle, |config| {
        config.set("idle_transaction_timeout_ms", &msecs.to_string())
    })
}

/// Sets the slow-statement threshold. The node logs a warning for each statement that takes at least this long, including its
/// wait for the write lock and its commit, and for each transaction that holds the write lock this long.
///
/// The warning omits bound parameters, and replaces each string, blob and number in the SQL with `?`.
///
/// Before the start, prefer dqlitepy_node_set_option with the key "slow_statement_ms".
///
/// @param handle a node that is not running
/// @param msecs milliseconds; 0 (default): no statement is logged
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_slow_statement_threshold(handle: dqlitepy_handle, msecs: c_uint) -> c_int {
    configure(handle, |config| config.set("slow_statement_ms", &msecs.to_string()))
}
