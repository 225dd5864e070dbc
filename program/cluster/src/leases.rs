//! Reads and writes the database that says where the program of `run` runs (docs/internals/one-instance.md).
//!
//! Each change is one statement, so a host that freezes never holds the write lock.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlitepy::{Connection as Session, ErrorKind, OptionalExtension, ReadMode, params};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_connect as connect;
use dqlitepy_folder::fence::LEASES;
pub use dqlitepy_instance::RESTORER;
use dqlitepy_instance::{Lease, SCHEMA, Stage};
use serde::Serialize;

/// SQLite's one code for most faults of a statement.
const SQL_ERROR: ErrorKind = ErrorKind::Sqlite(1);

/// Is created after `leases`, so it tells that both exist.
const HOSTS: &str =
    "CREATE TABLE IF NOT EXISTS hosts(address TEXT PRIMARY KEY, state TEXT NOT NULL, restarts INTEGER NOT NULL)";

/// The hosts that are stopping or have stopped. The first stop creates it.
const STOPS: &str =
    "CREATE TABLE IF NOT EXISTS stops(address TEXT PRIMARY KEY, stage INTEGER NOT NULL, time INTEGER NOT NULL)";

/// For each host, the token of the last instance that was killed during a switch. The first kill creates it.
const KILLS: &str = "CREATE TABLE IF NOT EXISTS kills(address TEXT PRIMARY KEY, token TEXT NOT NULL)";

/// The state of a waiting host that could not start the program.
pub const BLOCKED: &str = "blocked";
pub const BLOCKED_REMEDY: &str =
    "Check that the program is installed on that host, and whether its log names a file that it cannot write.";

/// The hosts that have set files aside. The first of them creates it.
const ASIDE: &str =
    "CREATE TABLE IF NOT EXISTS aside(address TEXT PRIMARY KEY, files INTEGER NOT NULL, bytes INTEGER NOT NULL)";

/// What a lease allows. The number is its row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// To run the only instance. The row exists while the cluster is in that mode.
    Run = 1,
    /// To start one of several instances.
    Start = 2,
}

/// The part of `status` about the program.
#[derive(Clone, Serialize)]
pub struct Program {
    pub one_instance: bool,
    pub active: Option<String>,
    /// The best state among the hosts that may run the program.
    pub state: &'static str,
    pub restarts: u64,
    pub hosts: Vec<ProgramHost>,
    /// Which file of `--files` cannot be stored, and why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_problem: Option<String>,
    /// A sentence for each file that cannot be copied safely without `--mount`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsafe_files: Vec<String>,
}

#[derive(Clone, Serialize)]
pub struct ProgramHost {
    pub address: String,
    pub state: String,
    pub restarts: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_aside: Option<SetAside>,
}

/// The files that a host keeps because they differed from the stored ones.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub struct SetAside {
    pub files: u64,
    pub bytes: u64,
}

pub struct Leases(Session);

/// Returns the fence that holds while `token` has the right to run.
pub fn fence_of(token: &str) -> String {
    dqlitepy_instance::fence_of(Right::Run as i64, token)
}

impl Leases {
    /// Takes a session on `LEASES`.
    pub fn new(session: Session, timeout: Duration) -> Result<Self> {
        // Only the leader has the timers.
        session.set_read_mode(ReadMode::Leader)?;
        session.set_timeout(timeout)?;
        Ok(Self(session))
    }

    pub fn connect(addresses: &str, timeout_ms: u32) -> Result<Self> {
        Self::new(
            connect::session(addresses, LEASES, timeout_ms)?,
            connect::milliseconds(timeout_ms),
        )
    }

    pub fn session(&self) -> &Session {
        &self.0
    }

    pub fn exist(&self) -> Result<bool> {
        self.has_table("hosts")
    }

    fn has_table(&self, name: &str) -> Result<bool> {
        let sql = "SELECT count(*) > 0 FROM sqlite_schema WHERE name = ?";
        Ok(self.0.query_row(sql, params![name], |row| row.get(0))?)
    }

    /// Fails with `Cause::OldLeader` if the leader lacks the functions for leases.
    fn require_timers(&self) -> Result<()> {
        match self
            .0
            .query_row("SELECT dqlitepy_lease_remaining('', 0)", &[], |_| Ok(()))
        {
            Err(error) if error.kind() == SQL_ERROR => Err(Failure::with_cause(
                Cause::OldLeader,
                "the leader runs go-dqlite, which has no leases. What to do: replace it with dqlitepy",
            )),
            done => Ok(done?),
        }
    }

    pub fn is_one_instance(&self) -> Result<bool> {
        let sql = "SELECT count(*) > 0 FROM leases WHERE id = ?";
        Ok(self.exist()? && self.0.query_row(sql, params![Right::Run as i64], |row| row.get(0))?)
    }

    pub fn create(&self, right: Right) -> Result<()> {
        self.0.execute_batch(SCHEMA)?;
        self.change("INSERT OR IGNORE INTO leases(id) VALUES (?)", params![right as i64])?;
        Ok(self.0.execute_batch(HOSTS)?)
    }

    /// Ends the mode, which also fences its instance.
    pub fn end_one_instance(&self) -> Result<()> {
        self.change("DELETE FROM leases WHERE id = ?", params![Right::Run as i64])
            .map(drop)
    }

    pub fn read(&self, right: Right) -> Result<Option<Lease>> {
        let sql = "SELECT token, holder, length_ms, dqlitepy_lease_remaining(token, length_ms), successor, is_accepted \
                   FROM leases WHERE id = ?";
        let lease = self.0.query_row(sql, params![right as i64], |row| {
            Ok(Lease {
                token: row.get(0)?,
                holder: row.get(1)?,
                length: Duration::from_millis(row.get(2)?),
                remaining: Duration::from_millis(row.get(3)?),
                successor: row.get(4)?,
                is_accepted: row.get(5)?,
            })
        });
        if lease.as_ref().is_err_and(|error| error.kind() == SQL_ERROR) {
            self.require_timers()?;
        }
        Ok(lease.optional()?)
    }

    pub fn propose(&self, successor: &str) -> Result<()> {
        let sql = "UPDATE leases SET successor = ?1, is_accepted = 0 WHERE id = ?2 AND holder <> ?1";
        self.change(sql, params![successor, Right::Run as i64]).map(drop)
    }

    pub fn accept(&self, successor: &str) -> Result<()> {
        self.change(
            "UPDATE leases SET is_accepted = 1 WHERE successor = ?",
            params![successor],
        )
        .map(drop)
    }

    /// Returns false if the successor has accepted.
    pub fn withdraw(&self, successor: &str) -> Result<bool> {
        self.change(
            "UPDATE leases SET successor = '' WHERE successor = ? AND NOT is_accepted",
            params![successor],
        )
    }

    /// Lets the hosts claim the lease that a restore has asked for.
    pub fn cancel_suspension(&self) -> Result<()> {
        let sql = "UPDATE leases SET successor = '', is_accepted = 0 WHERE successor = ?";
        self.change(sql, params![RESTORER]).map(drop)
    }

    /// Releases the lease for `successor`, or for any host if that is empty. A planned switch takes precedence. Returns false if
    /// the lease was lost.
    pub fn release_to(&self, token: &str, successor: &str) -> Result<bool> {
        let sql = "UPDATE leases SET token = '', holder = '', successor = iif(is_accepted, successor, ?2), \
                   is_accepted = is_accepted OR ?2 <> '' WHERE token = ?1";
        self.change(sql, params![token, successor])
    }

    pub fn record_kill(&self, address: &str, token: &str) -> Result<()> {
        self.0.execute_batch(KILLS)?;
        self.change("REPLACE INTO kills VALUES (?, ?)", params![address, token])
            .map(drop)
    }

    /// Returns the address and the token of each host's last kill.
    pub fn kills(&self) -> Result<Vec<[String; 2]>> {
        if !self.has_table("kills")? {
            return Ok(Vec::new());
        }
        let (mut rows, mut kills) = (self.0.query("SELECT address, token FROM kills", &[])?, Vec::new());
        while let Some(row) = rows.next_row()? {
            kills.push([row.get(0)?, row.get(1)?]);
        }
        Ok(kills)
    }

    pub fn record_stop(&self, address: &str, stage: Stage) -> Result<()> {
        if !self.has_table("stops")? {
            // `status` expects the other tables too.
            [SCHEMA, HOSTS, STOPS]
                .into_iter()
                .try_for_each(|it| self.0.execute_batch(it))?;
        }
        let sql = "INSERT INTO stops VALUES (?1, ?2, strftime('%s')) \
                   ON CONFLICT (address) DO UPDATE SET stage = max(stage, ?2), time = excluded.time";
        self.change(sql, params![address, stage as i64])?;
        // The member may come back without `run`, and then nothing would end that state.
        self.change(
            "DELETE FROM hosts WHERE address = ? AND state = ?",
            params![address, BLOCKED],
        )
        .map(drop)
    }

    /// Leaves old rows out, because their members may have come back without `run`.
    pub fn stops(&self) -> Result<BTreeMap<String, Stage>> {
        let sql = "SELECT address, stage FROM stops WHERE time > strftime('%s') - 300";
        let (mut rows, mut stages) = (self.0.query(sql, &[])?, BTreeMap::new());
        while let Some(row) = rows.next_row()? {
            let number: i64 = row.get(1)?;
            let stage = [Stage::Ending, Stage::Ended]
                .into_iter()
                .find(|it| *it as i64 == number);
            stages.insert(row.get(0)?, stage.unwrap_or(Stage::Done));
        }
        Ok(stages)
    }

    /// Has the holder stop its program, and keeps the others from starting it, for a host that is stopping itself.
    pub fn reserve(&self, address: &str) -> Result<()> {
        let sql = "UPDATE leases SET successor = ?, is_accepted = 1 WHERE id = ? AND NOT is_accepted";
        self.change(sql, params![address, Right::Run as i64]).map(drop)
    }

    pub fn cancel_reservation(&self) -> Result<()> {
        let sql = "UPDATE leases SET successor = '', is_accepted = 0 WHERE successor IN (SELECT address FROM stops)";
        self.change(sql, &[]).map(drop)
    }

    /// Undoes what the last stops have recorded, because this host adds to the majority again.
    pub fn record_start(&self, address: &str) -> Result<()> {
        if !self.has_table("stops")? {
            return Ok(());
        }
        self.cancel_reservation()?;
        self.change("DELETE FROM stops WHERE address = ?", params![address])
            .map(drop)
    }

    pub fn report(&self, address: &str, state: &str, restarts: u32) -> Result<()> {
        self.change("REPLACE INTO hosts VALUES (?, ?, ?)", params![address, state, restarts])
            .map(drop)
    }

    pub fn report_aside(&self, address: &str, aside: Option<SetAside>) -> Result<()> {
        if self.aside()?.get(address) == aside.as_ref() {
            return Ok(());
        }
        self.0.execute_batch(ASIDE)?;
        let changed = match aside {
            Some(it) => self.change(
                "REPLACE INTO aside VALUES (?, ?, ?)",
                params![address, it.files as i64, it.bytes as i64],
            ),
            None => self.change("DELETE FROM aside WHERE address = ?", params![address]),
        };
        changed.map(drop)
    }

    fn aside(&self) -> Result<BTreeMap<String, SetAside>> {
        let mut hosts = BTreeMap::new();
        if self.has_table("aside")? {
            let mut rows = self.0.query("SELECT address, files, bytes FROM aside", &[])?;
            while let Some(row) = rows.next_row()? {
                let (files, bytes) = (row.get(1)?, row.get(2)?);
                hosts.insert(row.get(0)?, SetAside { files, bytes });
            }
        }
        Ok(hosts)
    }

    pub fn forget(&self, address: &str) -> Result<()> {
        self.change("DELETE FROM hosts WHERE address = ?", params![address])
            .map(drop)
    }

    /// Returns None if no host reports on its program. The last report of a host that is not reachable does not count.
    pub fn program(&self, is_reachable: impl Fn(&str) -> bool) -> Result<Option<Program>> {
        let sql = "SELECT holder, max(grants - 1, 0) FROM leases WHERE id = ?";
        let lease = self
            .0
            .query_row(sql, params![Right::Run as i64], |row| Ok((row.get(0)?, row.get(1)?)));
        let (holder, restarts): (Option<String>, Option<u64>) = lease.optional()?.unzip();
        let (mut rows, mut hosts) = (
            self.0
                .query("SELECT address, state, restarts FROM hosts ORDER BY 1", &[])?,
            Vec::new(),
        );
        while let Some(row) = rows.next_row()? {
            hosts.push(ProgramHost {
                address: row.get(0)?,
                state: row.get(1)?,
                restarts: row.get(2)?,
                set_aside: None,
            });
        }
        drop(rows);
        hosts.retain(|host| is_reachable(&host.address));
        let aside = self.aside()?;
        for host in &mut hosts {
            host.set_aside = aside.get(&host.address).copied();
        }
        let may_run = |host: &ProgramHost| holder.as_ref().is_none_or(|holder| *holder == host.address);
        let occurs = |state: &&str| hosts.iter().any(|host| may_run(host) && host.state == *state);
        let state = ["running", "starting", "failing"]
            .into_iter()
            .find(occurs)
            .unwrap_or("stopped");
        Ok((holder.is_some() || !hosts.is_empty()).then(|| Program {
            one_instance: holder.is_some(),
            active: holder.filter(|holder| is_reachable(holder)),
            state,
            restarts: restarts.unwrap_or_else(|| hosts.iter().map(|host| host.restarts).sum()),
            hosts,
            file_problem: None,
            unsafe_files: Vec::new(),
        }))
    }

    fn change(&self, sql: &str, parameters: &[dqlitepy::Value]) -> Result<bool> {
        Ok(self.0.execute(sql, parameters)? > 0)
    }
}

impl Program {
    /// Returns why the service is down, if it is.
    pub fn fault(&self) -> Option<String> {
        match (&self.file_problem, self.state) {
            (Some(problem), _) => Some(format!("the program's commits fail: {problem}")),
            (_, "stopped") => Some("the program runs on no host".to_owned()),
            (_, "failing") => Some("the program fails its check".to_owned()),
            (_, "starting") => Some("the program has not passed its check yet".to_owned()),
            _ => None,
        }
    }

    /// Returns a sentence for each waiting host that could not start the program.
    pub fn blocked_hosts(&self) -> Vec<String> {
        let blocked = self.hosts.iter().filter(|it| it.state == BLOCKED);
        blocked
            .map(|it| format!("{} cannot take the program over", it.address))
            .collect()
    }

    pub fn describe(&self) -> String {
        let shown = self
            .hosts
            .iter()
            .filter(|it| !self.one_instance || self.active.as_ref() == Some(&it.address));
        let places: Vec<_> = shown.map(|it| format!("{} on {}", it.state, it.address)).collect();
        let places = if places.is_empty() {
            "no host is active".to_owned()
        } else {
            places.join(", ")
        };
        format!("{places}; restarts: {}", self.restarts)
    }
}
