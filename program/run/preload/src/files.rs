//! Replaces the C library's functions that delete, rename, link and truncate files. A call that may concern a replicated database goes to
//! `run`. Most others cost a few `stat` calls, and stay safe in a signal handler.

use std::ffi::{CString, OsStr, c_char, c_int, c_uint};
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process;
use std::time::SystemTime;

use libc::AT_FDCWD;

use crate::kernel::{self, fail, keeping_errno, system_call};
use crate::link::{self, COPY_PATIENCE, Errno, Link, Settings, unexpected};
use crate::names::{Kind, change_directory, refresh};
use crate::protocol::{self, Content, JOURNAL_REFUSAL, Message, Purpose, SQLITE_HEADER, TEMPORARY_PREFIX};
use crate::sqlite::text;
use crate::symbols::{guarded, is_own_call, replace};

/// Whether `run` has done the work. If not, the C library does it.
type Handled = Result<bool, Errno>;
/// Makes the program's call with the C library's function.
type Call<'a> = &'a dyn Fn() -> io::Result<()>;

/// Brings the folder up to date for `paths`, and lets `decide` handle the call or leave it to `call`.
///
/// # Safety
/// The paths are NULL or strings.
unsafe fn handle<const N: usize>(
    paths: [(c_int, *const c_char); N],
    call: impl Fn() -> c_int,
    decide: impl FnOnce([Name<'_>; N], Call<'_>) -> Handled,
) -> c_int {
    if is_own_call() {
        return call();
    }
    // SAFETY: the caller's promise.
    let handled = keeping_errno(|| unsafe {
        paths.iter().for_each(|(at, path)| refresh(*at, *path));
        let names = paths.map(|(at, path)| Name::new(at, path));
        if names[0].kind != Kind::Missing {
            names.iter().try_for_each(|name| protect_node(name.at, name.path))?;
        }
        guarded(Err(Errno(libc::EIO)), || decide(names, &|| succeeded(call().into())))
    });
    match handled {
        Ok(true) => 0,
        Ok(false) => call(),
        Err(Errno(errno)) => fail(errno) as c_int,
    }
}

replace! {
    fn unlink(path: *const c_char) -> c_int = |original| { handle([(AT_FDCWD, path)], || original(path), delete) }
    fn remove(path: *const c_char) -> c_int = |original| {
        match keeping_errno(|| Name::new(AT_FDCWD, path).kind) {
            Kind::Directory => change_directory(AT_FDCWD, path, false, || original(path)),
            _ => handle([(AT_FDCWD, path)], || original(path), delete),
        }
    }
    fn unlinkat(at: c_int, path: *const c_char, flags: c_int) -> c_int = |original| {
        let call = || original(at, path, flags);
        if flags == 0 { handle([(at, path)], call, delete) } else { change_directory(at, path, false, call) }
    }
    fn rename(from: *const c_char, to: *const c_char) -> c_int = |original| {
        handle([(AT_FDCWD, from), (AT_FDCWD, to)], || original(from, to), |names, call| relocate(names, 0, call))
    }
    fn renameat(from_at: c_int, from: *const c_char, to_at: c_int, to: *const c_char) -> c_int = |original| {
        handle([(from_at, from), (to_at, to)], || original(from_at, from, to_at, to), |names, call| relocate(names, 0, call))
    }
    fn renameat2(from_at: c_int, from: *const c_char, to_at: c_int, to: *const c_char, flags: c_uint) -> c_int = |original| {
        let call = || original(from_at, from, to_at, to, flags);
        handle([(from_at, from), (to_at, to)], call, |names, call| relocate(names, flags, call))
    }
    fn link(from: *const c_char, to: *const c_char) -> c_int = |original| {
        handle([(AT_FDCWD, from), (AT_FDCWD, to)], || original(from, to), |[from, _], _| refuse_database(from))
    }
    fn linkat(from_at: c_int, from: *const c_char, to_at: c_int, to: *const c_char, flags: c_int) -> c_int = |original| {
        handle([(from_at, from), (to_at, to)], || original(from_at, from, to_at, to, flags), |[from, _], _| refuse_database(from))
    }
    fn truncate | truncate64(path: *const c_char, size: libc::off_t) -> c_int = |original| {
        handle([(AT_FDCWD, path)], || original(path, size), |[name], _| refuse_database(name))
    }
}

/// A path as the program has given it, with the descriptor of the directory at which it begins.
#[derive(Clone, Copy)]
struct Name<'a> {
    at: c_int,
    path: &'a Path,
    kind: Kind,
    /// The kernel refuses the path, for example because it is too long.
    is_refused: bool,
}

impl Name<'_> {
    /// Looks at the file.
    ///
    /// # Safety
    /// `path` is NULL or a string that outlives the result.
    unsafe fn new(at: c_int, path: *const c_char) -> Self {
        let found = kernel::status(at, path, libc::AT_SYMLINK_NOFOLLOW);
        // SAFETY: the caller's promise.
        let path = Path::new(OsStr::from_bytes(unsafe { text(path) }.unwrap_or_default().to_bytes()));
        let kind = Kind::of(&found);
        let is_refused = found.is_err_and(|errno| errno != libc::ENOENT);
        Self {
            at,
            path,
            kind,
            is_refused,
        }
    }

    /// Returns the absolute path and the one relative to the folder, if it is below the folder.
    fn below(self, settings: &Settings) -> Option<(PathBuf, String)> {
        let path = resolve(self.at, self.path)?;
        let relative = path.strip_prefix(&settings.folder).ok()?.to_str()?.to_owned();
        Some((path, relative))
    }
}

/// Makes a path absolute, and resolves the symbolic links of its parent. Returns None if the parent does not exist.
pub(crate) fn resolve(at: c_int, path: &Path) -> Option<PathBuf> {
    let start = match at {
        AT_FDCWD => PathBuf::from("."),
        _ => PathBuf::from(format!("/proc/self/fd/{at}")),
    };
    Some(
        fs::canonicalize(start.join(path.parent()?))
            .ok()?
            .join(path.file_name()?),
    )
}

/// Checks that this process may create and delete `path`. `run` does that in its place, and may have more rights.
pub(crate) fn is_writable(path: &Path) -> io::Result<()> {
    let parent = c_path(path.parent().unwrap_or(path))?;
    // SAFETY: the path is a string.
    succeeded(unsafe { libc::faccessat(AT_FDCWD, parent.as_ptr(), libc::W_OK | libc::X_OK, libc::AT_EACCESS) }.into())
}

/// Fails if this user lacks a right to a database's placeholder. SQLite never opens that file, so the kernel checks nothing.
pub(crate) fn check_right(path: &Path, right: c_int) -> Result<(), Errno> {
    let path = c_path(path)?;
    // SAFETY: the path is a string.
    match succeeded(unsafe { libc::faccessat(AT_FDCWD, path.as_ptr(), right, libc::AT_EACCESS) }.into()) {
        Err(error) if error.raw_os_error() == Some(libc::EACCES) => Err(Errno(libc::EACCES)),
        _ => Ok(()),
    }
}

/// Refuses to change a file of a data directory that lies in the folder. A program that empties its folder, or restores a copy
/// of it, would otherwise destroy this host's copy of all databases, and on a single host nothing could undo that.
#[inline(never)]
pub(crate) fn protect_node(at: c_int, path: &Path) -> Result<(), Errno> {
    let Some((settings, directory)) = link::loaded().and_then(|it| Some((it, it.inner_directory?))) else {
        return Ok(());
    };
    let mut buffer: kernel::PathBuffer = [0; _];
    let parent = path.parent().unwrap_or(path).as_os_str().as_bytes();
    let room = buffer.get_mut(..=parent.len()).and_then(<[u8]>::split_last_mut);
    room.into_iter().for_each(|(_, room)| room.copy_from_slice(parent));
    let found = kernel::status(at, buffer.as_ptr().cast(), libc::AT_EMPTY_PATH);
    if !found.is_ok_and(|it| (it.st_dev, it.st_ino) == directory) {
        return Ok(());
    }
    let message = format!(
        "{} belongs to the node, and was not changed. What to do: leave its directory out, or move it out of the folder and name it with --dir",
        path.display()
    );
    Err(guarded(Errno(libc::EPERM), || settings.refuse(libc::EPERM, &message)))
}

fn delete([name]: [Name<'_>; 1], call: Call<'_>) -> Handled {
    let settings = link::settings().filter(|_| matches!(name.kind, Kind::Placeholder | Kind::Sqlite));
    let Some((settings, (path, relative))) = settings.and_then(|it| Some((it, name.below(it)?))) else {
        return Ok(false);
    };
    is_writable(&path)?;
    let request = Message::Remove(relative);
    let answer = match name.kind {
        Kind::Placeholder => settings.ask(&request, None)?,
        _ => match settings.ask_if_running(&request) {
            Some(answer) => answer?,
            None if has_sqlite_header(&path) => settings.ask(&request, None)?,
            None => return Ok(false),
        },
    };
    match answer {
        (Message::Call, mut link) => outcome(&report(&mut link, call())?),
        (reply, _) => outcome(&reply),
    }
}

/// Tells `run` the result of a step that it has asked for, and returns its next message.
fn report(link: &mut Link, result: io::Result<()>) -> Result<Message, Errno> {
    let refused = |error| Message::Refused {
        errno: Errno::from(error).0,
        message: String::new(),
    };
    result
        .map_or_else(refused, |()| Message::Done)
        .send(link)
        .map_err(|_| Errno(libc::EIO))?;
    link.receive()
}

fn refuse_database(name: Name<'_>) -> Handled {
    if name.kind == Kind::Placeholder {
        alias(name)
    } else {
        Ok(false)
    }
}

fn alias(name: Name<'_>) -> Handled {
    match link::settings().and_then(|it| Some((it, name.below(it)?))) {
        Some((settings, (_, relative))) => outcome(&settings.ask(&Message::Alias(relative), None)?.0),
        None => Ok(false),
    }
}

fn outcome(reply: &Message) -> Handled {
    match reply {
        Message::Pass => Ok(false),
        Message::Done => Ok(true),
        _ => Err(unexpected()),
    }
}

/// Moves a WAL or a hot journal into the folder, and has it imported with its file. A database in use would ignore it.
fn move_journal(from: Name<'_>, to: Name<'_>, call: Call<'_>) -> Handled {
    if to.path.to_str().and_then(protocol::journal_database).is_some()
        && let Some(settings) = link::settings()
        && let Some((target, path)) = to.below(settings)
        && let Some(database) = protocol::journal_database(&path)
        && resolve(from.at, from.path).is_some_and(|source| protocol::is_hot_journal(&source))
    {
        if let (Message::Descriptor, _) = settings.ask(&Message::Look(database.to_owned(), Purpose::Read), None)? {
            return Err(settings.refuse(libc::EPERM, &format!("writing {path}: {JOURNAL_REFUSAL}")));
        }
        call()?;
        let inode = fs::symlink_metadata(target)?.ino();
        return settings
            .ask(&Message::Written { path, inode }, Some(COPY_PATIENCE))
            .map(|_| true);
    }
    Ok(false)
}

fn relocate([from, to]: [Name<'_>; 2], flags: c_uint, call: Call<'_>) -> Handled {
    if move_journal(from, to, call)? {
        return Ok(true);
    }
    let may_hold_data = |name: Name<'_>| !matches!(name.kind, Kind::Missing | Kind::Other);
    if flags & !libc::RENAME_NOREPLACE != 0 {
        return [from, to]
            .into_iter()
            .filter(|name| may_hold_data(*name))
            .try_fold(false, |_, name| alias(name));
    }
    let replaces = flags == 0;
    let needs_directory = to.path.as_os_str().as_bytes().ends_with(b"/");
    let fails = from.kind == Kind::Missing
        || from.is_refused
        || to.is_refused
        || (needs_directory && from.kind != Kind::Directory)
        || (to.kind != Kind::Missing && (!replaces || (from.kind == Kind::Directory) != (to.kind == Kind::Directory)));
    let Some(settings) = link::settings().filter(|_| !fails && (may_hold_data(from) || may_hold_data(to))) else {
        return Ok(false);
    };
    let (Some(source), Some(target)) = (resolve(from.at, from.path), resolve(to.at, to.path)) else {
        return Ok(false);
    };
    // A name that is not UTF-8 has no database, and can get none.
    let inside = |name: Name<'_>| name.below(settings).map(|(_, relative)| relative);
    let holds_folder = from.kind == Kind::Directory && settings.folder.starts_with(&source);
    let (relative_source, relative_target) = (holds_folder.then(String::new).or_else(|| inside(from)), inside(to));
    if source == target || (relative_source.is_none() && relative_target.is_none()) {
        return Ok(false);
    }
    is_writable(&source).and_then(|()| is_writable(&target))?;
    let content = match from.kind {
        Kind::Placeholder => Content::Placeholder,
        Kind::Directory => Content::Directory,
        _ if relative_target.is_some() && has_sqlite_header(&source) => Content::Sqlite,
        _ => Content::Other,
    };
    // The kernel refuses this, and `mv` then copies the file.
    let device = |path: &Path| Some(path.parent()?.metadata().ok()?.dev());
    if content != Content::Placeholder && !holds_folder && device(&source) != device(&target) {
        return Ok(false);
    }
    let request = Message::Rename {
        from: relative_source,
        to: relative_target,
        replaces,
        content,
    };
    let (mut draft, mut flags, model) = (None, flags, fs::symlink_metadata(&source));
    let (mut reply, mut link) = settings.ask(&request, Some(COPY_PATIENCE))?;
    loop {
        reply = match reply {
            Message::SendFile => send_database(settings, &mut link, &source)?,
            Message::File(size) => {
                let model = model.as_ref().map_err(|_| Errno(libc::ENOENT))?;
                draft = Some(Draft::receive(&mut link, size, &target, model)?);
                report(&mut link, Ok(()))?
            }
            // A second draft replaces the first.
            Message::Call => report(
                &mut link,
                draft
                    .take()
                    .map_or_else(call, |it| it.rename(&target, std::mem::take(&mut flags))),
            )?,
            _ => return outcome(&reply),
        };
    }
}

pub(crate) fn has_sqlite_header(path: &Path) -> bool {
    let mut header = [0; SQLITE_HEADER.len()];
    fs::symlink_metadata(path).is_ok_and(|found| found.is_file())
        && File::open(path)
            .and_then(|mut file| file.read_exact(&mut header))
            .is_ok()
        && &header == SQLITE_HEADER
}

/// A database that leaves the replicated paths, as a plain file under a temporary name.
struct Draft(PathBuf);

impl Draft {
    /// The file gets the permissions of `model`, and its owner if this user may.
    fn receive(link: &mut Link, size: u64, target: &Path, model: &Metadata) -> io::Result<Self> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let path = target.with_file_name(format!("{TEMPORARY_PREFIX}{}-{now}", process::id()));
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        let draft = Self(path);
        protocol::copy(link, &mut file, size)?;
        let _ = fchown(&file, Some(model.uid()), Some(model.gid())).or_else(|_| fchown(&file, None, Some(model.gid())));
        // Some file systems have no permissions.
        let _ = file.set_permissions(model.permissions());
        file.sync_all().map(|()| draft)
    }

    fn rename(self, target: &Path, flags: c_uint) -> io::Result<()> {
        let (from, to) = (c_path(&self.0)?, c_path(target)?);
        // SAFETY: the paths are strings.
        succeeded(unsafe { system_call!(SYS_renameat2, AT_FDCWD, from.as_ptr(), AT_FDCWD, to.as_ptr(), flags) })?;
        File::open(target.parent().unwrap_or(target))?.sync_all()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Sends a plain SQLite file that gets a replicated path, and returns the next message.
fn send_database(settings: &'static Settings, link: &mut Link, source: &Path) -> Result<Message, Errno> {
    for suffix in ["-wal", "-journal"] {
        let mut part = source.as_os_str().to_owned();
        part.push(suffix);
        // A journal that begins with zeros is that of a finished transaction.
        let mut first = [0];
        if File::open(&part).and_then(|mut file| file.read(&mut first)).is_ok() && first != [0] {
            let message = format!(
                "{} was not renamed, because {} holds a part of its data. What to do: close the database first",
                source.display(),
                part.display()
            );
            return Err(settings.refuse(libc::EBUSY, &message));
        }
    }
    let mut file = File::open(source)?;
    // The file may stay in the folder, and a power failure must not make it differ from its database.
    file.sync_all()?;
    let found = file.metadata()?;
    let upload = Message::Upload {
        size: found.len(),
        mode: found.mode(),
        stamp: protocol::stamp(&file, &found),
    };
    upload
        .send(link)
        .and_then(|()| protocol::copy(&mut file, link, found.len()))
        .map_err(|_| Errno(libc::EIO))?;
    link.receive()
}

fn c_path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

fn succeeded(result: libc::c_long) -> io::Result<()> {
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
