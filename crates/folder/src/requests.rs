//! Opens, deletes and renames databases for the preloaded library, as the file system would do it with files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::catalog::Renamed;
use crate::error::Error;
use crate::folder::{Change, Folder};
use crate::placeholder::Found;
use crate::plain::{self, COPY_STEP};
use crate::protocol::{self, Content, Message};
use crate::rule::is_relative;

/// The `errno` for the program, and a message unless the error is an ordinary one.
pub(crate) struct Refusal(pub(crate) i32, pub(crate) String);

type Answer<T = Message> = Result<T, Refusal>;

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self(libc::EIO, error.message)
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self(error.raw_os_error().unwrap_or(libc::EIO), error.to_string())
    }
}

fn ordinary(errno: i32) -> Refusal {
    Refusal(errno, String::new())
}

/// Returns the name of the path's database, or None if SQLite is to open the file itself.
pub(crate) fn open(folder: &Folder, path: &str, creates: bool) -> Answer<Option<String>> {
    if !folder.covers(path) {
        return Ok(None);
    }
    let known = folder.catalog.find(path)?;
    if known.is_some() && known == folder.placed(path) && folder.is_intact(path) {
        return Ok(known);
    }
    let change = folder.change();
    let known = folder.catalog.find(path)?;
    let refuse = |why: &str| Err(Refusal(libc::EINVAL, format!("{} {why}", folder.display(path))));
    match change.sync_path(path, known.as_deref())? {
        Found::Own => return Ok(known),
        Found::Missing if !creates => return Err(ordinary(libc::ENOENT)),
        Found::Missing | Found::Empty => {
            change.sync_path(path, Some(&folder.catalog.create(path)?))?;
        }
        Found::Sqlite => change.adopt(path)?,
        Found::Copy => {
            return refuse(
                "is a copy of a placeholder, or was made with another --databases, and holds no data. What to do: correct \
             --databases, or delete the copy",
            );
        }
        Found::Foreign => return refuse("is a placeholder of another cluster. What to do: delete it"),
        Found::Other if known.is_some() => return refuse("hides a replicated database. What to do: move it away"),
        // It has the size of a database, and a SQLite with encryption would use it.
        Found::Other
            if fs::metadata(folder.rule.path(path)).is_ok_and(|it| it.is_file() && it.len().is_multiple_of(512)) =>
        {
            return refuse(
                "is encrypted or no database, so it cannot be replicated. What to do: keep it local with --except",
            );
        }
        // A marker works as usual, and anything else is "not a database".
        Found::Other => return Ok(None),
    }
    folder.placed(path).map(Some).ok_or_else(|| ordinary(libc::EEXIST))
}

pub(crate) fn remove(folder: &Folder, path: &str) -> Answer {
    if !folder.covers(path) {
        return Ok(Message::Pass);
    }
    Ok(if delete(folder, &folder.change(), path)? {
        Message::Done
    } else {
        Message::Pass
    })
}

/// Returns whether the path had a database.
fn delete(folder: &Folder, change: &Change<'_>, path: &str) -> Answer<bool> {
    if folder.catalog.delete(path)?.is_none() {
        return Ok(false);
    }
    log_deletion(folder, path);
    change.sync_path(path, None)?;
    Ok(true)
}

fn log_deletion(folder: &Folder, path: &str) {
    let directory = folder.rule.directory.display();
    folder.host.info(&format!(
        "the database {path} was deleted; `dqlitepy folder undelete {directory} {path}` brings it back"
    ));
}

/// Refuses a second name for a database, and an exchange of names: neither can be replicated.
pub(crate) fn alias(folder: &Folder, path: &str) -> Answer {
    let below = format!("{path}/");
    if !folder
        .catalog
        .live()?
        .keys()
        .any(|live| live == path || live.starts_with(&below))
    {
        return Ok(Message::Pass);
    }
    let message = format!(
        "{} is replicated, so it can neither get a hard link nor be exchanged",
        folder.display(path)
    );
    Err(Refusal(libc::EPERM, message))
}

/// A rename. Its paths are None outside the folder.
pub(crate) struct Rename<'a> {
    pub(crate) from: Option<&'a str>,
    pub(crate) to: Option<&'a str>,
    pub(crate) replaces: bool,
    pub(crate) content: Content,
}

pub(crate) fn rename(folder: &Folder, request: &Rename<'_>, link: &mut (impl Read + Write)) -> Answer {
    if request
        .from
        .is_some_and(|from| !is_relative(from) || folder.rule.directory.starts_with(folder.rule.path(from)))
    {
        return Err(Refusal(
            libc::EBUSY,
            "the replicated folder and the data directory cannot move while in use".to_owned(),
        ));
    }
    if let Some(from) = request
        .from
        .filter(|from| fs::symlink_metadata(folder.rule.path(from)).is_ok_and(|it| it.is_dir()))
    {
        return rename_directory(folder, from, request);
    }
    let [from, to] = [request.from, request.to].map(|end| end.filter(|path| folder.covers(path)));
    let from = from.filter(|_| request.content == Content::Placeholder);
    let source = from.map(|from| folder.catalog.find(from)).transpose()?.flatten();
    match (from.zip(source), to) {
        (Some((from, _)), Some(to)) => rename_database(folder, from, to, request.replaces),
        (Some((from, database)), None) => move_out(folder, from, &database, link),
        (None, Some(to)) if request.content == Content::Sqlite => move_in(folder, to, request.replaces, link),
        (None, Some(to)) if folder.catalog.find(to)?.is_some() => match request.content {
            _ if !request.replaces => Err(ordinary(libc::EEXIST)),
            Content::Placeholder => Err(Refusal(
                libc::EINVAL,
                format!(
                    "{} was not replaced, because the new file is a copy of a placeholder and holds no data",
                    folder.display(to)
                ),
            )),
            _ => delete(folder, &folder.change(), to).map(|_| Message::Pass),
        },
        (None, _) => Ok(Message::Pass),
    }
}

fn rename_database(folder: &Folder, from: &str, to: &str, replaces: bool) -> Answer {
    let change = folder.change();
    match folder.catalog.rename(from, to, replaces)? {
        Renamed::NoSource => Err(ordinary(libc::ENOENT)),
        Renamed::TargetExists => Err(ordinary(libc::EEXIST)),
        Renamed::Done { name, replaced } => {
            if replaced {
                log_deletion(folder, to);
            }
            change.place(to, &name, true, &folder.rule.path(from))?;
            change.sync_path(from, None)?;
            Ok(Message::Done)
        }
    }
}

fn rename_directory(folder: &Folder, from: &str, request: &Rename<'_>) -> Answer {
    let mut change = folder.change();
    let live = folder.catalog.live()?;
    let below = |directory: &str| -> Vec<&str> {
        let rests = live.keys().filter_map(|path| path.strip_prefix(directory));
        rests.filter(|rest| rest.starts_with('/')).collect()
    };
    let rests = below(from);
    if rests.is_empty() {
        return Ok(Message::Pass);
    }
    let Some(to) = request
        .to
        .filter(|to| rests.iter().all(|rest| folder.rule.covers(&format!("{to}{rest}"))))
    else {
        // Not EXDEV, after which `mv` would copy the placeholders.
        let message = format!(
            "{} has replicated databases, so it cannot move to a place that is not replicated. What to do: move them one by one",
            folder.display(from)
        );
        return Err(Refusal(libc::EPERM, message));
    };
    if !below(to).is_empty() {
        return Err(ordinary(libc::ENOTEMPTY));
    }
    let (source, target) = (folder.rule.path(from), folder.rule.path(to));
    // This process may have more rights than the program, so it follows no symbolic link.
    if [&source, &target]
        .iter()
        .any(|path| path.parent().and_then(|it| it.canonicalize().ok()).as_deref() != path.parent())
    {
        return Err(ordinary(libc::ELOOP));
    }
    // The file system goes first here, because it has its own reasons to refuse. A crash leaves harmless copies of placeholders.
    let flags = if request.replaces {
        RenameFlags::empty()
    } else {
        RenameFlags::NOREPLACE
    };
    renameat_with(CWD, &source, CWD, &target, flags).map_err(|errno| ordinary(errno.raw_os_error()))?;
    folder
        .catalog
        .rename_directory(from, to)
        .inspect_err(|_| drop(fs::rename(&target, &source)))?;
    for rest in rests {
        change.forget(&format!("{from}{rest}"));
    }
    change.sync(&BTreeSet::new())?;
    Ok(Message::Done)
}

/// Sends a database to the library, which stores it as a plain file. Only then is it deleted.
fn move_out(folder: &Folder, from: &str, database: &str, link: &mut (impl Read + Write)) -> Answer {
    let scratch = plain::scratch(&folder.rule.directory)?;
    let (session, dump) = (folder.catalog.session(database)?, scratch.path().join("dump"));
    let version = session.database_version().map_err(Error::from)?;
    session
        .set_timeout(COPY_STEP)
        .and_then(|()| session.dump(&dump))
        .map_err(Error::from)?;
    let mut file = File::open(&dump)?;
    let size = file.metadata()?.len();
    Message::File(size).send(link)?;
    protocol::copy(&mut file, link, size)?;
    if Message::receive(link)? != Message::Done {
        return Err(protocol::unexpected().into());
    }
    let change = folder.change();
    if folder.catalog.find(from)?.as_deref() == Some(database) {
        delete(folder, &change, from)?;
    }
    if session.database_version().ok() != Some(version) {
        folder.alarms.warn(format!(
            "{from} may have changed while it was moved out of the folder, so the file may lack the last commits. The deleted \
             database has them: see `dqlitepy folder list`"
        ));
    }
    Ok(Message::Done)
}

/// Imports the SQLite file that the library sends. The library deletes it afterwards.
fn move_in(folder: &Folder, to: &str, replaces: bool, link: &mut (impl Read + Write)) -> Answer {
    Message::SendFile.send(link)?;
    let Message::File(size) = Message::receive(link)? else {
        return Err(protocol::unexpected().into());
    };
    let scratch = plain::scratch(&folder.rule.directory)?;
    let copy = scratch.path().join("copy");
    protocol::copy(link, &mut File::create_new(&copy)?, size)?;
    let change = folder.change();
    let finish = |name: &str| {
        let is_done = folder.catalog.finish_import(name, to, None, replaces)?;
        if is_done {
            if folder.placed(to).is_some() {
                log_deletion(folder, to);
            }
            change.place(to, name, true, &folder.rule.path(to))?;
        }
        Ok(is_done)
    };
    match change.import(to, &copy, finish)? {
        true => Ok(Message::Done),
        false => Err(ordinary(libc::EEXIST)),
    }
}
