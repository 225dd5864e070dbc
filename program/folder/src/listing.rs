//! Lists the databases. A running `run` answers through its own socket, which works even if the node takes no more clients.

use std::io::{BufReader, BufWriter, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use dqlitepy_base::failure::Result;

use crate::catalog::Catalog;
use crate::protocol::Message;
use crate::record::Record;
use crate::refusal::Answer;

/// Without a leader, the caller's own connection gives the better error.
const PATIENCE: Duration = Duration::from_secs(10);

/// A path, its database, and the time of its deletion or "".
pub type Listed = [String; 3];

pub fn list(catalog: &Catalog) -> Result<Vec<Listed>> {
    let live = catalog
        .live()?
        .into_iter()
        .map(|(path, name)| [path, name, String::new()]);
    Ok(live
        .chain(catalog.deleted()?.into_iter().map(|it| [it.path, it.name, it.time]))
        .collect())
}

/// Asks the `run` of this record. Returns None if it does not answer.
pub fn list_served(record: &Record) -> Option<Vec<Listed>> {
    let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(&record.socket).ok()?).ok()?;
    rustix::net::sockopt::socket_peercred(&stream)
        .ok()
        .filter(|peer| peer.uid.as_raw() == record.user)?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    Message::Token(record.token.clone()).send(&mut stream).ok()?;
    Message::List.send(&mut stream).ok()?;
    let (mut stream, mut all) = (BufReader::new(stream), Vec::new());
    loop {
        match Message::receive(&mut stream).ok()? {
            Message::Listed(listed) => all.push(listed),
            last => return (last == Message::Done).then_some(all),
        }
    }
}

pub(crate) fn send(catalog: &Catalog, stream: &UnixStream) -> Answer<Message> {
    let mut stream = BufWriter::new(stream);
    for listed in list(catalog)? {
        Message::Listed(listed).send(&mut stream)?;
    }
    stream.flush()?;
    Ok(Message::Done)
}
