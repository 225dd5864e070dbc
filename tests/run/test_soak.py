"""`make soak` works, and tells a leak from a cache that fills and from a log that is cut."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.seeds import chosen_seed

from .soak import NOISE, keeps_growing, soak, unexplained_failures, use_of_folder, use_of_process

LEAKS = """
import sys, threading
kept = []
for line in sys.stdin:
    if line == "True\\n":
        kept += [b"x" * (1 << 20), *(open(f"{len(kept)}-{it}", "wb", buffering=0) for it in range(6))]
        kept[-1].write(open("/dev/urandom", "rb").read(3 << 20))
        threading.Thread(target=threading.Event().wait, daemon=True).start()
    print(flush=True)
"""


def test_only_lasting_growth_counts():
    def grows(shape):
        return keeps_growing("memory (MiB)", [50 + shape(second) for second in range(3600)])

    assert grows(lambda second: second / 300) and grows(lambda second: second % 70 + second / 100)
    assert not grows(lambda second: min(second, 2000)) and not grows(lambda second: second % 70)


@pytest.mark.parametrize("leaks", [True, False])
def test_each_leak_of_a_real_process_is_found(tmp_path, leaks):
    pipes, samples = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}, []
    with subprocess.Popen([sys.executable, "-c", LEAKS], cwd=tmp_path, text=True, **pipes) as process:
        for _ in range(8):
            print(leaks, file=process.stdin, flush=True)
            process.stdout.readline()
            samples.append(use_of_process(process.pid) | use_of_folder(tmp_path))
    assert {it: keeps_growing(it, [sample[it] for sample in samples]) for it in NOISE} == dict.fromkeys(NOISE, leaks)


def test_only_a_new_leader_or_an_own_restart_explains_a_failure():
    changes = [f"1970-01-01T00:0{minute}:00.000Z info: node 1 at a: node 2 at b is the leader in term 7" for minute in (2, 1)]
    failures = [f"failed step transfer from {began} to {began + 10}: disk I/O error" for began in (55, 115)]
    assert unexplained_failures(changes + failures) == failures[1:]
    start = "1970-01-01T00:02:06.000Z info: node 1 at a started in b"
    assert unexplained_failures([failures[1], start]) and not unexplained_failures([f"{failures[1]}\n{start}"])


@pytest.mark.long
def test_one_round_measures_everything(hosts):
    series, failures = soak(hosts(3), seconds=1, seed=chosen_seed(1), rate=4)
    assert all(max(values) > 0 for values in series.values()) and not failures


def test_requests_share_two_heaps(host):
    """Each of glibc's heaps keeps the memory of its largest request. All but the first lie in an aligned range of 64 MiB."""
    host.start().ready().sql("app.db", "CREATE TABLE t(a)")
    host.attach(sys.executable, "-c", "files = [open('app.db') for _ in range(12)]")
    maps = Path(f"/proc/{host.worker.process.pid}/maps").read_text()
    ranges = re.findall(r"^(\w+)-(\w+) rw-p .*\n\2-(\w+) ---p", maps, re.MULTILINE)
    assert sum(int(start, 16) % (64 << 20) == int(end, 16) % (64 << 20) == 0 for start, _, end in ranges) <= 1


OLD_READER = """
import sqlite3
writer, reader = (sqlite3.connect("app.db", isolation_level=None) for _ in range(2))
writer.execute("CREATE TABLE t(a)")
for _ in range(8):
    writer.execute("INSERT INTO t VALUES (randomblob(1000000))")
reader.executescript("BEGIN; SELECT count(*) FROM sqlite_schema")
for rowid in range(1, 9):
    writer.execute("UPDATE t SET a = randomblob(1000000) WHERE rowid = ?", [rowid])
reader.execute("SELECT a FROM t").fetchall()
"""


def test_the_log_explains_a_failed_read(host):
    # In file mode the read succeeds if a checkpoint has stored the old pages in time.
    options = "--storage", "memory", "--memory-limit-mb", "24"
    done = host.once(*options, program=(sys.executable, "-c", OLD_READER), check=False)
    assert "disk I/O error" in done.stderr and "app.db: database app.db_" in done.stderr, done.stderr
