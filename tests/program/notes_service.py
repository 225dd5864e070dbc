"""The service of "First steps", with the manual's own notes.py under gunicorn, and what an operator does to it."""

import http.client
import json
import os
import re
import shutil
import signal
import socket
import sys
import time
from contextlib import closing, suppress

from support import BUSY, ROOT, free_address, host_and_port, wait_until
from support.harness import Process
from support.program import addresses, run

NOTES = re.search(r"<<'END'\n(.*?)^END", (ROOT / "docs/using/getting-started.md").read_text(), re.S | re.M)[1]


def ok(*arguments):
    done = run(*arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Host:
    def __init__(self, work):
        self.work, self.address, self.web = work, free_address(), free_address()
        self.dir = work / f"host{host_and_port(self.address)[1]}"
        self.log, self.process = self.dir.with_suffix(".log"), None
        # The path by which the next start finds the directory.
        self.path = self.dir

    def renew(self, files="*", authority="certs"):
        ok("certs", self.work / authority, f"{self.dir.name},{host_and_port(self.address)[0]}")
        self.dir.mkdir(exist_ok=True)
        for file in (self.work / authority / self.dir.name).glob(files):
            shutil.copy2(file, self.dir)

    def start(self, listed):
        variables = {"DATA": str(self.path), "ADDRESS": self.address, "MEMBERS": addresses(listed), "HOME": str(self.work)}
        command = [sys.executable, "-m", "gunicorn", "notes:app", "--workers=2", f"--bind={self.web}"]
        self.process = Process(command, self.log, cwd=self.work, env=os.environ | variables, start_new_session=True).process

    def kill(self):
        if self.process:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None
            wait_until(lambda: not any(map(is_listening, (self.web, self.address))), 10, "the end of the workers")

    def destroy(self):
        self.kill()
        shutil.rmtree(self.dir)

    def request(self, note=None):
        """Returns all notes, or None after an error."""
        assert self.process.poll() is None, f"the service has ended: {self.log.read_text()[-3000:]}"
        with suppress(OSError), closing(http.client.HTTPConnection(self.web, timeout=10 * BUSY)) as web:
            web.request("POST" if note else "GET", "/", note)
            answer = web.getresponse()
            return answer.read().decode().split()[1:] if answer.status == 200 else None

    def wait(self):
        wait_until(lambda: self.request() is not None, 10, lambda: self.log.read_text()[-3000:])


def is_listening(address):
    with socket.socket() as probe:
        return probe.connect_ex(host_and_port(address)) == 0


class Service:
    """`hosts` is the list that each start gets, and `notes` has the acknowledged rows."""

    def __init__(self, work):
        (work / "notes.py").write_text(NOTES)
        self.work, self.hosts, self.notes = work, [], []
        # The variables of a client with a certificate of its own, once there is one.
        self.client = []

    def close(self):
        for host in self.hosts:
            host.kill()

    def running(self):
        return [host for host in self.hosts if host.process]

    def add_host(self):
        self.hosts.append(Host(self.work))
        return self.hosts[-1]

    def start(self, *hosts):
        for host in hosts:
            if not host.dir.exists():
                host.renew()
            host.start(self.hosts)

    def check(self, host):
        return run("status", "--check", host.dir)

    def wait_for_check(self, host):
        wait_until(lambda: self.check(host).returncode == 0 or time.sleep(0.2), 20, lambda: self.check(host))

    def leader(self):
        address = json.loads(ok("status", "--json", addresses(self.running())))["leader"]
        return next(host for host in self.hosts if host.address == address)

    def verify(self):
        """Each running host must have all rows, and take another one."""
        for host in self.running():
            host.wait()
            self.notes.append(str(len(self.notes)))
            assert host.request(self.notes[-1]) == self.notes, host.log.read_text()[-3000:]
