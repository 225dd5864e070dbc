//! The command `convert`: copies a SQLite file into a cluster, and puts a marker in its place.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use dqlitepy::{Node, RestoreMode, Role};
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::report;
use dqlitepy_base::terminal::{self, Bar, Running, Unit};
use dqlitepy_common::marker::{leave_trace, trace};
use dqlitepy_connect::{self as connect, Connect, Marker, text_rows};
use dqlitepy_folder::{refuse_others, with_suffix};
use tempfile::NamedTempFile;

use super::directory;
use super::options::MarkerOptions;

const WAIT_MS: u32 = 30_000;
const RESTORE_STEP_MS: u32 = 600_000;
/// The suffixes of the files that hold a database's content.
const PARTS: [&str; 3] = ["", "-wal", "-journal"];

pub(crate) fn convert(options: &MarkerOptions) -> Result<i32> {
    let path = fs::canonicalize(&options.file).map_err(file_failed(&options.file))?;
    let original = with_suffix(&path, ".original");
    check_files(&path, &original)?;
    refuse_others(&path)?;
    let marker = options.marker(path.clone())?;
    let draft = marker.draft_converted()?;
    terminal::remember(draft.path().to_owned());
    marker.claim_database(draft.path())?;
    let before = state(&path);

    let wait_ms = options.timeout_ms.unwrap_or(WAIT_MS);
    let node = start_node(options, &marker, wait_ms)?;
    let joined = node.as_ref().map_or(Ok(()), |_| await_members(&marker, wait_ms));
    let restored = joined.and_then(|()| restore(&marker, wait_ms));
    if let Some((node, _lock)) = node {
        // What was committed is on disk, also if the stop fails.
        let _ = node.stop();
    }
    restored?;

    let replace = || {
        refuse_others(&path)?;
        if state(&path) != before {
            return Err(Failure::new(format!("{} changed during the copy", path.display())));
        }
        // Claims the database again: the data directory keeps the record longer, and may not have existed at the first claim.
        marker.claim_database(draft.path())?;
        keep_original(&marker, &original)?;
        place(draft, &path).map_err(file_failed(&path))
    };
    replace().map_err(|failure| {
        Failure::new(format!(
            "{failure}. The file is still in place, and the cluster has a copy as {}: convert again with another --database",
            marker.database()
        ))
    })?;
    leave_trace(&path);
    marker.sync_folder()?;
    for part in ["-wal", "-journal", "-shm"].map(|suffix| with_suffix(&path, suffix)) {
        if part.exists() {
            fs::remove_file(&part).map_err(file_failed(&part))?;
        }
    }
    marker.sync_folder()?;
    explain(&marker, &original)?;
    Ok(0)
}

fn check_files(path: &Path, original: &Path) -> Result<()> {
    let mut header = [0; 16];
    if path.is_file() {
        let read = File::open(path).and_then(|mut file| file.read(&mut header));
        read.map_err(file_failed(path))?;
    }
    if &header != b"SQLite format 3\0" {
        let what = match header.starts_with(b"dqlitepy marker ") {
            true => "is a marker already",
            false => "is no SQLite database. What to do: dqlitepy marker creates a new database",
        };
        return Err(Failure::new(format!("{} {what}", path.display())));
    }
    let mut kept = PARTS.into_iter().map(|suffix| with_suffix(original, suffix));
    match kept.find(|kept| kept.symlink_metadata().is_ok()) {
        Some(kept) => Err(Failure::new(format!(
            "{} exists, and the original would get that name. What to do: move it away",
            kept.display()
        ))),
        None => Ok(()),
    }
}

/// Returns a value that changes with every write. An empty WAL, which a mere read creates, is ignored.
fn state(path: &Path) -> [Option<(u64, u64, SystemTime)>; 3] {
    PARTS.map(|suffix| {
        let part = fs::metadata(with_suffix(path, suffix)).ok()?;
        (part.len() > 0).then_some((part.ino(), part.len(), part.modified().ok()?))
    })
}

/// Starts the marker's node unless it runs. Also returns the lock by which the extension elects the process that runs it.
fn start_node(options: &MarkerOptions, marker: &Marker, wait_ms: u32) -> Result<Option<(Node, File)>> {
    let is_ours = |dir: &String| marker.get("address").is_some() && !directory::is_owned_by_service(dir.as_ref());
    let Some(dir) = marker.file("dir").filter(is_ours) else {
        return Ok(None);
    };
    if marker.get("cluster").is_none() && !Path::new(&dir).join("info.yaml").exists() {
        dqlitepy_common::directory::check_parent(Path::new(&dir)).map_err(Failure::new)?;
        if std::env::var_os("DQLITEPY_CLUSTER").is_some_and(|it| !it.is_empty()) {
            return Err(Failure::new(
                "this node would found a cluster of its own although DQLITEPY_CLUSTER is set, which convert does not read. What \
                 to do: add --cluster with its value. For a separate database, unset the variable",
            ));
        }
    }
    let lock = directory::open(Path::new(&dir)).map_err(file_failed(Path::new(&dir)))?;
    if matches!(lock.try_lock(), Err(TryLockError::WouldBlock))
        || dqlitepy::inspect_directory(&dir).is_ok_and(|report| report["running"] == true)
    {
        return Ok(None);
    }
    if let (Some(certificate), Some(key)) = (marker.file("tls_cert"), marker.file("tls_key")) {
        connect::set_tls(&certificate, &key, marker.file("tls_ca").as_deref())?;
    }
    let Some(node) = options.node(marker)? else {
        return Ok(None);
    };
    node.set_start_timeout(connect::milliseconds(wait_ms))?;
    node.launch_and_join()?;
    Ok(Some((node, lock)))
}

/// Waits until the listed members have joined. The node stops after the copy, and members that had not joined would
/// then have neither the data nor a majority.
fn await_members(marker: &Marker, wait_ms: u32) -> Result<()> {
    const USUAL_VOTERS: usize = 3;
    let voters = marker.get("voters").and_then(|it| it.parse().ok());
    let listed = marker.get("cluster").unwrap_or_default().split(',');
    let wanted = listed
        .filter(|address| !address.trim().is_empty())
        .count()
        .min(voters.unwrap_or(USUAL_VOTERS));
    if wanted < USUAL_VOTERS {
        return Ok(());
    }
    let client = connect::client(&marker.prepare(&Connect::default())?, wait_ms)?;
    let deadline = Instant::now() + Duration::from_millis(wait_ms.into());
    loop {
        let members = client.members()?;
        let voters = members.iter().filter(|member| member.role == Role::Voter).count();
        if voters >= wanted {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(format!(
                "only {voters} of {wanted} members vote, and nothing was copied. What to do: start the other hosts, and convert again"
            )));
        }
        thread::sleep(Duration::from_millis(50));
    }
}

fn restore(marker: &Marker, wait_ms: u32) -> Result<()> {
    let session = connect::session(&marker.prepare(&Connect::default())?, marker.database(), wait_ms)?;
    let _running = Running::session(&session);
    // The restore itself refuses a database with tables, also if they appear after this look.
    for sql in [
        "SELECT count(*) FROM sqlite_master",
        "PRAGMA user_version",
        "PRAGMA application_id",
    ] {
        if text_rows(&session, sql)?.concat().concat() != "0" {
            return Err(Failure::new(format!(
                "the cluster's database {} has content. What to do: choose another name with --database, or move the file away \
                 and use dqlitepy marker",
                marker.database()
            )));
        }
    }
    session.set_timeout(connect::milliseconds(RESTORE_STEP_MS))?;
    let bar = Bar::new("convert", Unit::Bytes);
    let progress = |done, total| bar.update(done, total);
    Ok(session.restore_with(&marker.path, RestoreMode::IntoEmpty, progress)?)
}

/// Gives the files a second name. Renaming them would leave a moment in which a program creates an empty database.
fn keep_original(marker: &Marker, original: &Path) -> Result<()> {
    for suffix in PARTS {
        let (part, kept) = (with_suffix(&marker.path, suffix), with_suffix(original, suffix));
        if fs::metadata(&part).is_ok_and(|part| part.len() > 0) {
            let linked = fs::hard_link(&part, &kept).or_else(|_| copy(&part, &kept));
            linked.map_err(file_failed(&kept))?;
        }
    }
    marker.sync_folder()
}

/// Copies a file durably, for file systems without hard links.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (mut from, mut to) = (File::open(from)?, File::create_new(to)?);
    let _ = to.set_permissions(from.metadata()?.permissions());
    io::copy(&mut from, &mut to)?;
    to.sync_all()
}

/// Replaces the file with the marker, which gets the file's owner and permissions if possible.
fn place(draft: NamedTempFile, path: &Path) -> io::Result<()> {
    let file = fs::metadata(path)?;
    if fchown(draft.as_file(), Some(file.uid()), Some(file.gid())).is_ok() {
        draft.as_file().set_permissions(file.permissions())?;
    }
    draft.persist(path)?;
    Ok(())
}

fn explain(marker: &Marker, original: &Path) -> Result<()> {
    let (path, name) = (marker.path.display(), marker.database());
    report::line(&format!("{path} is now a marker of the database {name}"))?;
    report::line("To undo this, stop your program and run the following. The original lacks all later changes.")?;
    let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
    for suffix in PARTS {
        let (kept, part) = (with_suffix(original, suffix), with_suffix(&marker.path, suffix));
        if kept.exists() {
            report::line(&format!("  mv {} {}", quoted(&kept), quoted(&part)))?;
        }
    }
    report::line(&format!("  rm -f {}", quoted(&trace(&marker.path))))?;
    Ok(())
}
