"""Hosts whose folder and data directory are on two disks, which lose their unflushed writes independently."""

import fcntl
import os
import struct
from contextlib import ExitStack, contextmanager

from .hosts import Host, execute, need, unmount_below

EXT4_IOC_SHUTDOWN = 0x8004587D
# What a disk keeps, with the flag of that call. "metadata" commits the journal: new times and names, but old bytes.
KEPT = {"all": 0, "metadata": 1, "synced": 2}


class Disk:
    def __init__(self, path):
        self.path, self.image = path, path.with_suffix(".image")
        path.mkdir()
        execute("mkfs.ext4", "-q", "-J", "size=4", "-N", "4096", "-E", "lazy_journal_init", self.image, "1G")
        self.mount()

    def mount(self):
        execute("mount", "-o", "loop,noinit_itable,discard", self.image, self.path)

    def unmount(self):
        execute("umount", "-l", self.path)

    def remove(self):
        self.unmount()
        self.image.unlink()

    def lose_power(self, kept):
        root = os.open(self.path, os.O_RDONLY)
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", KEPT[kept]))
        os.close(root)
        self.unmount()
        # Another mount namespace may still hold the dead file system, and the same image would lead to that one.
        execute("cp", "--sparse=always", self.image, self.image.with_suffix(".copy"))
        self.image.with_suffix(".copy").rename(self.image)
        self.mount()


class DiskHost(Host):
    @property
    def folder(self):
        return self.disks[0].path / "folder"

    def lose_power(self, folder, directory):
        """Takes what each disk keeps."""
        self.kill()
        unmount_below(self.folder)
        for disk, kept in zip(self.disks, (folder, directory), strict=True):
            disk.lose_power(kept)
        unmount_below(self.folder)


@contextmanager
def on_disks(hosts, count):
    """Makes a cluster with the fixture `hosts`."""
    need("mkfs.ext4", "root", "mounts")
    cluster = hosts(count, node=DiskHost)
    with ExitStack() as stack:
        for host in cluster.nodes:
            host.disks = []
            for name in ("files", "data"):
                host.disks.append(Disk(cluster.work / f"{name}{host.number}"))
                stack.callback(host.disks[-1].remove)
            host.dir = host.disks[1].path / "node"
            host.folder.mkdir()
            execute("sync", "-f", host.folder)
        yield cluster
