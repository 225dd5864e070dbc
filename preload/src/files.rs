//! Replaces the C library's functions that delete, rename and link files. A call that may concern a replicated database goes to
//! `run`. Most others cost two `stat` calls, and stay safe in a signal handler.

use std::ffi::{CString, OsStr, c_char, c_int, c_uint};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process;
use std::time::SystemTime;

use libc::AT_FDCWD;

use crate::link::{self, COPY_PATIENCE, Errno, Link, Settings, unexpected};
use crate::protocol::{self, Content, DEFAULT_DIRECTORY, Message, PLACEHOLDER_SIZE, SQLITE_HEADER, TEMPORARY_PREFIX};
use crate::sqlite::text;
use crate::symbols::{Original, function, guarded};

/// Whether `run` has done the work. If not, the C library does it.
type Handled = Result<bool, Errno>;

/// Exports each function. Its body decides about the call, and the C library's function runs if it returns `Ok(false)`.
macro_rules! replace {
    ($($original:ident = $symbol:literal fn $name:ident($($argument:ident: $type:ty),*) $body:block)*) => {
        $(
            static $original: Original = Original::new($symbol);

            /// Replaces the C library's function of this name.
            ///
            /// # Safety
            /// As for that function.
            #[unsafe(no_mangle)]
            pub(crate) unsafe extern "C" fn $name($($argument: $type),*) -> c_int {
                // SAFETY: the paths are NULL or strings, the original has this type, and errno belongs to this thread.
                unsafe {
                    let before = *libc::__errno_location();
                    let handled = guarded(Err(Errno(libc::EIO)), || $body);
                    *libc::__errno_location() = before;
                    let Errno(errno) = match (handled, $original.get()) {
                        (Ok(true), _) => return 0,
                        (Ok(false), Some(original)) => {
                            return function::<unsafe extern "C" fn($($type),*) -> c_int>(original)($($argument),*);
                        }
                        (Ok(false), None) => Errno(libc::ENOSYS),
                        (Err(errno), _) => errno,
                    };
                    *libc::__errno_location() = errno;
                    -1
                }
            }
        )*

        pub(crate) fn find_originals() {
            $($original.get();)*
        }
    };
}

replace! {
    UNLINK = c"unlink" fn unlink(path: *const c_char) { delete(Name::new(AT_FDCWD, path)) }
    REMOVE = c"remove" fn remove(path: *const c_char) { delete(Name::new(AT_FDCWD, path)) }
    UNLINKAT = c"unlinkat" fn unlinkat(at: c_int, path: *const c_char, flags: c_int) {
        if flags == 0 { delete(Name::new(at, path)) } else { Ok(false) }
    }
    RENAME = c"rename" fn rename(from: *const c_char, to: *const c_char) {
        relocate(Name::new(AT_FDCWD, from), Name::new(AT_FDCWD, to), 0)
    }
    RENAMEAT = c"renameat" fn renameat(from_at: c_int, from: *const c_char, to_at: c_int, to: *const c_char) {
        relocate(Name::new(from_at, from), Name::new(to_at, to), 0)
    }
    RENAMEAT2 = c"renameat2" fn renameat2(from_at: c_int, from: *const c_char, to_at: c_int, to: *const c_char, flags: c_uint) {
        relocate(Name::new(from_at, from), Name::new(to_at, to), flags)
    }
    LINK = c"link" fn link(from: *const c_char, to: *const c_char) { hard_link(Name::new(AT_FDCWD, from)) }
    LINKAT = c"linkat" fn linkat(from_at: c_int, from: *const c_char, to_at: c_int, to: *const c_char, flags: c_int) {
        hard_link(Name::new(from_at, from))
    }
}

/// What a file may be, judged by its type and size.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Missing,
    Placeholder,
    Sqlite,
    Directory,
    Other,
}

/// A path as the program has given it, with the descriptor of the directory at which it begins.
#[derive(Clone, Copy)]
struct Name<'a> {
    at: c_int,
    path: &'a Path,
    kind: Kind,
    device: Option<libc::dev_t>,
}

impl Name<'_> {
    /// Looks at the file.
    ///
    /// # Safety
    /// `path` is NULL or a string that outlives the result.
    unsafe fn new(at: c_int, path: *const c_char) -> Self {
        // SAFETY: the caller's promise, and zeros are a valid `stat`.
        let (bytes, found) = unsafe {
            let mut found: libc::stat = std::mem::zeroed();
            let exists = !path.is_null() && libc::fstatat(at, path, &raw mut found, libc::AT_SYMLINK_NOFOLLOW) == 0;
            (text(path).unwrap_or_default().to_bytes(), exists.then_some(found))
        };
        let kind = match found.map(|found| (found.st_mode & libc::S_IFMT, found.st_size.unsigned_abs())) {
            None => Kind::Missing,
            Some((libc::S_IFDIR, _)) => Kind::Directory,
            Some((libc::S_IFREG, PLACEHOLDER_SIZE)) => Kind::Placeholder,
            Some((libc::S_IFREG, size)) if size > 0 && size.is_multiple_of(512) => Kind::Sqlite,
            Some(_) => Kind::Other,
        };
        let path = Path::new(OsStr::from_bytes(bytes));
        let device = found.map(|found| found.st_dev);
        Self { at, path, kind, device }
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

/// Returns whether the file is in the folder and has the size of a placeholder.
///
/// # Safety
/// `path` is NULL or a string.
pub(crate) unsafe fn is_placeholder(path: *const c_char) -> bool {
    // SAFETY: the caller's promise.
    let name = unsafe { Name::new(AT_FDCWD, path) };
    name.kind == Kind::Placeholder && link::settings().is_some_and(|settings| name.below(settings).is_some())
}

/// Refuses to delete a file of a data directory that lies in the folder. A program that empties its folder would otherwise
/// destroy this host's copy of all databases, and on a single host nothing could undo that.
fn protect_node(name: Name<'_>) -> Result<(), Errno> {
    let settings = link::settings().filter(|_| name.kind != Kind::Missing);
    let Some((settings, directory)) = settings.and_then(|it| Some((it, it.inner_directory?))) else {
        return Ok(());
    };
    // On the stack, for signal handlers.
    let mut buffer = [0; libc::PATH_MAX as usize];
    let parent = name.path.parent().unwrap_or(name.path).as_os_str().as_bytes();
    let room = buffer.get_mut(..=parent.len()).and_then(<[u8]>::split_last_mut);
    room.into_iter().for_each(|(_, room)| room.copy_from_slice(parent));
    // SAFETY: the buffer holds a string, and zeros are a valid `stat`.
    let is_inside = unsafe {
        let mut found: libc::stat = std::mem::zeroed();
        libc::fstatat(name.at, buffer.as_ptr().cast(), &raw mut found, libc::AT_EMPTY_PATH) == 0
            && (found.st_dev, found.st_ino) == directory
    };
    if !is_inside {
        return Ok(());
    }
    let message = format!(
        "{} belongs to the node, and was not deleted. What to do: move {DEFAULT_DIRECTORY} out of the folder, and name it with --dir",
        name.path.display()
    );
    Err(settings.refuse(libc::EPERM, &message))
}

fn delete(name: Name<'_>) -> Handled {
    protect_node(name)?;
    let settings = link::settings().filter(|_| name.kind == Kind::Placeholder);
    let Some((settings, (path, relative))) = settings.and_then(|it| Some((it, name.below(it)?))) else {
        return Ok(false);
    };
    is_writable(&path)?;
    outcome(&settings.ask(&Message::Remove(relative), None)?.0)
}

fn hard_link(name: Name<'_>) -> Handled {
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

fn relocate(from: Name<'_>, to: Name<'_>, flags: c_uint) -> Handled {
    let may_hold_data = |name: Name<'_>| !matches!(name.kind, Kind::Missing | Kind::Other);
    if flags & !libc::RENAME_NOREPLACE != 0 {
        return [from, to]
            .into_iter()
            .filter(|name| may_hold_data(*name))
            .try_fold(false, |_, name| alias(name));
    }
    let replaces = flags == 0;
    let fails = from.kind == Kind::Missing
        || (to.kind != Kind::Missing && (!replaces || (from.kind == Kind::Directory) != (to.kind == Kind::Directory)));
    let Some(settings) = link::settings().filter(|_| !fails && (may_hold_data(from) || to.kind == Kind::Placeholder))
    else {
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
        Kind::Sqlite if relative_target.is_some() && has_sqlite_header(&source)? => Content::Sqlite,
        Kind::Placeholder => Content::Placeholder,
        _ => Content::Other,
    };
    // `run` would delete the target's database, and then the rename would fail.
    if content == Content::Other && to.kind == Kind::Placeholder && from.device != to.device {
        return Ok(false);
    }
    let request = Message::Rename {
        from: relative_source,
        to: relative_target,
        replaces,
        content,
    };
    match settings.ask(&request, Some(COPY_PATIENCE))? {
        (Message::File(size), link) => receive_database(link, size, &target, flags),
        (Message::SendFile, link) => send_database(settings, link, &source),
        (reply, _) => outcome(&reply),
    }
}

fn has_sqlite_header(path: &Path) -> io::Result<bool> {
    let mut header = [0; SQLITE_HEADER.len()];
    File::open(path)?.read_exact(&mut header)?;
    Ok(&header == SQLITE_HEADER)
}

/// Stores a database that leaves the replicated paths as a plain file. `run` deletes it only afterwards.
fn receive_database(mut link: Link, size: u64, target: &Path, flags: c_uint) -> Handled {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let draft = target.with_file_name(format!("{TEMPORARY_PREFIX}{}-{now}", process::id()));
    let mut file = File::options().write(true).create_new(true).mode(0o644).open(&draft)?;
    let mut store = || {
        protocol::copy(&mut link, &mut file, size)?;
        file.sync_all()?;
        let (from, to) = (c_path(&draft)?, c_path(target)?);
        // SAFETY: the paths are strings. The C library's function would be this library's.
        succeeded(unsafe {
            libc::syscall(
                libc::SYS_renameat2,
                AT_FDCWD,
                from.as_ptr(),
                AT_FDCWD,
                to.as_ptr(),
                flags,
            )
        })?;
        File::open(target.parent().unwrap_or(target))?.sync_all()
    };
    store().inspect_err(|_| drop(fs::remove_file(&draft)))?;
    Message::Done.send(&mut link)?;
    outcome(&link.receive()?)
}

/// Sends a plain SQLite file that gets a replicated path, and deletes it when the cluster has it.
fn send_database(settings: &'static Settings, mut link: Link, source: &Path) -> Handled {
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
    let size = file.metadata()?.len();
    Message::File(size).send(&mut link)?;
    protocol::copy(&mut file, &mut link, size)?;
    let handled = outcome(&link.receive()?)?;
    if handled && source.exists() {
        fs::remove_file(source)?;
    }
    Ok(handled)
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
