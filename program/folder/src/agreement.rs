//! Lets the hosts of a new cluster agree on whose files are imported. They meet in the catalog's tables `hosts` and `offers`.

use std::collections::BTreeMap;

use dqlitepy::{Connection as Session, params};
use dqlitepy_base::failure::Result;

use crate::catalog::{Catalog, rows};
use crate::plain::PlainFile;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Host {
    address: String,
    /// Its `--import-from`.
    choice: Option<String>,
    /// Why it has to exit.
    refusal: Option<String>,
}

/// A host's file for a path that has no database yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Offer {
    host: String,
    path: String,
    hash: String,
    description: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// These hosts have not reported their files.
    Wait(Vec<String>),
    Refuse(String),
    /// Each path with the host that imports it.
    Import(BTreeMap<String, String>),
    /// The first start is complete.
    Settled,
}

/// Records this host's files in place of those that it has reported before.
pub(crate) fn report(catalog: &Catalog, address: &str, choice: Option<&str>, files: &[PlainFile]) -> Result<()> {
    catalog.write(|session| {
        if is_settled(session)? {
            return Ok(());
        }
        session.execute("DELETE FROM hosts WHERE address = ?", params![address])?;
        session.execute("DELETE FROM offers WHERE host = ?", params![address])?;
        session.execute("INSERT INTO hosts VALUES (?, ?, NULL)", params![address, choice])?;
        for file in files {
            let offer = params![address, file.relative, file.hash, file.description];
            session.execute("INSERT INTO offers VALUES (?, ?, ?, ?)", offer)?;
        }
        Ok(())
    })
}

/// Returns what this host has to do. A refusal is recorded for all hosts, and so is the end of the first start.
pub(crate) fn verdict(catalog: &Catalog, address: &str, listed: &[String]) -> Result<Verdict> {
    catalog.write(|session| {
        if is_settled(session)? {
            return Ok(Verdict::Settled);
        }
        let hosts = rows(session, "SELECT address, choice, refusal FROM hosts", &[], |row| {
            let (address, choice, refusal) = (row.get(0)?, row.get(1)?, row.get(2)?);
            Ok(Host { address, choice, refusal })
        })?;
        if let Some(refusal) = hosts.iter().find(|host| host.address == address).and_then(|host| host.refusal.clone()) {
            return Ok(Verdict::Refuse(refusal));
        }
        let sql = "SELECT host, path, hash, description FROM offers WHERE path NOT IN (SELECT path FROM databases WHERE state = 'live') \
                   ORDER BY host";
        let offers = rows(session, sql, &[], |row| {
            let (host, path, hash, description) = (row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?);
            Ok(Offer { host, path, hash, description })
        })?;
        let verdict = decide(&hosts, &offers, listed);
        match &verdict {
            Verdict::Refuse(refusal) => drop(session.execute("UPDATE hosts SET refusal = ?", params![refusal])?),
            Verdict::Settled => session.execute_batch("UPDATE folder SET is_settled = 1; DELETE FROM hosts; DELETE FROM offers")?,
            _ => {}
        }
        Ok(verdict)
    })
}

/// Takes this host's report back after a refusal. Returns whether all other hosts have seen that refusal too.
pub(crate) fn leave(catalog: &Catalog, address: &str) -> Result<bool> {
    catalog.write(|session| {
        // Its offers stay, so that the operator's choice covers these files even if this host returns after the import.
        session.execute("DELETE FROM hosts WHERE address = ?", params![address])?;
        session.query_row("SELECT count(refusal) = 0 FROM hosts", &[], |row| row.get(0))
    })
}

pub(crate) fn is_settled(session: &Session) -> dqlitepy::Result<bool> {
    session.query_row("SELECT is_settled FROM folder", &[], |row| row.get(0))
}

fn decide(hosts: &[Host], offers: &[Offer], listed: &[String]) -> Verdict {
    // A host that was refused has to report again, because the operator may have changed its files.
    let hosts: Vec<&Host> = hosts.iter().filter(|host| host.refusal.is_none()).collect();
    let has_reported = |address: &String| hosts.iter().any(|host| host.address == *address);
    let mut choices = hosts.iter().filter_map(|host| host.choice.as_ref());
    let choice = choices.next();
    if let Some((one, other)) = choice.zip(choices.find(|other| Some(*other) != choice)) {
        return Verdict::Refuse(format!(
            "--import-from is {one} on one host and {other} on another. What to do: choose one"
        ));
    }
    let needed = choice.map_or(listed, std::slice::from_ref);
    let missing: Vec<String> = needed
        .iter()
        .filter(|address| !has_reported(address))
        .cloned()
        .collect();
    if !missing.is_empty() {
        return Verdict::Wait(missing);
    }
    let mut by_path: BTreeMap<&str, Vec<&Offer>> = BTreeMap::new();
    for offer in offers.iter().filter(|offer| has_reported(&offer.host)) {
        by_path.entry(&offer.path).or_default().push(offer);
    }
    let (mut importers, mut conflicts) = (BTreeMap::new(), Vec::new());
    for (path, offers) in by_path {
        let agreed = offers
            .first()
            .filter(|first| offers.iter().all(|offer| offer.hash == first.hash));
        match offers.iter().find(|offer| Some(&offer.host) == choice).or(agreed) {
            Some(winner) => drop(importers.insert(path.to_owned(), winner.host.clone())),
            None => {
                let versions: Vec<_> = offers
                    .iter()
                    .map(|it| format!("on {} ({})", it.host, it.description))
                    .collect();
                conflicts.push(format!("{path} {}", versions.join(", ")));
            }
        }
    }
    match (conflicts.is_empty(), importers.is_empty()) {
        (true, true) => Verdict::Settled,
        (true, false) => Verdict::Import(importers),
        (false, _) => Verdict::Refuse(format!(
            "the hosts have different files, so nothing was imported: {}. What to do: start again with --import-from and the \
             address of the host whose files count (with a configuration: `dqlitepy run --import-from ADDRESS`), or move \
             the others out of the folder. Every file is kept",
            conflicts.join("; ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts are "ADDRESS", "ADDRESS>CHOICE" or "ADDRESS!" after a refusal. Offers are "HOST:PATH:HASH".
    fn decided(hosts: &str, offers: &str) -> Verdict {
        let host = |text: &str| Host {
            address: text[..1].to_owned(),
            choice: text.split_once('>').map(|(_, choice)| choice.to_owned()),
            refusal: text.ends_with('!').then(String::new),
        };
        let offer = |text: &str| {
            let [host, path, hash] = [0, 1, 2].map(|at| text.split(':').nth(at).unwrap().to_owned());
            let description = String::new();
            Offer {
                host,
                path,
                hash,
                description,
            }
        };
        let hosts: Vec<_> = hosts.split_whitespace().map(host).collect();
        let offers: Vec<_> = offers.split_whitespace().map(offer).collect();
        decide(&hosts, &offers, &["a", "b", "c"].map(str::to_owned))
    }

    fn imports(pairs: &[(&str, &str)]) -> Verdict {
        Verdict::Import(
            pairs
                .iter()
                .map(|(path, host)| ((*path).to_owned(), (*host).to_owned()))
                .collect(),
        )
    }

    #[test]
    fn nothing_is_imported_before_all_agree_or_the_operator_chooses() {
        let refuses = |hosts, offers| matches!(decided(hosts, offers), Verdict::Refuse(_));
        assert_eq!(decided("a b", "a:x:1"), Verdict::Wait(vec!["c".to_owned()]));
        assert_eq!(decided("a b c!", "a:x:1 c:x:2"), Verdict::Wait(vec!["c".to_owned()]));
        assert_eq!(decided("a>c b", "a:x:1"), Verdict::Wait(vec!["c".to_owned()]));
        assert_eq!(decided("a b c", ""), Verdict::Settled);
        assert_eq!(
            decided("a b c", "a:x:1 b:x:1 c:y:2"),
            imports(&[("x", "a"), ("y", "c")])
        );
        assert!(refuses("a b c", "a:x:1 b:x:2 c:y:2"));
        assert_eq!(
            decided("a>b b", "a:x:1 a:y:1 b:x:2"),
            imports(&[("x", "b"), ("y", "a")])
        );
        assert!(refuses("a>c b c", "a:x:1 b:x:2"));
        assert!(refuses("a>a b>b c", ""));
    }
}
