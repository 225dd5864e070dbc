//! Downloads a whole database with one DUMP request. This is the fallback for leaders that do not support page requests:
//! go-dqlite.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use crate::client::Incoming;
use crate::db::backup::Task;
use crate::db::backup::scratch::{create, with_ending};
use crate::db::session::failure::failure;
use crate::engine::sqlite::{Access, SqliteFile};
use crate::error::{Error, Result};
use crate::wire::{Files, Malformed, Piece, Request, Response};

/// The error code that a leader running this library returns if the database is too large to send.
const TOO_BIG: u64 = 18;

/// The maximum number of bytes to read from an error response.
const MESSAGE: u64 = 1 << 20;

/// Downloads the database into `file`, which is the open file at `path`.
pub(super) fn receive(task: &mut Task<'_>, path: &Path, file: File) -> Result<()> {
    let mut copy = Copy {
        path,
        writing: file,
        files: 0,
    };
    task.catch_up()?;
    let name = task.own.database().to_owned();
    let request = Request::Dump { name: name.as_bytes() };
    // The leader keeps a buffer as large as the database until the connection ends, so it ends here.
    let mut conn = task.take_connection()?;
    let began = conn.begin(&request, task.deadline());
    let mut incoming = began.map_err(|broken| task.broken(broken))?;
    let total = incoming.header().body_len();
    let Some(mut files) = Files::new(incoming.header()) else {
        return Err(refusal(task, &mut incoming, &name));
    };
    let mut done = 0;
    task.watch.at(done, total)?;
    while done < total {
        let mut bytes = incoming.piece(task.deadline()).map_err(|broken| task.broken(broken))?;
        done += bytes.len() as u64;
        while let Some(piece) = files.next(&mut bytes).map_err(|fault| garbled(&fault))? {
            copy.take(&piece)?;
        }
        task.watch.at(done, total)?;
    }
    if files.is_complete() {
        return merge_wal(path);
    }
    Err(Error::internal("the leader sent less than the whole database"))
}

fn garbled(fault: &Malformed) -> Error {
    Error::internal(format!("the answer to DUMP makes no sense: {fault}"))
}

/// Reads a response to DUMP that does not contain the database's files, and converts it to an error.
fn refusal(task: &Task<'_>, incoming: &mut Incoming<'_>, name: &str) -> Error {
    let header = incoming.header();
    let mut body = Vec::new();
    while (body.len() as u64) < header.body_len().min(MESSAGE) {
        match incoming.piece(task.deadline()) {
            Ok(bytes) => body.extend_from_slice(bytes),
            Err(broken) => return task.broken(broken),
        }
    }
    match Response::decode(header, &body) {
        Ok(Response::Failure { code: TOO_BIG, .. }) => Error::sql(
            TOO_BIG as i32,
            format!("the database {name:?} is larger than 2 GiB, more than the engine can send in one piece"),
        ),
        Ok(Response::Failure { code, message }) => failure(code, &String::from_utf8_lossy(message)),
        Ok(other) => Error::internal(format!("DUMP was answered with {}", other.name())),
        Err(fault) => garbled(&fault),
    }
}

/// Merges the WAL file into the database at `path`. Older dqlite versions send a WAL along with the database.
fn merge_wal(path: &Path) -> Result<()> {
    // Nobody else uses the file, and it is synced as a whole at the end. Its schema need not be readable.
    SqliteFile::open(path, Access::Own)?.run(
        "PRAGMA writable_schema = ON; PRAGMA locking_mode = EXCLUSIVE; PRAGMA synchronous = OFF; PRAGMA journal_mode = DELETE",
    )
}

/// Writes the files of a dump response to disk.
struct Copy<'a> {
    path: &'a Path,
    writing: File,
    files: usize,
}

impl Copy<'_> {
    fn take(&mut self, piece: &Piece<'_>) -> Result<()> {
        match piece {
            Piece::File { size, .. } => {
                self.files += 1;
                match self.files {
                    1 => Ok(()),
                    2 if *size == 0 => Ok(()),
                    2 => {
                        self.writing = create(&with_ending(self.path, "-wal"))?;
                        Ok(())
                    }
                    _ => Err(Error::internal("the leader sent more than a database and its WAL")),
                }
            }
            Piece::Content(bytes) => (self.writing.write_all(bytes))
                .map_err(|error| Error::internal(format!("writing {}: {error}", self.path.display()))),
        }
    }
}
