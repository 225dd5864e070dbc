//! Takes the kernel's requests, counts them, and answers each on a thread that may wait.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use dqlitepy_common::threads::SpawnDetached;
use dqlitepy_view::Lock;
use fuser::{
    BsdFileFlags, Errno, FileHandle, Filesystem, Generation, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags,
    Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLock,
    ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, RequestId, TimeOrNow, WriteFlags,
};
use parking_lot::Mutex;

use crate::attributes::{Birth, Changes, drop_privileges};
use crate::beneath::{Place, fail};
use crate::connection::{Caller, INDEX, WAL};
use crate::handle::Handle;
use crate::locks::Claim;
use crate::lookup::Description;
use crate::names::Kind;
use crate::nodes::ROOT;
use crate::opening::Opened;
use crate::tree::Tree;

/// The threads that read requests. The last free one starts a thread for each, because a request may wait for a later one.
pub(crate) const THREADS: usize = 8;

pub(crate) type Counts = Arc<Mutex<BTreeMap<&'static str, u64>>>;

pub(crate) struct Requests {
    pub(crate) tree: Arc<Tree>,
    pub(crate) counts: Counts,
    pub(crate) busy: AtomicUsize,
}

/// Sends the result of a request.
trait Reply<T>: Send + 'static {
    fn send(self, result: io::Result<T>);
}

macro_rules! replies {
    ($($kind:ty, $result:ty, |$reply:pat_param, $value:pat_param| $send:expr;)*) => {$(
        impl Reply<$result> for $kind {
            fn send(self, result: io::Result<$result>) {
                match (self, result) {
                    ($reply, Ok($value)) => $send,
                    (reply, Err(error)) => reply.error(error.into()),
                }
            }
        }
    )*};
}

replies! {
    ReplyEmpty, (), |reply, ()| reply.ok();
    ReplyData, Vec<u8>, |reply, bytes| reply.data(&bytes);
    ReplyWrite, usize, |reply, size| reply.written(size as u32);
    ReplyAttr, Description, |reply, it| reply.attr(&it.valid, &it.attributes);
    ReplyEntry, Description, |reply, it| reply.entry_with_ttls(&it.valid, &it.name_valid, &it.attributes, Generation(it.generation));
    ReplyOpen, Opened, |reply, (handle, flags)| reply.opened(FileHandle(handle), flags);
    ReplyCreate, (Description, Opened), |reply, (it, (handle, flags))|
        reply.created(&Duration::ZERO, &it.attributes, Generation(it.generation), FileHandle(handle), flags);
    ReplyXattr, (u32, (usize, Vec<u8>)), |reply, (room, (size, bytes))| if room == 0 { reply.size(size as u32) } else { reply.data(&bytes) };
    ReplyLock, Option<Claim>, |reply, claim| match claim {
        Some(it) => reply.locked(it.start, it.end, if it.lock == Lock::Shared { libc::F_RDLCK } else { libc::F_WRLCK }, it.process),
        None => reply.locked(0, 0, libc::F_UNLCK, 0),
    };
    ReplyStatfs, rustix::fs::StatVfs, |reply, it| reply.statfs(
        it.f_blocks, it.f_bfree, it.f_bavail, it.f_files, it.f_ffree, it.f_bsize as u32, it.f_namemax as u32, it.f_frsize as u32
    );
    ReplyDirectory, (Arc<Handle>, u64), |mut reply, (handle, first)| {
        if let Handle::Directory(listing) = &*handle {
            let listing = listing.lock();
            let mut rest = listing.iter().skip(first as usize).zip(first + 1..);
            let _ = rest.any(|((node, kind, name), next)| reply.add(INodeNo(*node), next, *kind, name));
        }
        reply.ok();
    };
}

impl Requests {
    fn count(&self, operation: &'static str) {
        *self.counts.lock().entry(operation).or_default() += 1;
    }

    fn answer<T>(
        &self,
        operation: &'static str,
        reply: impl Reply<T>,
        work: impl FnOnce(&Tree) -> io::Result<T> + Send + 'static,
    ) {
        self.count(operation);
        let tree = Arc::clone(&self.tree);
        self.run(Box::new(move || {
            // SQLite ignores some errors, so a view in an unknown state must not go on. The warden kills its process.
            reply.send(catch_unwind(AssertUnwindSafe(|| work(&tree))).unwrap_or_else(|_| std::process::abort()));
        }));
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        if self.busy.fetch_add(1, Ordering::SeqCst) + 1 < THREADS {
            job();
        } else {
            let (sender, jobs) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
            let _ = std::thread::Builder::new()
                .name("mount-request".to_owned())
                .spawn_detached(move || jobs.recv().map(|job| job()));
            // Without a thread, the job comes back.
            sender.send(job).unwrap_or_else(|unsent| unsent.0());
        }
        self.busy.fetch_sub(1, Ordering::SeqCst);
    }

    fn lock(&self, request: &Request, claim: Claim, waits: bool, reply: ReplyEmpty) {
        let (thread, number) = (request.pid(), waits.then_some(request.request_id().0));
        self.answer("lock", reply, move |tree| tree.lock(claim, thread, number));
    }
}

fn place(parent: INodeNo, name: &OsStr) -> Place {
    Place {
        parent: parent.0,
        name: name.to_owned(),
    }
}

fn claim(
    node: INodeNo,
    handle: FileHandle,
    owner: LockOwner,
    [start, end]: [u64; 2],
    kind: i32,
    process: u32,
) -> Claim {
    let lock = match kind {
        libc::F_RDLCK => Lock::Shared,
        libc::F_WRLCK => Lock::Exclusive,
        _ => Lock::None,
    };
    Claim {
        node: node.0,
        handle: handle.0,
        owner: owner.0,
        process,
        is_flock: false,
        lock,
        start,
        end,
    }
}

fn unprivilege(tree: &Tree, node: INodeNo, is_asked: bool) -> io::Result<()> {
    if is_asked && node.0 & (WAL | INDEX) == 0 && drop_privileges(&*tree.locate_held(node.0)?)? {
        tree.context.drop_attributes(node.0)
    } else {
        Ok(())
    }
}

#[rustfmt::skip] // the signatures are fuser's
impl Filesystem for Requests {
    fn init(&mut self, _: &Request, kernel: &mut KernelConfig) -> io::Result<()> {
        for optional in [InitFlags::FUSE_PARALLEL_DIROPS, InitFlags::FUSE_HANDLE_KILLPRIV_V2] {
            let _ = kernel.add_capabilities(optional);
        }
        let needed = InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_FLOCK_LOCKS | InitFlags::FUSE_ATOMIC_O_TRUNC
            | InitFlags::FUSE_POSIX_ACL | InitFlags::FUSE_DONT_MASK;
        // Reads of databases may wait for a leader, and must not hold up other files.
        let _ = kernel.set_max_background(256);
        kernel.add_capabilities(needed).or_else(|_| fail(libc::EPROTO))
    }

    fn interrupt(&self, _: &Request, request: RequestId) -> Result<(), Errno> {
        self.count("interrupt");
        // The request may not have begun to wait yet. fuser asks again until it is answered.
        self.tree.locks.interrupt(request.0).then_some(()).ok_or(Errno::EAGAIN)
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (place, thread) = (place(parent, name), request.pid());
        self.answer("lookup", reply, move |tree| tree.look_up(&place, thread));
    }

    fn forget(&self, _: &Request, node: INodeNo, lookups: u64) {
        self.count("forget");
        // Closing a large removed file takes long, so that waits until the inodes are unlocked.
        let _ended = self.tree.nodes.lock().forget(node.0, lookups);
    }

    fn getattr(&self, request: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let thread = request.pid();
        self.answer("getattr", reply, move |tree| tree.describe(node.0, thread));
    }

    fn setattr(
        &self, request: &Request, node: INodeNo, mode: Option<u32>, user: Option<u32>, group: Option<u32>, size: Option<u64>,
        accessed: Option<TimeOrNow>, modified: Option<TimeOrNow>, _: Option<SystemTime>, handle: Option<FileHandle>,
        _: Option<SystemTime>, _: Option<SystemTime>, _: Option<SystemTime>, _: Option<BsdFileFlags>, drops: bool, reply: ReplyAttr,
    ) {
        let thread = request.pid();
        self.answer("setattr", reply, move |tree| {
            unprivilege(tree, node, drops)?;
            size.map_or(Ok(()), |size| tree.truncate(node.0, handle.map(|it| it.0), size, thread))?;
            let changes = Changes { mode, user, group, times: [accessed, modified.filter(|_| size.is_none())] };
            tree.edit_attributes(node.0, || tree.change(node.0, changes))?;
            let described = tree.describe(node.0, thread)?;
            tree.announce_change(node.0, modified.is_some() && size.is_none(), thread).map(|()| described)
        });
    }

    fn readlink(&self, _: &Request, node: INodeNo, reply: ReplyData) {
        self.answer("readlink", reply, move |tree| Ok(rustix::fs::readlinkat(&*tree.locate(node.0)?, "", Vec::new())?.into_bytes()));
    }

    fn mknod(&self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, umask: u32, device: u32, owner: Owner, reply: ReplyEntry) {
        let place = place(parent, name);
        self.answer("create", reply, move |tree| tree.make(&place, Birth { mode, umask, owner }, &Kind::Special(device)));
    }

    fn mkdir(&self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, umask: u32, owner: Owner, reply: ReplyEntry) {
        let place = place(parent, name);
        self.answer("create", reply, move |tree| tree.make(&place, Birth { mode, umask, owner }, &Kind::Directory));
    }

    fn symlink(&self, _: &Request, parent: INodeNo, name: &OsStr, target: &Path, owner: Owner, reply: ReplyEntry) {
        let (place, target) = (place(parent, name), target.to_owned());
        self.answer("create", reply, move |tree| tree.make(&place, Birth { mode: 0, umask: 0, owner }, &Kind::Link(&target)));
    }

    fn link(&self, _: &Request, node: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let place = place(parent, name);
        self.answer("create", reply, move |tree| tree.link(node.0, &place));
    }

    fn create(
        &self, request: &Request, parent: INodeNo, name: &OsStr, mode: u32, umask: u32, flags: i32, _: bool, owner: Owner, reply: ReplyCreate,
    ) {
        let (place, thread) = (place(parent, name), request.pid());
        self.answer("create", reply, move |tree| tree.create(&place, Birth { mode, umask, owner }, flags, thread));
    }

    fn tmpfile(&self, request: &Request, parent: INodeNo, mode: u32, umask: u32, flags: i32, _: bool, owner: Owner, reply: ReplyCreate) {
        let thread = request.pid();
        self.answer("create", reply, move |tree| tree.create_unnamed(parent.0, Birth { mode, umask, owner }, flags, thread));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (place, thread) = (place(parent, name), request.pid());
        self.answer("remove", reply, move |tree| tree.remove(&place, thread));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let place = place(parent, name);
        self.answer("remove", reply, move |tree| tree.remove_directory(&place));
    }

    fn rename(
        &self, request: &Request, parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr, flags: RenameFlags, _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to, thread) = (place(parent, name), place(new_parent, new_name), request.pid());
        self.answer("rename", reply, move |tree| tree.rename(&from, &to, flags.bits(), thread));
    }

    fn open(&self, request: &Request, node: INodeNo, flags: OpenFlags, drops: bool, reply: ReplyOpen) {
        let thread = request.pid();
        self.answer("open", reply, move |tree| unprivilege(tree, node, drops).and_then(|()| tree.open(node.0, flags.0, thread)));
    }

    fn read(&self, request: &Request, node: INodeNo, handle: FileHandle, at: u64, size: u32, _: OpenFlags, owner: Option<LockOwner>, reply: ReplyData) {
        let thread = request.pid();
        self.answer("read", reply, move |tree| {
            // A read without an owner fills the inode's cache, where a view must find only its own snapshot.
            if owner.is_none() && tree.serving_inode(node.0, handle.0) != node.0 && tree.connection(node.0).is_some() {
                return fail(libc::ESTALE);
            }
            tree.read(handle.0, at, size as usize, thread)
        });
    }

    fn write(
        &self, request: &Request, node: INodeNo, handle: FileHandle, at: u64, bytes: &[u8], flags: WriteFlags, mode: OpenFlags,
        _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        let (bytes, thread) = (bytes.to_vec(), request.pid());
        let user = request.uid().filter(|_| !flags.contains(WriteFlags::FUSE_WRITE_CACHE));
        self.answer("write", reply, move |tree| {
            unprivilege(tree, node, flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID))?;
            tree.spare_reserve(handle.0, user, at, bytes.len() as u64)?;
            tree.write(handle.0, at, &bytes, mode.0, thread).map(|()| bytes.len())
        });
    }

    fn fallocate(&self, request: &Request, _: INodeNo, handle: FileHandle, at: u64, length: u64, mode: i32, reply: ReplyEmpty) {
        let (thread, user) = (request.pid(), request.uid());
        self.answer("write", reply, move |tree| {
            tree.spare_reserve(handle.0, user, at, if mode & libc::FALLOC_FL_PUNCH_HOLE == 0 { length } else { 0 })?;
            tree.allocate(handle.0, at, length, mode, thread)
        });
    }

    fn flush(&self, request: &Request, _: INodeNo, handle: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        let caller = Caller { thread: request.pid(), owner: owner.0 };
        self.answer("flush", reply, move |tree| tree.close(handle.0, caller));
    }

    fn release(&self, _: &Request, node: INodeNo, handle: FileHandle, _: OpenFlags, _: Option<LockOwner>, _: bool, reply: ReplyEmpty) {
        self.answer("release", reply, move |tree| {
            tree.release(node.0, handle.0);
            Ok(())
        });
    }

    fn fsync(&self, _: &Request, node: INodeNo, handle: FileHandle, only_data: bool, reply: ReplyEmpty) {
        self.answer("sync", reply, move |tree| tree.sync(node.0, handle.0, only_data));
    }

    fn opendir(&self, _: &Request, node: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.answer("open", reply, move |tree| tree.open_directory(node.0));
    }

    fn readdir(&self, _: &Request, node: INodeNo, handle: FileHandle, first: u64, reply: ReplyDirectory) {
        self.answer("readdir", reply, move |tree| {
            let handle = tree.handle(handle.0)?;
            if let (Handle::Directory(listing), 0) = (&*handle, first) {
                *listing.lock() = tree.list(node.0)?;
            }
            Ok((handle, first))
        });
    }

    fn releasedir(&self, request: &Request, node: INodeNo, handle: FileHandle, flags: OpenFlags, reply: ReplyEmpty) {
        self.release(request, node, handle, flags, None, false, reply);
    }

    fn fsyncdir(&self, request: &Request, node: INodeNo, handle: FileHandle, only_data: bool, reply: ReplyEmpty) {
        self.fsync(request, node, handle, only_data, reply);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.answer("statfs", reply, |tree| Ok(rustix::fs::fstatvfs(&*tree.locate(ROOT)?)?));
    }

    fn getxattr(&self, _: &Request, node: INodeNo, name: &OsStr, room: u32, reply: ReplyXattr) {
        let name = name.to_owned();
        self.answer("xattr", reply, move |tree| Ok((room, tree.extended(node.0, Some(&name), room)?)));
    }

    fn listxattr(&self, _: &Request, node: INodeNo, room: u32, reply: ReplyXattr) {
        self.answer("xattr", reply, move |tree| Ok((room, tree.extended(node.0, None, room)?)));
    }

    fn setxattr(&self, _: &Request, node: INodeNo, name: &OsStr, value: &[u8], flags: i32, _: u32, reply: ReplyEmpty) {
        let (name, value) = (name.to_owned(), value.to_vec());
        self.answer("xattr", reply, move |tree| tree.edit_attributes(node.0, || tree.set_extended(node.0, &name, Some((&value, flags)))));
    }

    fn removexattr(&self, _: &Request, node: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.answer("xattr", reply, move |tree| tree.set_extended(node.0, &name, None));
    }

    fn getlk(
        &self, _: &Request, node: INodeNo, handle: FileHandle, owner: LockOwner, start: u64, end: u64, kind: i32, process: u32, reply: ReplyLock,
    ) {
        self.answer("lock", reply, move |tree| tree.conflict(claim(node, handle, owner, [start, end], kind, process)));
    }

    fn setlk(
        &self, request: &Request, node: INodeNo, handle: FileHandle, owner: LockOwner, start: u64, end: u64, kind: i32, process: u32,
        waits: bool, reply: ReplyEmpty,
    ) {
        self.lock(request, claim(node, handle, owner, [start, end], kind, process), waits, reply);
    }

    fn flock(&self, request: &Request, node: INodeNo, handle: FileHandle, owner: LockOwner, kind: i32, process: u32, waits: bool, reply: ReplyEmpty) {
        self.lock(request, Claim { is_flock: true, ..claim(node, handle, owner, [0, 0], kind, process) }, waits, reply);
    }
}
