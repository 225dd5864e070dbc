"""Hosts whose processes each call `libdqlitepy.open`, as in the README."""

import contextlib
import os
import signal

import libdqlitepy
from support import free_address, wait_until
from support.sharing import Interpreter


class Hosts(contextlib.ExitStack):
    """In each process, `connect(name)` opens a database with autocommit."""

    def __init__(self, folder, count=3, **keys):
        super().__init__()
        self.folder, self.keys, self.addresses = folder, keys, [free_address() for _ in range(count)]

    def start(self):
        self.client = self.enter_context(libdqlitepy.Client(self.addresses))
        processes = {address: self.worker(address) for address in self.addresses}
        for process in processes.values():
            process("connect('first.db').execute('SELECT 1').fetchall()")
        wait_until(lambda: sum(it.role != libdqlitepy.SPARE for it in self.client.cluster()) == len(processes), 60)
        self.leader = processes.pop(self.client.leader())
        self.followers = list(processes.values())
        return self

    def worker(self, address):
        process = self.enter_context(contextlib.closing(Interpreter()))
        process.address, process.dir = address, self.folder / str(self.addresses.index(address))
        process(f"keys = {dict(self.keys, dir=str(process.dir), address=address, cluster=self.addresses)}")
        process("def connect(name, **more): return db.open(name, autocommit=True, **keys, **more)")
        process("connect('first.db')")
        return process

    def connect(self, name):
        """Connects this process to the leader."""
        db = libdqlitepy.connect(addresses=[self.leader.address], database=name, autocommit=True)
        return self.enter_context(contextlib.closing(db))


@contextlib.contextmanager
def frozen(*processes):
    try:
        for process in processes:
            process.pause()
        yield
    finally:
        for process in processes:
            os.kill(process.pid, signal.SIGCONT)
