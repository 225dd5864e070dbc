"""Boots Debian with its systemd in containers, on a network that reaches nothing else."""

import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

from support import wait_until

from .hosts import PROGRAMS, execute

BASE = Path(os.environ.get("DQLITEPY_TEST_HOSTS", PROGRAMS / "hosts")) / "base"
NETWORK = "ip link add br0 type bridge && ip link set br0 up && echo ready && exec cat"
# $1 is the host's folder, $2 its cgroup, $3 the base system, $4 the shared folder and $5 its name.
BOOT = """set -e
echo $$ > "$2/cgroup.procs"
mount -t sysfs sysfs /sys; mount -t cgroup2 none /sys/fs/cgroup; mount -t tmpfs none /run
mount -t overlay overlay -o "lowerdir=$3,upperdir=$1/upper,workdir=$1/work" "$1/root"
SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn -q -b -D "$1/root" -M "$5" --register=no --keep-unit \
  --network-bridge=br0 --resolv-conf=off --link-journal=no --console=read-only --bind "$4:/shared" --bind "$1/home:/home" \
  --bind "$4/$5/root:/root" --bind "$4/$5/etc/dqlitepy:/etc/dqlitepy" \
  --capability=all --system-call-filter='add_key keyctl bpf' systemd.wants=systemd-networkd.service
"""
# The hosts have no SSH, so the targets of the manual's `scp` are in the shared folder.
SCP = '#!/bin/sh\npath=${2#*:}\nexec cp "$1" "/shared/${2%%:*}${path:-/root}"\n'


def eventually(ready, what):
    return wait_until(lambda: ready() or time.sleep(1), 25, what)


class RealHost:
    def __init__(self, lab, number):
        self.lab, self.name = lab, f"h{len(lab.hosts)}"
        self.folder, self.cgroup, self.own = lab.work / self.name, lab.cgroup / self.name, lab.shared / self.name
        for folder in ("upper/var/log/journal", "work", "root", "home", self.own / "root", self.own / "etc/dqlitepy"):
            (self.folder / folder).mkdir(parents=True)
        self.put("etc/machine-id", os.urandom(16).hex() + "\n")
        self.put("etc/resolv.conf", "")
        self.put("etc/tmpfiles.d/fuse.conf", "c /dev/fuse 0666 - - - 10:229\n")
        self.put("usr/local/bin/scp", SCP).chmod(0o755)
        self.put("srv/app.py", Path(__file__).with_name("upload_server.py").read_text())
        self.set_address(number)
        self.boot()

    def put(self, name, text):
        """The host has to be off."""
        path = self.folder / "upper" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def set_address(self, number):
        self.ip = f"10.0.0.{number}"
        self.put(
            "etc/systemd/network/10-host0.network",
            f"[Match]\nName=host0\n[Network]\nAddress={self.ip}/24\nLinkLocalAddressing=no\n",
        )
        (self.lab.shared / self.ip).unlink(missing_ok=True)
        (self.lab.shared / self.ip).symlink_to(self.name)

    def boot(self):
        self.cgroup.mkdir(parents=True)
        enter = ["nsenter", "-n", "-t", str(self.lab.network.pid)]
        # The kernel removes the link of the last boot only after a while.
        execute(*enter, "ip", "link", "delete", f"vb-{self.name}", check=False)
        words = [*enter, "unshare", "-m", "sh", "-c", BOOT, "sh", self.folder, self.cgroup, BASE, self.lab.shared, self.name]
        with open(self.folder / "console", "a") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    @property
    def pid(self):
        file = self.cgroup / "payload/init.scope/cgroup.procs"
        pids = file.read_text().split() if file.exists() else []
        return int(pids[0]) if pids else None

    def wait_for_boot(self):
        def is_up():
            assert self.process.poll() is None, (self.folder / "console").read_text()
            return self.pid and self.ip in self.sh("systemctl is-active multi-user.target && ip address", check=False)

        eventually(is_up, (self.folder / "console").read_text)

    def run(self, script, check=False):
        enter = ("nsenter", "-t", self.pid, *"-m -u -i -n -p -r -w env -i -C /root HOME=/root".split())
        return execute(*enter, "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "bash", "-ec", f"exec 2>&1\n{script}", check=check)

    def sh(self, script, check=True):
        return self.run(script, check).stdout

    def unit(self, name):
        return self.sh(f"systemctl show --value -p {name} dqlitepy").strip()

    def wait_for_unit(self, name, text):
        eventually(lambda: text in self.unit(name), lambda: f"{name} of {self.name}: {self.unit(name)}")

    def wait_until_off(self):
        self.process.wait(300)
        for folder, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(folder)

    def crash(self):
        if self.process.poll() is None:
            os.kill(self.pid or self.process.pid, signal.SIGKILL)
        self.wait_until_off()


class Lab:
    install = "dpkg -i /shared/libdqlitepy0_*.deb /shared/dqlitepy_*.deb"

    def __init__(self, work, packages):
        self.work, self.shared, self.hosts, self.uploads = work, work / "shared", [], set()
        shutil.copytree(packages, self.shared, copy_function=os.link)
        hierarchy = execute("findmnt", "-nft", "cgroup2", "-o", "TARGET").stdout.strip()
        own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
        self.cgroup = Path(hierarchy + own) / f"dqlitepy-test-{os.getpid()}"
        self.cgroup.mkdir()
        self.network = subprocess.Popen(["unshare", "-n", "sh", "-c", NETWORK], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.network.stdout.readline() == b"ready\n"

    def add(self, *numbers):
        for number in numbers:
            self.hosts.append(RealHost(self, number))
        for host in (added := self.hosts[-len(numbers) :]):
            host.wait_for_boot()
            host.sh(self.install)
        return added

    def running(self):
        return [host for host in self.hosts if host.process.poll() is None]

    def reboot(self, *hosts):
        for host in hosts:
            host.sh("systemctl --no-block reboot", check=False)
        for host in hosts:
            host.wait_until_off()
        for host in hosts:
            host.boot()
        for host in hosts:
            host.wait_for_boot()

    def upload(self):
        """Stores one more upload, checks all that were acknowledged, and returns the active host."""

        def attempt():
            for host in self.running():
                name = os.urandom(8).hex()
                stored = set(host.sh(f"curl -sfm 60 -X POST 127.0.0.1:8080/{name}", check=False).split())
                if name in stored:
                    self.uploads.add(name)
                    assert self.uploads <= stored
                    return host

        return eventually(attempt, "an upload")

    def close(self):
        for host in self.hosts:
            if host.pid:
                print(f"---- {host.name}\n", host.sh("journalctl -u dqlitepy -n 40", check=False))
            host.crash()
        self.network.communicate()
        self.cgroup.rmdir()
