"""A program that saves when it stops, and ways to end and observe its processes."""

import os
import signal
from pathlib import Path

from .hosts import execute
from .instances import frozen

# It saves only at its end, when the test allows it.
SAVER = """
import os, signal, sqlite3, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.chdir(sys.argv[1])
print("the instance runs", flush=True)
signal.sigwait([signal.SIGTERM])
print("told to stop", flush=True)
signal.alarm(200)
while not os.path.exists("../go"):
    time.sleep(0.02)
print("saved", file=open("dump", "w"))
if sys.argv[2] == "rows":
    sqlite3.connect("app.db").executescript("CREATE TABLE t AS SELECT 'row' a")
"""


def kill_together(*pids):
    with frozen(*pids):
        for pid in pids:
            os.kill(pid, signal.SIGKILL)


def warden(host):
    tasks = Path(f"/proc/{host.worker.process.pid}/task")
    children = execute("sh", "-c", f"cat {tasks}/*/children", check=False).stdout.split()
    return next(int(it) for it in children if b"\0warden\0" in Path(f"/proc/{it}/cmdline").read_bytes())


def is_gone(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].startswith("Z")
    except (FileNotFoundError, ProcessLookupError):
        return True
