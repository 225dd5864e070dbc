"""A file system on a disk that forgets unflushed writes when its power is cut (lossy_disk.c). Needs root, FUSE, loop devices."""

import mmap
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support import wait_until

SECONDS = 60.0  # for anything that the kernel does


class Missing(Exception):
    """Such a disk cannot be made here."""


def build(directory: Path) -> Path:
    """The program of the disk."""
    if not shutil.which("pkg-config"):
        raise Missing("pkg-config is missing")
    program = directory / "lossy_disk"
    flags = subprocess.run(["pkg-config", "--cflags", "--libs", "fuse3"], capture_output=True, text=True, check=False)
    if flags.returncode:
        raise Missing("libfuse3 is missing (package libfuse3-dev)")
    source = Path(__file__).with_name("lossy_disk.c")
    compile = ["cc", "-std=gnu11", "-O1", "-Wall", "-Wextra", "-Werror", str(source), "-o", str(program), *flags.stdout.split()]
    subprocess.run(compile, check=True)
    return program


def aligned(content: bytes) -> mmap.mmap:
    """Memory that can be written to a file that was opened with O_DIRECT."""
    memory = mmap.mmap(-1, len(content))
    memory.write(content)
    return memory


class LossyDisk:
    """A mounted disk; use it as a context. Only processes that were started with `enter` see the file system at `mount_point`,
    others find it at `files`."""

    def __init__(self, program: Path, mount_point: Path, kind: str = "ext4", megabytes: int = 1024) -> None:
        for needed in ("/dev/fuse", "/dev/loop-control"):
            if not os.access(needed, os.R_OK | os.W_OK):
                raise Missing(f"{needed} is missing or closed to this user")
        if not shutil.which(f"mkfs.{kind}"):
            raise Missing(f"mkfs.{kind} is missing (package {'xfsprogs' if kind == 'xfs' else 'e2fsprogs'})")
        self.kind, self.mount_point = kind, mount_point
        directory = mount_point.with_name(mount_point.name + ".disk")
        directory.mkdir()
        mount_point.mkdir()
        self.file = directory / "disk"
        # In this process's mount namespace other programs could copy the mounts and keep the disk open. The disk's program and
        # the mount of its file system have a namespace each, see lossy_disk.c. Both processes end when this one does.
        private = ["unshare", "--mount", "--propagation", "private"]
        self.process = self._start(*private, str(program), str(megabytes), str(directory))
        self.holder = self.process
        try:
            self._wait(Path(f"/proc/{self.process.pid}/root{self.file}").exists, "the disk is there")
            self.holder = self._start("nsenter", f"--mount=/proc/{self.process.pid}/ns/mnt", *private, "cat")
            if self._ask(self.holder, "ready") != "ready":
                raise Missing("no mount namespaces here, see the message above")
            self.files = Path(f"/proc/{self.holder.pid}/root{mount_point}")
            self.enter = ["nsenter", f"--mount=/proc/{self.holder.pid}/ns/mnt"]
            options = {"ext4": ["-q", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0"], "xfs": ["-q", "-K"]}[kind]
            self._run(f"mkfs.{kind}", *options, str(self.file))
            self._mount()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> "LossyDisk":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self, *command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def _ask(self, process: subprocess.Popen[str], line: str) -> str:
        assert process.stdin and process.stdout
        process.stdin.write(line + "\n")
        process.stdin.flush()
        return process.stdout.readline().strip()

    def _run(self, *command: str) -> None:
        done = subprocess.run([*self.enter, *command], capture_output=True, text=True, timeout=SECONDS, check=False)
        if done.returncode:
            raise Missing(f"{' '.join(command)}: {done.stderr.strip()}")

    def _wait(self, ready: Callable[[], bool], what: str) -> None:
        wait_until(lambda: self.process.poll() is not None or ready(), SECONDS, what)
        if self.process.poll() is not None:
            raise Missing("no FUSE or mount namespaces here, see the message above")

    def _mount(self) -> None:
        # ext4 flushes everything every 5 s, which would hide flushes that are missing.
        options = "loop,commit=600" if self.kind == "ext4" else "loop"
        self._run("mount", "-t", self.kind, "-o", options, str(self.file), str(self.mount_point))

    def cut_power(self, requests: int, seed: int, percent: int) -> str:
        """Cuts the power after so many writes and flushes. `percent` of the blocks that were not flushed are stored, the others
        are lost. Processes that use the disk hang, so that none learns of the cut: kill them, then call `fail`."""
        return self._ask(self.process, f"cut {requests} {seed} {percent}")

    def fail(self) -> None:
        """After `cut_power`: requests that hang get errors, and killed processes end."""
        assert self._ask(self.process, "fail") == "ok"

    def restore_power(self) -> None:
        """After `fail`, and when no process uses the disk any more: mounts the file system as the disk has it."""
        self._run("umount", str(self.mount_point))
        self._wait(lambda: self._ask(self.process, "on") == "ok", "the loop device is closed")
        self._mount()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """As for a snapshot of the disk: every write waits before it reaches the file system."""
        self._run("fsfreeze", "--freeze", str(self.mount_point))
        try:
            yield
        finally:
            self._run("fsfreeze", "--unfreeze", str(self.mount_point))

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """The disk answers no request, and the file system waits for it with its journal."""
        self.process.send_signal(signal.SIGSTOP)
        sync = subprocess.Popen(["sync", "--file-system", str(self.files)])
        try:
            state = Path(f"/proc/{sync.pid}/stat")
            self._wait(lambda: state.read_text().rpartition(")")[2].split()[0] in "DZ", "sync waits for the disk")
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)
            sync.wait(SECONDS)

    def close(self) -> None:
        """Unmounts the file system, then ends the disk."""
        for process in (self.holder, self.process):
            assert process.stdin
            process.stdin.close()
            process.wait(SECONDS)


@contextmanager
def node_on_disk(cluster: Any, make_disk: Callable[[Path], LossyDisk]) -> Iterator[tuple[Any, LossyDisk]]:
    """The first node of a cluster (harness.py) that has not started, with its data directory on such a disk, and the disk."""
    with make_disk(cluster.work / "disk") as disk, cluster:
        enter = cluster.net.enter
        cluster.net.enter = lambda number: [*enter(number), *(disk.enter[1:] if number == 1 else [])]
        cluster[1].dir = disk.mount_point / "data"
        yield cluster[1], disk
