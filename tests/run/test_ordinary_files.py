"""`run --files`: what is replicated, what a commit waits for, and what a host does with its own files."""

import errno
import hashlib
import json
import os
import shutil
import subprocess
import sys
import time
from datetime import datetime, timezone

import pytest
from support import PROGRAM, wait_until
from support.harness import Cluster
from support.mounts import mounts_below

from .file_hosts import ANNOUNCED, PRELUDE, active, script, set_aside, start, stored, stored_paths, switch, tree, wait_for_tree
from .hosts import Host, execute, need, plain_database, plain_rows

as_root = pytest.mark.needs("root")


def start_pair(cluster):
    """Returns the active host and a waiting one."""
    for host in cluster.nodes:
        start(host)
    first = active(*[host.ready() for host in cluster.nodes])
    return first, cluster[3 - first.number]


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("pair"), 2, node=Host) as cluster:
        yield start_pair(cluster)


def stored_bytes(host):
    return int(stored(host, "SELECT total(length(data)) >> 0 FROM chunks WHERE content NOT IN unused")[0])


def test_all_kinds_of_files_follow_without_a_commit(pair):
    first, other = pair
    steps = [
        "mkdir -p k/empty k/d/e; echo 1 > k/d/e/f; head -c 300000 /dev/urandom > k/big; : > k/none; ln -s /nowhere k/link",
        "echo 2 > k/tmp; chmod 444 k/tmp; ln k/tmp k/object; rm k/tmp; touch -d 1960-01-01 k/none; echo 3 > $'k/\\xff\\n'",
        "mv k/d k/moved; echo 4 >> k/moved/e/f; ln k/big k/twin; chmod 2750 k/empty; chown -h 7:8 k/link k/empty k/big || :",
        "echo 5 >> k/twin; rm -r k/moved k/link; echo 6 > k/moved; mkdir k/link; echo 7 > k/link/my-journal; echo 8 > k/a.log",
        "mkfifo k/link/brief; rm k/link/brief",
        "rm -r k",
    ]
    for step in steps:
        first.attach("bash", "-ec", step)
        wait_for_tree(other, tree(first.folder))
    assert not set_aside(other)


@pytest.mark.long
def test_appends_renames_and_links_send_only_new_bytes(hosts):
    # The shared pair may still store the files that another case has deleted.
    first, other = start_pair(hosts(2))
    script(first, "Path('grows').write_bytes(os.urandom(1_000_000)); commit()")
    before = stored_bytes(first)
    content = stored(first, "SELECT content FROM entries WHERE path = CAST('grows' AS BLOB)")
    with open(first.folder / "grows", "ab", buffering=0) as kept_open:
        time.sleep(3)  # From this age on, an open file is sent in the background.
        kept_open.write(b"x" * 10)
        wait_for_tree(other, tree(first.folder))
    script(
        first, "open('grows', 'a').write('12345'); commit(); os.rename('grows', 'g2'); commit(); os.link('g2', 'g3'); commit()"
    )
    assert stored_bytes(first) == before + 15
    assert stored(first, "SELECT DISTINCT content FROM entries WHERE CAST(path AS TEXT) IN ('g2', 'g3')") == content
    script(first, "f = open('g2', 'r+'); f.write('head'); f.seek(0, 2); f.write('tail'); f.close(); commit()")
    wait_for_tree(other, tree(first.folder))
    script(first, "Path('g2').write_text('small'); commit()")
    wait_until(lambda: stored(first, "SELECT count(*) FROM unused") == ["0"], 10, "replaced chunks are freed")


def test_a_commit_asks_run_only_after_a_change(pair, tmp_path):
    need("strace")
    code = "commit()\nfor _ in range(50): commit()"
    pair[0].attach("strace", "-o", tmp_path / "calls", "-s", "200", "-e", "sendto", sys.executable, "-c", PRELUDE + code)
    # The first commit fetches the descriptors, and `run` may be looking at its queue during another.
    assert 1 <= (tmp_path / "calls").read_text().count("await-files") < 25


def test_a_closed_file_is_stored_when_the_commit_returns(host):
    active(start(host))
    code = f"""
commit()
Path("upload").write_bytes(bytes(range(256)) * 8000)
still_open = open("attachment", "wb", buffering=0)
still_open.write(b"early")
commit("last")
os.kill({host.worker.process.pid}, signal.SIGKILL)
"""
    script(host, code, check=False)
    host.wait_for_exit()
    expected = tree(host.folder)
    shutil.rmtree(host.folder)
    assert not tree(host.folder)
    host.manage("export")
    assert tree(host.folder) == expected and sorted(expected) == ["attachment", "upload"]
    assert plain_rows(host.folder / "app.db") == ["x", "last"]


@pytest.mark.long
def test_what_is_always_left_out(host):
    host.dir = host.folder / "node"
    execute(PROGRAM, "secret", host.folder / "secret")
    active(start(host, "--except", "*.tmp", "--backup", host.folder / "store", "--tls-secret", host.folder / "secret"))
    code = """
import socket
socket.socket(socket.AF_UNIX).bind("socket")
os.mkfifo("fifo")
Path("app.db-shm").write_bytes((3007000).to_bytes(4, sys.byteorder))
for name in "a.tmp app.db.original app.db-wal.2.original a.pid a.log".split():
    Path(name).write_text("7")
Path("like-a-placeholder").write_text("x" * 1499)
commit()
"""
    script(host, code)
    listed = execute(PROGRAM, host.dir, "dqlitepy-files", "SELECT CAST(path AS TEXT) FROM entries ORDER BY 1").stdout
    assert listed.split() == ["a.log", "like-a-placeholder"]
    assert "HOLDS NO DATA" not in host.log()


def test_wrong_options_are_refused(host):
    assert host.once("--files", "*", check=False).returncode == 2
    for options, text in [
        (("--files", "*", "--storage", "memory"), "needs file mode"),
        (("--files", "../x"), "not below"),
        (("--files", "."), "needs a pattern"),
        (("--files", "*", "--backup", host.folder), "folder of its own"),
    ]:
        done = host.once("--one-instance", *options, check=False)
        assert done.returncode == 78 and text in done.stderr


def test_patterns_and_their_absence(host):
    for name in ("media/a/b.png", "settings.ini", "other/c.txt"):
        (host.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (host.folder / name).write_text(name)
    assert host.once().stderr.count('stay behind if this host were lost: "settings.ini", "other/c.txt"') == 1
    active(start(host, files="*.png"))
    assert stored_paths(host) == ["media", "media/a", "media/a/b.png"]
    host.stop()
    done = host.once("--one-instance", check=False)
    assert done.returncode == 78 and "the cluster replicates files" in done.stderr

    # No other host has been active since, so these changes count.
    (host.folder / "media/a/b.png").write_text("edited")
    expected = tree(host.folder)
    script(active(start(host)), "commit()")
    assert tree(host.folder) == expected and stored_paths(host) == sorted(expected)


@pytest.mark.long
def test_the_first_start_unites_files_and_a_returning_host_keeps_its_own(hosts):
    cluster = hosts(3)
    for host in cluster.nodes:
        (host.folder / f"only{host.number}").write_text("one")
        (host.folder / "same").write_text("same")
        start(host)
    first = active(*[host.ready() for host in cluster.nodes])
    assert sorted(tree(first.folder)) == ["only1", "only2", "only3", "same"]
    cluster.wait_for_voters()
    first.stop()
    second = active(*cluster.nodes)
    (first.folder / "same").write_text("differs")
    (first.folder / "new").mkdir()
    (first.folder / "new/local").write_text("local")
    (first.folder / "only3").write_text("edited")
    script(second, "os.remove('only1'); os.remove('only3'); Path('only2').write_text('two'); commit()")
    expected = tree(second.folder)
    switch(start(first).ready())
    assert tree(first.folder) == expected
    assert set_aside(first) == {"same": b"differs", "new/local": b"local", "only3": b"edited"}


@pytest.mark.long
def test_a_returning_host_does_not_bring_back_the_mode_of_a_directory(hosts):
    cluster = hosts(3)
    for host in cluster.nodes:
        start(host)
    first = active(*[host.ready() for host in cluster.nodes])
    cluster.wait_for_voters()
    absent = next(host for host in cluster.nodes if host is not first)
    script(first, "os.mkdir('d', 0o700); commit()")
    wait_for_tree(absent, tree(first.folder, False), False)
    absent.kill()
    database = "sqlite3.connect('d/{}.db').execute('CREATE TABLE t(a)'); commit()"
    script(first, "os.chmod('d', 0o750); " + database.format("one"))
    expected = tree(first.folder, False)
    start(absent).ready()
    # A new database makes the active host follow the catalog first.
    script(first, database.format("two"))
    assert tree(first.folder, False) == expected
    for host in cluster.nodes:
        wait_for_tree(host, expected, False)


@pytest.mark.long
def test_a_returning_host_sets_its_part_of_an_uploaded_database_aside(hosts, tmp_path):
    cluster = hosts(3)
    for host in cluster.nodes:
        start(host)
    first = active(*[host.ready() for host in cluster.nodes])
    cluster.wait_for_voters()
    plain_database(source := tmp_path / "source", "uploaded")
    part, content = source.read_bytes()[:3000], f"Path({str(source)!r}).read_bytes()"
    script(first, f"Path('upload').write_bytes({content}[:3000]); commit()")
    assert "upload" in stored_paths(first)
    first.stop()
    second = active(*cluster.nodes)
    script(second, f"with open('upload', 'ab') as file: file.write({content}[3000:])\ncommit()")
    second.sql("upload", "CREATE TABLE used AS SELECT 7")
    switch(start(first).ready())
    assert first.sql("upload", "SELECT * FROM used") == ["7"]
    assert (first.folder / "upload.original").read_bytes() == part


@pytest.mark.long
def test_differing_files_stop_the_first_start(hosts):
    one, two = sorted(hosts(2).nodes, key=lambda host: host.address)
    for host in (one, two):
        (host.folder / "key").write_text(host.address)
        start(host)
    assert two.wait_for_exit() == 78 and f"{two.folder}/key" in two.log()
    assert "the instance runs" not in one.log()
    start(two, "--import-from", two.address).ready()
    assert (one.ready().folder / "key").read_text() == two.address
    assert set_aside(one) == {"key": one.address.encode()}


@pytest.mark.long
def test_no_stored_path_leads_out_of_the_folder(host, tmp_path):
    outside = tmp_path / "outside"
    outside.mkdir()
    host.dir = host.folder / "above/node"
    script(active(start(host)), f"os.symlink('{outside}', 'link'); commit()")
    paths = ["../../outside/a", f"{outside}/b", "link/c", "x/../../../outside/d", "above", "above/node/info.yaml", "", "z"]
    rows = ", ".join(
        f"(NULL, CAST('{path}' AS BLOB), {0o104755}, 0, 0, 0, 0, 0, x'{hashlib.sha256().hexdigest()}', 0, 0, NULL)"
        for path in paths
    )
    publish = "UPDATE state SET stamp = 1, writer = 1, head = (SELECT max(id) FROM entries)"
    publish += "; INSERT INTO rounds SELECT head, 1, 0 FROM state"
    stored(host, f"BEGIN; INSERT INTO entries VALUES {rows}; {publish}; COMMIT")
    wait_until(lambda: host.log().count("the instance runs") == 2, 10, host.log)
    assert (host.folder / "z").stat().st_mode == 0o100755
    assert not list(outside.iterdir()) and (host.dir / "info.yaml").stat().st_size > 0


FAILING = """
for mode in ("DELETE", "OFF"):
    db.execute(f"PRAGMA journal_mode = {mode}")
    try:
        commit("lost")
    except sqlite3.OperationalError as error:
        print(error, db.execute("SELECT count(*) FROM t").fetchone()[0])
"""


def check_failure(host, cause):
    assert script(host, cause + FAILING).stdout.splitlines() == ["disk I/O error 0"] * 2
    named = f"{host.folder}/culprit cannot be stored"
    assert named in host.log() and named in execute(PROGRAM, "status", host.dir, check=False).stderr
    script(host, "os.remove('culprit'); Path('next').write_text('x'); commit('kept')")
    assert host.rows("app.db") == ["kept"] and stored_paths(host) == ["next"]
    assert "file_problem" not in json.loads(execute(PROGRAM, "status", "--json", host.dir, check=False).stdout)["program"]


def test_an_unreadable_file_fails_the_commit(host):
    without_rights = ("setpriv", "--bounding-set=-dac_override,-dac_read_search") if os.geteuid() == 0 else ()
    host.spawn_command(*without_rights, *host.run_words(("--one-instance", "--files", "*"), ANNOUNCED))
    # If `run` sees the file while it is open, `close` waits for the replication, and reports the failure too.
    cause = f"""
try:
    os.close(os.open("culprit", os.O_CREAT | os.O_WRONLY, 0))
except OSError as error:
    assert error.errno == {errno.EIO}
"""
    check_failure(active(host), cause)


@as_root
@pytest.mark.long
@pytest.mark.parametrize("way", [(), ("--mount",)], ids=["watched", "mounted"])
def test_a_file_that_does_not_fit_fails_the_commit(host, way):
    host.dir.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=80m,mode=700", "none", host.dir], check=True)
    try:
        # Only the mount's `close` reports the full disk.
        cause = f"assert bool(os.system('yes | head -c 100M > culprit')) == {bool(way)}"
        check_failure(active(start(host, *way)), cause)
    finally:
        host.kill()
        subprocess.run(["umount", "-l", host.dir], check=True)


@pytest.mark.long
def test_changes_that_inotify_does_not_report(pair):
    first, other = pair
    (first.folder / "mapped").write_text("before")
    outer = first.folder.with_name("outer")
    os.link(first.folder / "mapped", outer)
    wait_for_tree(other, tree(first.folder))
    outer.write_text("through another name")
    wait_for_tree(other, tree(first.folder))

    # The pause must be shorter than the lease, so the events are cheap ones. Two names keep the kernel from merging them.
    names = [str(first.folder / name) for name in ("mapped", "noise")]
    first.worker.pause()
    (first.folder / "noise").touch()
    with open("/proc/sys/fs/inotify/max_queued_events") as limit:
        for number in range(int(limit.read())):
            os.utime(names[number % 2])
    (first.folder / "after-the-overflow").write_text("x")
    first.worker.resume()
    script(first, "commit()")
    assert "after-the-overflow" in stored_paths(first)


@pytest.mark.long
def test_a_moved_folder_is_filled_again(host):
    script(active(start(host)), "Path('kept').write_text('x'); commit()")
    expected = tree(host.folder)
    host.folder.rename(host.folder.with_name("moved"))
    wait_until(lambda: host.log().count("the instance runs") == 2, 10, host.log)
    assert tree(host.folder) == expected


RACING = """
import itertools, threading, time
Path("wanderer0").write_text("x")
commit("first")
def wander():
    for number in itertools.count():
        os.rename(f"wanderer{number}", f"wanderer{number + 1}")
        time.sleep(0.0002)
threading.Thread(target=wander, daemon=True).start()
threading.Timer(DELAY, os.kill, [PID, signal.SIGKILL]).start()
for number in range(10_000):
    os.mkdir("incoming")
    Path("incoming/data").write_text(str(number) * 100_000)
    os.rename("incoming", str(number))
    commit(number)
"""


@pytest.mark.long
@pytest.mark.parametrize("delay", [0.7, 1.1, 1.5])
def test_a_kill_amid_renames_loses_no_file(host, delay):
    active(start(host))
    script(host, f"DELAY, PID = {delay}, {host.worker.process.pid}{RACING}", check=False)
    host.wait_for_exit()
    shutil.rmtree(host.folder)
    assert not tree(host.folder)
    host.manage("export")
    assert list(host.folder.glob("wanderer*"))
    for name in plain_rows(host.folder / "app.db")[1:]:
        assert (host.folder / name / "data").read_text() == name * 100_000


def now():
    return datetime.now(timezone.utc).isoformat(timespec="milliseconds")


def test_a_restore_to_a_time_restarts_the_program_with_its_files(host, tmp_path):
    script(active(start(host)), "Path('a').write_text('old'); Path('b').write_text('b'); commit('old')")
    execute(PROGRAM, "backup", host.dir, tmp_path / "store")
    then, expected = now(), tree(host.folder)
    script(host, "Path('a').write_text('new'); os.remove('b'); Path('c').write_text('c'); commit('new')")
    execute(PROGRAM, "backup", host.dir, tmp_path / "store")
    execute(PROGRAM, "restore", host.dir, tmp_path / "store", "--time", then, "--yes", cwd=tmp_path)
    wait_for_tree(host, expected)
    assert set_aside(host) == {"a": b"new", "c": b"c"}
    wait_until(lambda: host.attach("sqlite3", "app.db", "SELECT * FROM t", check=False).stdout == "old\n", 10, host.log)
    assert host.log().count("the instance runs") > 1


@pytest.mark.long
def test_a_restore_brings_back_what_was_deleted_after_the_database_was_read(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    script(active(start(host)), "Path('a').touch(); Path('gone').touch(); commit('a'); os.remove('gone'); commit('a')")
    execute(PROGRAM, "backup", host.dir, store)
    script(host, "db.execute('DELETE FROM t'); os.remove('a'); Path('later').touch(); commit(); os.remove('later'); commit()")
    execute(PROGRAM, "backup", host.dir, store, "--database", "dqlitepy-files")
    assert "lacks the files" in execute(PROGRAM, "backup", host.dir, tmp_path / "part", "--database", "app.db").stderr
    assert "ordinary file" in execute(PROGRAM, "restore", host.dir, store, "--database", "a", "--yes", check=False).stderr
    rebuilt = active(start(hosts(1)[1], "--restore-from", store))
    assert rebuilt.rows("app.db") == ["a", "a"] and sorted(tree(rebuilt.folder)) == ["a"]


@pytest.mark.long
def test_each_restored_row_has_its_file(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    script(active(start(host, "--backup", store)), "Path('0').write_text('0'); commit(0)")
    host.wait_for_log("stored a full copy of app.db")
    code = f"""
import itertools, time
began = time.time()
for number in itertools.takewhile(lambda _: time.time() < began + 10, itertools.count(1)):
    Path(str(number)).write_text(str(number))
    db.execute("UPDATE t SET a = ?", [number])
    os.remove(str(number - 1))
os.kill({host.worker.process.pid}, signal.SIGKILL)
"""
    script(host, code, check=False)
    # The time of a state of one database falls between the reads of both.
    steps = [
        path.name.split("-")[1]
        for name in ("app.db_*", "dqlitepy-files")
        for path in sorted(store.glob(f"v2/{name}/*/*.lz4"))[-3:]
    ]
    times = [datetime.strptime(step, "%Y%m%dT%H%M%S.%f%z").isoformat() for step in steps]
    for options in [(), *(("--restore-time", moment) for moment in times)]:
        rebuilt = active(start(hosts(1)[1], "--restore-from", store, *options))
        (name,) = rebuilt.rows("app.db")
        assert (rebuilt.folder / name).read_text() == name, options
        rebuilt.stop()


def test_files_need_a_choice_about_the_mount(host, tmp_path):
    config, started = tmp_path / "a.toml", ("--", "echo", "started")
    options = ("--address", host.address, "--databases", host.folder, "--one-instance", "--files", "*")
    done = execute(PROGRAM, "run", *options, *started, check=False)
    assert (done.returncode, done.stdout) == (78, "") and "add --mount, or --no-mount" in done.stderr
    assert execute(PROGRAM, "run", *options, "--mount", "--no-mount", *started, check=False).returncode == 2
    config.touch(0o600)
    for line, more in [("mount = false", ()), ('mount = "no"', ()), ("mount = true", ("--no-mount",))]:
        config.write_text(line)
        host.spawn_command(PROGRAM, "run", "--config", config, *options, *more, "--", *ANNOUNCED)
        assert active(host).alive and not mounts_below(host.folder)
        host.stop()
