//! Reads and writes the table of leases. Each change is one statement, so a process that freezes never holds its write lock.
//!
//! Row 0 counts the grants of named leases. Rows 1 and 2 belong to `dqlitepy run`, and stay when they are free. Any
//! other row is a named lease that has a holder.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_common::lease::{Claim, DATABASE, Lease as State, NAMES_OF_RUN, RESTORER, SCHEMA};
use twox_hash::XxHash3_64;

use super::presence::Home;
use crate::client::{Connector, WakeSlot};
use crate::db::session::Session;
use crate::db::session::failure::{code, old_leader};
use crate::db::sql::{Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::wire::{Malformed, Params, Rows, Value};

const MOST_LEASES: u64 = 4096;
pub(super) const LAST_ROW_OF_RUN: i64 = 2;

/// Returns the row of a lease. Two names with the same hash of 62 bits would only exclude each other.
pub(super) fn row_of(name: &str) -> i64 {
    let of_run = (1..).zip(NAMES_OF_RUN).find(|(_, known)| *known == name);
    of_run.map_or_else(
        || (XxHash3_64::oneshot(name.as_bytes()) >> 2 | 1 << 62).cast_signed(),
        |(row, _)| row,
    )
}

/// A grant that a holder asks for.
pub(super) struct Application<'a> {
    pub(super) row: i64,
    pub(super) token: &'a str,
    pub(super) holder: &'a str,
    pub(super) length: Duration,
}

pub(super) struct Table(Session);

impl Table {
    pub(super) fn new(connector: &Connector, wake: &Arc<WakeSlot>) -> Self {
        let mut session = Session::new(
            Arc::new(connector.for_call(wake)),
            DATABASE.to_owned(),
            Arc::clone(wake),
        );
        session.settings.set_busy(limits::SESSION_BUSY);
        session.settings.is_internal = true;
        Self(session)
    }

    pub(super) fn disconnect(&mut self) {
        self.0.drop_connection("no lease is held");
    }

    /// Returns the node that can tell whether a holder has ended. None for `dqlitepy run`, whose program may outlive it.
    pub(super) fn home(&self, row: i64) -> Option<Arc<Home>> {
        Home::of(self.0.connector()).filter(|_| row > LAST_ROW_OF_RUN)
    }

    /// Returns the state of a lease and the number of its grant.
    pub(super) fn read(&mut self, row: i64, deadline: Instant) -> Result<(State, u64)> {
        let is_named = row > LAST_ROW_OF_RUN;
        let remaining = "dqlitepy_lease_remaining(token, length_ms)";
        let sql = format!(
            "SELECT token, holder, length_ms, {remaining}, successor, is_accepted, grants FROM leases WHERE id = {row}"
        );
        let is_sql_error = |error: &Error| error.sqlite_code() == code::ERROR as i32;
        let found = match self.query(&sql, deadline) {
            Err(error) if is_named && is_sql_error(&error) => {
                let probed = self.query::<1>("SELECT dqlitepy_lease_fence('') WHERE 0", deadline);
                probed.map_err(|error| {
                    if is_sql_error(&error) {
                        old_leader("grant leases")
                    } else {
                        error
                    }
                })?;
                self.change(SCHEMA, &[], deadline)?;
                self.query(&sql, deadline)
            }
            found => found,
        };
        match found?.pop() {
            Some([token, holder, length, remaining, successor, is_accepted, grants]) => {
                let [length, remaining] = [length, remaining].map(|ms| Duration::from_millis(number(&ms)));
                let is_accepted = number(&is_accepted) != 0;
                Ok((
                    State {
                        token,
                        holder,
                        length,
                        remaining,
                        successor,
                        is_accepted,
                    },
                    number(&grants),
                ))
            }
            None if is_named => Ok(Default::default()),
            None => Err(Error::new(Kind::NotFound, "dqlitepy run has not created this lease")),
        }
    }

    /// Returns false if another process came first, or the holder has renewed the lease.
    ///
    /// The statement renews the new token, which the leader would otherwise take for a grant from before its election.
    pub(super) fn claim(&mut self, claim: &Claim, new: &Application<'_>, deadline: Instant) -> Result<bool> {
        let expires = "dqlitepy_lease_expire(token, length_ms)";
        let yields = format!("CASE WHEN token <> ?5 THEN 0 WHEN ?6 THEN {expires} ELSE 1 END");
        let values = [
            Value::Integer(new.row),
            Value::Text(new.token.as_bytes()),
            Value::Text(new.holder.as_bytes()),
            Value::Integer(new.length.as_millis() as i64),
            Value::Text(claim.former.as_bytes()),
            Value::Integer(claim.needs_expiry.into()),
        ];
        if new.row <= LAST_ROW_OF_RUN {
            let sql = format!(
                "UPDATE leases SET token = ?2, holder = ?3, length_ms = ?4, successor = '', is_accepted = 0, \
                 grants = grants + (?3 <> '{RESTORER}') WHERE id = ?1 AND {yields} AND dqlitepy_lease_renew(?2)"
            );
            return self.change(&sql, &values, deadline);
        }
        let has_room = format!("(SELECT count(*) < {MOST_LEASES} FROM leases WHERE id > {LAST_ROW_OF_RUN})");
        let sql = format!(
            "REPLACE INTO leases(id, token, holder, length_ms, grants) WITH granted(number) AS MATERIALIZED (\
               SELECT 1 + coalesce((SELECT grants FROM leases WHERE id = 0), 0) \
               WHERE coalesce((SELECT {yields} FROM leases WHERE id = ?1), {has_room}) AND dqlitepy_lease_renew(?2)\
             ) SELECT ?1, ?2, ?3, ?4, number FROM granted UNION ALL SELECT 0, '', '', 0, number FROM granted"
        );
        let is_granted = self.change(&sql, &values, deadline)?;
        if is_granted
            || !claim.former.is_empty()
            || self.query::<1>(&format!("SELECT {has_room}"), deadline)? == [["1"]]
        {
            return Ok(is_granted);
        }
        // The rows of dead holders stay until somebody needs them.
        let sweep = format!("DELETE FROM leases WHERE iif(id > {LAST_ROW_OF_RUN}, {expires}, 0)");
        if !self.change(&sweep, &[], deadline)? {
            return Err(Error::new(
                Kind::Full,
                format!("the cluster has {MOST_LEASES} leases, which is its limit"),
            ));
        }
        self.change(&sql, &values, deadline)
    }

    /// Renews grants in one read, and returns the token and the number of each that the leader has renewed. A token of this
    /// library consists of digits, letters and hyphens.
    pub(super) fn renew(&mut self, grants: &[(i64, String)], deadline: Instant) -> Result<BTreeMap<String, u64>> {
        let listed: Vec<_> = grants.iter().map(|(row, token)| format!("\"{token}\":{row}")).collect();
        let sql = format!(
            "SELECT token, grants, dqlitepy_lease_renew(token) FROM json_each('{{{}}}') AS own CROSS JOIN leases \
             ON leases.id = own.value AND token = own.key",
            listed.join(",")
        );
        let renewed = self
            .query(&sql, deadline)?
            .into_iter()
            .filter(|[_, _, is_renewed]| is_renewed == "1");
        Ok(renewed.map(|[token, grants, _]| (token, number(&grants))).collect())
    }

    /// Frees the lease if its token is `prefix` and a number below `claims`. A request that arrives late thus spares later grants.
    pub(super) fn release(&mut self, row: i64, prefix: &str, claims: i64, deadline: Instant) -> Result<()> {
        let verb = match row {
            ..=LAST_ROW_OF_RUN => "UPDATE leases SET token = '', holder = ''",
            _ => "DELETE FROM leases",
        };
        let sql = format!(
            "{verb} WHERE id = ?1 AND instr(token, ?2) = 1 AND CAST(substr(token, length(?2) + 1) AS INTEGER) < ?3"
        );
        let values = [
            Value::Integer(row),
            Value::Text(prefix.as_bytes()),
            Value::Integer(claims),
        ];
        self.change(&sql, &values, deadline).map(drop)
    }

    fn change(&mut self, sql: &str, values: &[Value<'_>], deadline: Instant) -> Result<bool> {
        Ok(self
            .0
            .exec_with(&statement(sql)?, Params::new(values), deadline)?
            .rows_affected
            > 0)
    }

    /// Returns all rows, with their values as text.
    fn query<const COLUMNS: usize>(&mut self, sql: &str, deadline: Instant) -> Result<Vec<[String; COLUMNS]>> {
        let garbled = |fault: Malformed| Error::internal(format!("the leases make no sense: {fault}"));
        let mut all = Vec::new();
        let mut take = |rows: &mut Rows<'_>| {
            while rows.next_row().map_err(garbled)? {
                let mut row = [const { String::new() }; COLUMNS];
                for place in &mut row {
                    match rows.next_value().map_err(garbled)? {
                        Value::Text(text) => *place = String::from_utf8_lossy(text).into_owned(),
                        Value::Integer(number) => *place = number.to_string(),
                        _ => {}
                    }
                }
                all.push(row);
            }
            Ok(())
        };
        self.0.query(&statement(sql)?, &mut take, deadline)?;
        Ok(all)
    }
}

fn statement(sql: &str) -> Result<Statement<'_>> {
    statements(sql)
        .next()
        .ok_or_else(|| Error::internal("the SQL of a lease is empty"))
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or(0)
}
