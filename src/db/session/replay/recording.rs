//! Records the calls of a transaction, or a read outside one while its rows arrive.

use std::sync::atomic::Ordering;

use dqlitepy_session_rules::replay::{Digest, Record, is_busy, kept_fingerprint};

use super::{Method, Recorded, Recording};
use crate::db::session::call::Call;
use crate::db::session::connection::rows::Hashed;
use crate::db::session::{Changes, Place, Session};
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::Result;
use crate::wire::Value;

/// The codes with which a write fails before it has the lock: the session's own errors, BUSY, READONLY and AUTH. SQLITE_ERROR is
/// not among them, because a statement that fails while it runs has that code too, and keeps the lock.
const BEFORE_THE_LOCK: [i32; 4] = [0, 5, 8, 23];

/// With this text, a driver that holds the write lock asks whether its earlier reads are still valid. The answer needs no record,
/// because a transaction with the lock is replayed only if nobody has committed.
const CHECK_UNDER_LOCK: &str = "PRAGMA /* under the write lock */ data_version";

/// Returns true inside a transaction that can be replayed. An unshared node ends a read of its copy only on purpose.
pub(in crate::db::session) fn is_inside(session: &Session) -> bool {
    session.is_inside() || (session.copy.connection.is_inside() && session.copy.is_hosted())
}

/// Lets a call hash the rows that it receives.
pub(in crate::db::session) fn before(session: &mut Session, call: &mut Call<'_>) {
    let (is_inside, open) = (is_inside(session), &mut session.replay.open);
    if !is_inside && !call.continues() {
        *open = None;
    }
    match (call, open) {
        (Call::Query(.., receiver), Some(_)) => receiver.hashed = Hashed::All,
        (Call::Query(.., receiver), None) => receiver.hashed = Hashed::AllButLast,
        (Call::NextRows(receiver), Some(open)) => {
            (receiver.hashed, receiver.seen) = (Hashed::All, open.record.last_seen());
        }
        _ => {}
    }
}

/// Adds a call that has returned to the record, which begins and ends with the transaction or the read.
pub(in crate::db::session) fn after(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &Call<'_>,
    was_inside: bool,
    done: &Result<Changes>,
) {
    if matches!(call, Call::Group(..) | Call::Requests(_)) || !(is_inside(session) || is_amid_read(session, statement))
    {
        return session.replay.stop_recording();
    }
    // `was_inside` counts only the leader's transactions, but a replay can move one from the copy to the leader.
    let begins = match session.copy.connection.is_inside() {
        true => statement.kind == Sql::BeginReadOnly && done.is_ok() && !call.only_compiles(),
        false => !was_inside && !call.continues() && !session.replay.is_recording(),
    };
    if begins {
        begin(session);
    }
    let short_part = match call {
        Call::Query(.., receiver) if session.connection().is_paused() => u32::try_from(receiver.size()).unwrap_or(0),
        _ => 0,
    };
    let Some(open) = &mut session.replay.open else { return };
    let recorded = |method| Recorded {
        method,
        foreign_keys: session.settings.foreign_keys.mode,
        column_info: session.settings.column_info,
        short_part,
        was_stopped: false,
    };
    let writes = session.select_wrote || matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other);
    let has_run = done
        .as_ref()
        .err()
        .is_none_or(|it| !BEFORE_THE_LOCK.contains(&(it.sqlite_code() & 0xff)));
    open.fingerprint = kept_fingerprint(open.fingerprint, session.leader.fingerprint());
    // Only a RESULT reports the write lock, so a write that ends with rows or an error is assumed to have taken the lock.
    open.has_lock |= open.fingerprint.is_some_and(|it| it.has_lock) || (writes && has_run && !call.only_compiles());
    let (record, sql, seen) = (&mut open.record, statement.text, digest(call, done));
    let was_locked_out = done.as_ref().is_err_and(is_busy);
    match call {
        _ if sql == CHECK_UNDER_LOCK => {}
        Call::NextRows(_) => record.amend(seen),
        // If only temporary tables were written so far, a later statement of the request can find the database locked.
        Call::Script(others, count) => {
            if let Some(further) = (**count + usize::from(done.is_err() && !was_locked_out)).checked_sub(1) {
                let texts = others.iter().take(further).map(|it| Value::Text(it.text.as_bytes()));
                record.push(recorded(Method::Script), sql, texts, seen);
            }
        }
        _ if was_locked_out => {}
        Call::Exec(None) | Call::Begin(_) | Call::Deferred => record.push(recorded(Method::Exec), sql, [], seen),
        Call::Exec(Some(params)) | Call::Chained(params, _) => {
            record.push(recorded(Method::ExecWith), sql, params.iter(), seen);
        }
        Call::Query(params, keep, _) => record.push(recorded(Method::Query(*keep)), sql, params.iter(), seen),
        Call::Batch(sets) => {
            let values = (0..sets.count).flat_map(|set| sets.values(set));
            record.push(
                recorded(Method::Batch),
                sql,
                values.chain([Value::Integer(sets.count as i64)]),
                seen,
            );
        }
        // An error tells the caller about the schema, and a PRAGMA takes effect when it is prepared.
        Call::Prepare(_) if done.is_err() || statement.kind == Sql::Pragma => {
            record.push(recorded(Method::Prepare), sql, [], seen);
        }
        Call::Describe(_) => record.push(recorded(Method::Describe), sql, [], seen),
        Call::Prepare(_) | Call::StopRows(_) | Call::Group(..) | Call::Whole(..) | Call::Requests(_) => {}
    }
}

/// The process's own node ends a read of its copy only on purpose, so such a read is not recorded.
fn is_amid_read(session: &mut Session, statement: &Statement<'_>) -> bool {
    session.connection().has_more_rows()
        && statement.kind == Sql::Read
        && !session.select_wrote
        && !session.in_transaction()
        && (session.place() == Place::Leader || session.copy.is_hosted())
}

/// Copies the state after BEGIN, because the answer to BEGIN has the value of last_insert_rowid().
fn begin(session: &mut Session) {
    let replay = &mut session.replay;
    replay.has_read_version.store(false, Ordering::SeqCst);
    replay.open = Some(Box::new(Recording {
        record: Record::new(replay.limit),
        origin: replay.origin.map(|(origin, _)| origin),
        state: session.state.clone(),
        foreign_keys: session.settings.foreign_keys,
        began_on_copy: session.route.place() == Place::Copy,
        has_lock: false,
        fingerprint: None,
    }));
}

/// Returns a hash of everything that the caller has learned from a call.
pub(super) fn digest(call: &Call<'_>, done: &Result<Changes>) -> Digest {
    let empty = Digest::default();
    let seen = match (call, done) {
        (Call::Query(.., receiver) | Call::NextRows(receiver), _) => receiver.seen,
        (Call::Script(_, count), _) => empty.numbers(0, **count as i64),
        (Call::Describe(description), Ok(_)) => {
            let columns = description.columns.iter();
            let texts = columns.flat_map(|it| {
                [
                    Some(&it.name),
                    it.declared_type.as_ref(),
                    it.table.as_ref(),
                    it.origin.as_ref(),
                ]
            });
            texts.fold(empty.numbers(0, description.only_reads.into()), |digest, text| {
                digest.bytes(text.map_or(&[], |text| text.as_bytes_with_nul()))
            })
        }
        (_, Ok(changes)) => empty.numbers(changes.rowid.unwrap_or(0), changes.rows_affected),
        (_, Err(_)) => empty,
    };
    match done {
        Err(error) if !is_busy(error) => seen.error(error),
        _ => seen,
    }
}
