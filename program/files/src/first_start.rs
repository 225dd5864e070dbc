//! Unites the files of all hosts before the first program starts, because any of them may become active first.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dqlitepy::params;
use dqlitepy_base::failure::{Failure, Result};

use crate::file::entry::Known;
use crate::file::tree::parents;
use crate::follow::mirror::accepts;
use crate::local::replica::Replica;
use crate::local::watcher::{Look, Paths};
use crate::publish::round::Round;
use crate::publish::writer::Writer;
use crate::stored::{room, store};

const MOST_NAMED: usize = 10;
/// Separates a host from its `--import-from` in a row of `hosts`.
const CHOOSES: &str = " chooses ";

pub struct FirstStart<'a> {
    pub address: &'a str,
    /// All hosts, this one included.
    pub listed: &'a [String],
    /// The only host whose files count.
    pub import_from: Option<&'a str>,
    /// Sets this host's files aside where they differ from those of the hosts before it.
    pub keep_cluster: bool,
}

impl FirstStart<'_> {
    /// Adds this host's files if it is its turn. Returns the host whose turn it is, or None if the first start is over.
    pub(crate) fn advance(&self, replica: &mut Replica) -> Result<Option<String>> {
        store::create(&mut replica.session)?;
        if replica.state()?.is_settled {
            return Ok(None);
        }
        let reported: Vec<String> = store::rows(&replica.session, "SELECT address FROM hosts", &[], |row| row.get(0))?;
        let (choices, reported): (Vec<_>, Vec<_>) = reported.into_iter().partition(|row| row.contains(CHOOSES));
        let listed: BTreeSet<_> = self.listed.iter().filter(|it| !reported.contains(it)).collect();
        let missing: Vec<_> = listed.into_iter().map(String::as_str).collect();
        let chosen = self.chosen_host(replica, missing.first().copied().unwrap_or_default(), &choices)?;
        let missing = chosen.map_or(missing, |host| vec![host]);
        if let Some(other) = missing.first().filter(|host| **host != self.address) {
            return Ok(Some((*other).to_owned()));
        }
        if reported.is_empty() {
            // Uses a separate session, because a session that has set auto_vacuum would fail after a change of the leader.
            room::make_shrinkable(&store::open_session(&replica.node)?)?;
        }
        let (mut writer, _) = Writer::claim(&replica.node, &replica.gate, "")?;
        // The hosts before this one must keep those of their files that it overrides.
        writer.execute("UPDATE state SET origin = random()", &[])?;
        load(replica, &writer)?;
        let paths = self.choose(replica, &reported, chosen.is_some())?;
        replica.is_mutable = writer.state.is_mutable;
        let mut background = None;
        let mut round = Round::new(replica, &mut writer, &mut background);
        round.examine_all(paths)?;
        if let Some((path, reason)) = round.report.failed.pop_first() {
            return Err(unreadable(&path, &reason));
        }
        round.publish(None)?;
        writer.write(&|session| {
            session.execute("INSERT OR IGNORE INTO hosts VALUES (?)", params![self.address])?;
            session
                .execute("UPDATE state SET is_settled = ?", params![missing.len() <= 1])
                .map(drop)
        })?;
        Ok(missing.get(1).map(|host| (*host).to_owned()))
    }

    /// Returns the only host whose files count, if any. The hosts without `--import-from` wait for `next`, so that one has to tell
    /// them of its choice. None of them is adding files then.
    fn chosen_host<'a>(&'a self, replica: &Replica, next: &str, choices: &'a [String]) -> Result<Option<&'a str>> {
        let prefix = format!("{next}{CHOOSES}");
        let told = choices.iter().find_map(|row| row.strip_prefix(&prefix));
        match (self.import_from.filter(|host| *host != self.address), told) {
            (Some(own), None) if next == self.address => {
                let sql = "INSERT OR IGNORE INTO hosts VALUES (? || ?)";
                replica.session.execute(sql, params![prefix, own])?;
            }
            (Some(own), Some(told)) if own != told => {
                return Err(Failure::new(format!(
                    "--import-from is {own} on this host and {told} on {next}. What to do: choose one"
                )));
            }
            _ => {}
        }
        Ok(self.import_from.or(told))
    }

    /// Returns the paths that this host adds.
    fn choose(&self, replica: &mut Replica, reported: &[String], is_chosen: bool) -> Result<Paths> {
        let prevails = is_chosen || reported.iter().all(|host| host == self.address);
        let mut all = Paths::from([(PathBuf::new(), Look::Tree)]);
        if let Some((path, error)) = replica.expand(&mut all).pop_last() {
            return Err(unreadable(&path, &error));
        }
        let (mut chosen, mut differing) = (Paths::new(), Vec::new());
        for path in all.into_keys().filter(|path| replica.covers(path)) {
            let failed = |error: std::io::Error| unreadable(&path, &error);
            let Some((place, found)) = replica.find(&path).map_err(failed)? else {
                continue;
            };
            let is_file = |above: &Path| {
                replica
                    .index
                    .get(above)
                    .is_some_and(|known| !known.entry.is_directory())
            };
            match replica.index.get(&path) {
                Some(known) if replica.holds(&path, &place, &found, &known.entry).map_err(failed)? => {}
                Some(_) if prevails => drop(chosen.insert(path, Look::Tree)),
                None if prevails || !parents(&path).any(is_file) => drop(chosen.insert(path, Look::Content)),
                _ => differing.push(replica.display(&path)),
            }
        }
        if differing.is_empty() || self.keep_cluster {
            return Ok(chosen);
        }
        Err(Failure::new(format!(
            "files differ between this host and {} ({} in all): {}. What to do: start all hosts with --import-from and the \
             address of the one whose files count, or this one with --keep-cluster; --except keeps a file local",
            reported.join(", "),
            differing.len(),
            differing[..differing.len().min(MOST_NAMED)].join(", ")
        )))
    }
}

/// Must precede `advance`, because a host that has stopped may come back with other options. One that runs repeats its choice.
pub(crate) fn forget_choices(replica: &Replica) -> Result<()> {
    let session = &replica.session;
    if store::format(session)?.is_some() && !replica.state()?.is_settled {
        session.execute("DELETE FROM hosts WHERE instr(address, ?)", params![CHOOSES])?;
    }
    Ok(())
}

/// Fills the index with what the other hosts have stored, and changes no file.
fn load(replica: &mut Replica, writer: &Writer) -> Result<()> {
    replica.index.forget(|_| true);
    replica.index.position = writer.state.position;
    let mut last = 0;
    loop {
        let changes = store::changes(&replica.session, last, writer.state.position.head, false)?;
        let Some(end) = changes.last() else {
            return Ok(());
        };
        last = end.id;
        for change in changes {
            if accepts(replica, &change) {
                replica.index.set(&change.path, change.entry.map(Known::unplaced));
            }
        }
    }
}

fn unreadable(path: &Path, reason: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!(
        "{path:?} in the folder cannot be stored: {reason}. What to do: correct that, or leave it out with --except"
    ))
}
