"""`run --files`: what changes cost, what a sync does, and with which folder a host continues."""

import contextlib
import os
import re
import shutil
import subprocess
import sys

import pytest
from support import PROGRAM, ROOT, free_address, wait_until
from support.metrics import metric_values, scrape
from support.seeds import chosen_seed

from .file_hosts import ANNOUNCED, active, after_boot, script, set_aside, start, stored, stored_paths, switch, tree, wait_for_tree
from .file_pairs import both_ways, kill, start_pair
from .hosts import execute, need
from .room import poll
from .soak import transfer

MOUNTED = ("--one-instance", "--mount", "--lease", "6s", "--files", "*")


@pytest.mark.long
@both_ways
def test_a_changed_file_is_patched_in_the_database_and_on_a_waiting_host(hosts, way):
    first, other = start_pair(hosts, *way)
    script(first, "Path('a').write_bytes(os.urandom(2_000_000)); os.link('a', 'b'); commit()")
    wait_for_tree(other, tree(first.folder))
    with open(other.folder / "a") as copy:
        for change in [
            "os.pwrite(a, b'12345678', 65532)",
            "os.ftruncate(a, 1_900_001); os.ftruncate(a, 1_950_000)",
            "os.pwrite(a, b'head', 0); os.pwrite(a, b'tail', 2_000_000)",
            "os.pwrite(a, b'in a hole', 1_970_000)",
        ]:
            (head,) = stored(first, "SELECT head FROM state")
            script(first, f"a = os.open('a', os.O_WRONLY); {change}; os.close(a); commit()")
            assert float(*stored(first, f"SELECT total(length(data)) FROM chunks WHERE version > {head}")) < 140_000
            wait_for_tree(other, tree(first.folder))
            assert os.path.samestat(os.fstat(copy.fileno()), (other.folder / "a").stat()), change
    assert not set_aside(other)


@pytest.mark.long
@both_ways
def test_freeing_keeps_up_with_writing(host, way):
    code = "for n in range(40): Path('a').write_bytes(os.urandom(1 << 20)); commit()"
    script(active(start(host, *way)), code)
    assert int(*stored(host, "PRAGMA page_count")) * 4096 < 10 << 20


@pytest.mark.long
def test_a_restore_brings_back_no_name_whose_bytes_were_overwritten(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    script(active(start(host, "--mount")), "for name in 'ab': Path(name).write_text('old')\ncommit()")
    execute(PROGRAM, "backup", host.dir, store)
    host.attach("sh", "-ec", "mv a c; mv b d; printf n 1<> c; printf er >> d; sync .")
    execute(PROGRAM, "backup", host.dir, store, "--database", "dqlitepy-files")
    rebuilt = start(hosts(1)[1], "--mount", "--restore-from", store)
    assert rebuilt.wait_for_exit() == 78 and re.findall(r'the file "(.*?)" is missing', rebuilt.log()) == ["a"]
    active(start(rebuilt, "--mount", "--restore-from", store))
    assert {name: (rebuilt.folder / name).read_text() for name in tree(rebuilt.folder)} == {"b": "old", "c": "nld", "d": "older"}


@pytest.mark.long
def test_the_costs_meet_their_targets():
    need("ss")
    subprocess.run([sys.executable, ROOT / "benches/file_changes.py", "--program", PROGRAM], check=True, timeout=600)


@pytest.mark.long
@both_ways
def test_the_last_active_host_continues_with_its_own_folder(host, way):
    active(start(host, *way, lease="6s"))
    script(host, "os.mkdir('todo'); os.mkdir('done'); Path('todo/job').write_text('1'); commit()")
    index = (host.dir / "run.files").read_bytes()
    script(host, "Path('todo/job').write_text('2'); commit()")
    kill(host)
    # It has not learned that its last round was stored, and the program has gone on.
    (host.dir / "run.files").write_bytes(index)
    (host.folder / "todo/job").rename(host.folder / "done/job")
    expected = tree(host.folder)
    script(active(start(host, *way)), "commit()")
    assert tree(host.folder) == expected and stored_paths(host) == sorted(expected) and not set_aside(host)

    host.stop()
    for name in ("todo", "done"):
        shutil.rmtree(host.folder / name)
    assert tree(active(start(host, *way)).folder) == expected


@pytest.mark.long
def test_a_missing_volume_is_no_deletion(host, namespaces):
    (volume := host.folder / "volume").mkdir()
    execute("mount", "-t", "tmpfs", "none", volume)
    try:
        script(active(start(host)), "Path('volume/a').write_text('kept'); commit()")
        host.stop()
    finally:
        execute("umount", "-l", volume)
    script(active(start(host)), "commit()")
    assert (volume / "a").read_text() == "kept"


@pytest.mark.long
def test_a_sync_fails_while_its_file_is_refused_and_nothing_is_lost(hosts):
    first, other = start_pair(hosts, "--mount", "--except", "local")
    first.attach("sh", "-ec", "seq 50000 > a; sync a")
    stored(first, "CREATE TRIGGER refuse BEFORE INSERT ON entries BEGIN SELECT RAISE(ABORT, 'refused'); END")
    done = first.attach("sh", "-c", "echo changed 1<> a; seq 500000 > b; sync a", check=False)
    assert "Input/output error" in done.stderr
    first.attach("sh", "-ec", "echo more >> a; echo 1 > local; sync local; rm local")
    stored(first, "DROP TRIGGER refuse")
    wait_until(lambda: first.attach("sync", "a", check=False).returncode == 0, 90, first.log)
    wait_for_tree(other, tree(first.folder))


@pytest.mark.long
def test_databases_are_copied_moved_and_removed_beside_a_busy_writer(hosts):
    first, other = start_pair(hosts, "--mount")
    work = """
    mkdir -p $1/old; cd $1; sqlite3 old/a.db 'CREATE TABLE t AS SELECT 7'; echo 1 > old/file; cp old/a.db old/b.db
    mv old new; mv new/b.db new/c.db; rm new/a.db; truncate -s 1G sparse; sync sparse; rm sparse; sync ."""
    busy = "for n in $(seq 100); do echo $n >> log; sync log; done"
    first.attach("sh", "-ec", f"work() {{ {work}; }}; work 1 & a=$!; work 2 & b=$!; {busy}; wait $a; wait $b")
    expected = tree(first.folder, False)
    assert tree(switch(other).folder, False) == expected and not set_aside(other)
    assert other.sql("1/new/c.db", "SELECT * FROM t") == ["7"] and sorted(os.listdir(other.folder / "2/new")) == ["c.db", "file"]


@pytest.mark.long
def test_a_boot_reads_no_resting_file(host, namespaces, tmp_path):
    need("strace")
    active(host.start(*MOUNTED, program=ANNOUNCED)).attach(
        "sh", "-ec", "yes | head -c 1M > resting; yes | head -c 1M > busy; sync ."
    )
    # Only two pairs of numbers are left: the header and the host's role.
    wait_until(lambda: (host.dir / "run.busy").stat().st_size == 2 * 16, 180, "two checkpoints")
    kill(host)
    expected, damage = tree(host.folder), b"x" * (1 << 20)
    (host.folder / "busy").write_bytes(damage)
    tracing = ("strace", "-Dffy", "--seccomp-bpf", "-e", "read,pread64", "-o", tmp_path / "calls")
    host.spawn_command(*after_boot(host), *tracing, *host.run_words(MOUNTED, ANNOUNCED))
    active(host)
    calls = "".join(path.read_text() for path in tmp_path.glob("calls.*"))
    busy, resting = (sum(map(int, re.findall(rf"/{name}>.* = (\d+)", calls))) for name in ("busy", "resting"))
    # The search for databases reads the first bytes of each file.
    assert busy >= 1 << 20 and resting < 4096
    assert tree(host.folder) == expected and set_aside(host) == {"busy": damage}


@pytest.mark.long
def test_syncs_continue_through_changes_of_the_leader(hosts):
    cluster = hosts(3)
    first = active(*[host.ready() for host in [start(host, "--mount") for host in cluster.nodes]])
    other = next(host for host in cluster.nodes if host is not first)
    for _ in range(3):
        cluster.settle()
        transfer(cluster, other)
        first.attach("sh", "-ec", "for n in 1 2 3; do echo $n >> a; sync a; done")
        assert stored(first, "SELECT size FROM entries") == [str((first.folder / "a").stat().st_size)]
    for host in cluster.nodes:
        wait_for_tree(host, tree(first.folder))
    assert "this node is the leader" in other.log()
    assert "cannot be stored" not in first.log() and first.log().count("the instance runs") == 1


WITHOUT_A_LEADER = """
import os
file = os.open("a", os.O_WRONLY | os.O_APPEND)
os.write(file, b"2")
for call in (lambda: os.fsync(file), lambda: [os.write(file, b"3" * 65536) for _ in range(64)], lambda: os.fsync(file)):
    try:
        call()
    except OSError as error:
        print(error.strerror)
"""


@pytest.mark.long
def test_syncs_and_writers_fail_without_a_leader_and_work_again_with_one(hosts):
    cluster = hosts(3)
    first = active(*[host.ready() for host in [start(host, "--mount", lease="300s") for host in cluster.nodes]])
    cluster.wait_for_voters()
    first.attach("sh", "-ec", "printf 1 > a; sync a")
    others = [host for host in cluster.nodes if host is not first]
    for host in others:
        kill(host)
    # By then the thread that stores the files is in its periodic reads, each of which waits for a leader.
    wait_until(lambda: "the cluster has had no leader" in first.log(), 60, first.log)
    errors = subprocess.check_output([sys.executable, "-c", WITHOUT_A_LEADER], cwd=first.folder, text=True, timeout=120)
    assert errors.splitlines() == ["Input/output error"] * 3
    start(others[0], "--mount", lease="300s").ready()
    wait_until(lambda: first.attach("sync", "a", check=False).returncode == 0, 90, first.log)
    wait_for_tree(others[0], tree(first.folder))
    assert (others[0].folder / "a").read_bytes().startswith(b"123")


def start_watched(cluster):
    """Returns the active host, and then the others."""
    for host in cluster.nodes:
        host.http = free_address()
        start(host, "--mount", "--http", host.http, lease="300s")
    first = active(*[host.ready() for host in cluster.nodes])
    cluster.wait_for_voters()
    return sorted(cluster.nodes, key=lambda host: host is not first)


def is_failing(host):
    return metric_values(scrape(host.http), "files_failing") == [1]


@pytest.mark.long
@pytest.mark.parametrize("role", ["active", "waiting"])
def test_the_gauge_shows_that_files_lack_a_leader(hosts, role):
    others = start_watched(hosts(3))
    host = others.pop(role == "waiting")
    for other in others:
        kill(other)
    wait_until(lambda: "the cluster has had no leader" in host.log(), 60, host.log)
    if role == "active":
        assert execute("sh", "-c", "echo > a; sync a", cwd=host.folder, check=False).returncode == 1
        assert is_failing(host)
    poll(lambda: is_failing(host), 120, "the gauge rises")
    start(others[1], "--mount", lease="300s").ready()
    poll(lambda: not is_failing(host), 60, "the gauge falls")


@pytest.mark.long
def test_renaming_a_directory_with_databases_fails_without_a_leader(hosts):
    first, *others = start_watched(hosts(3))
    script(first, "os.mkdir('old'); sqlite3.connect('old/a.db').execute('CREATE TABLE t(a)'); Path('a').touch(); commit()")
    code = f"""
import os, signal
file = os.open("a", os.O_WRONLY)
os.stat("old"), os.write(file, b"1"), os.fsync(file)
for process in {[host.worker.process.pid for host in others]}:
    os.kill(process, signal.SIGKILL)
os.write(file, b"2")
os.rename("old", "new")
"""
    with subprocess.Popen([sys.executable, "-c", code], cwd=first.folder, stderr=subprocess.PIPE, text=True) as renaming:
        try:
            assert "Input/output error: 'old'" in renaming.communicate(timeout=120)[1]
        finally:
            kill(others[0])
            start(others[0], "--mount", lease="300s").ready()
    wait_until(lambda: first.attach("sync", "a", check=False).returncode == 0, 90, first.log)
    script(first, "os.rename('old', 'new'); commit()")
    assert stored_paths(first) == ["a", "new"]


CROWD = """
import contextlib, ctypes, random
from concurrent.futures import ThreadPoolExecutor
def exchange(one, other):
    ctypes.CDLL(None).renameat2(-100, one.encode(), -100, other.encode(), 2)
def work(seed):
    chance = random.Random(seed)
    for _ in range(40):
        one, other = (chance.choice(["d/", "e/", "local/", ""]) + chance.choice("ab") for _ in "12")
        with contextlib.suppress(FileNotFoundError, FileExistsError), open(os.open(one, os.O_RDWR | os.O_CREAT)) as file:
            chance.choice([os.rename, os.link, exchange, lambda *_: exchange("d", chance.choice(["e", "local"]))])(one, other)
            os.pwrite(file.fileno(), chance.randbytes(chance.choice([8, 5000])), chance.randrange(30000))
            # Neither the size nor the time reveals the write.
            os.ftruncate(file.fileno(), 32000)
            os.utime(file.fileno(), (1, 1))
            chance.choice([os.fsync, id, id])(file)
list(ThreadPoolExecutor(4).map(work, range(first_seed, first_seed + 4)))
commit()
"""


@pytest.mark.long
def test_threads_that_exchange_link_and_write_the_same_files(hosts):
    first, other = start_pair(hosts, "--mount", "--except", "local")
    first.attach("mkdir", "d", "e", "local")

    def contents(host):
        return {path: found[4] for path, found in tree(host.folder).items() if not path.startswith("local")}

    def has_followed():
        with contextlib.suppress(OSError):
            return contents(first) == contents(other)

    for seed in range(0, 12, 4):
        script(first, f"first_seed = {chosen_seed(seed)}{CROWD}")
        wait_until(has_followed, 20, lambda: (contents(first), contents(other), other.log()[-2000:]))
