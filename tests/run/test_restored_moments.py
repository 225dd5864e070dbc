"""A restore of `run` gives all databases and files as they were at one moment."""

import json
import shutil
import subprocess
import time
from datetime import datetime, timezone

import pytest
from support import PROGRAM, wait_until
from support.releases import EARLIER_PROGRAM, needs_earlier

from .file_hosts import ANNOUNCED, active, script, start, stored_paths, tree
from .hosts import execute

# After each commit the folder has one file, which bears the number in app.db or the next. other.db has that number or the last.
COUNTING = """
other = sqlite3.connect("other.db", isolation_level=None, timeout=60)
other.execute("CREATE TABLE t AS SELECT 0 AS a")
Path("0").touch()
commit(0)
steps = lambda: len(list(Path(STORE).glob("v2/other.db_*/*/*.lz4")))
for number in range(1, 100_000):
    os.rename(str(number - 1), str(number))
    for database in (db, other):
        database.execute("UPDATE t SET a = ?", [number])
    if steps() > 6:
        break
os.kill(PID, signal.SIGKILL)
"""


def restored(hosts, store, *options):
    """Returns the numbers of the files, of app.db and of other.db."""
    rebuilt = active(start(hosts(1)[1], "--restore-from", store, *options))
    found = [sorted(map(int, tree(rebuilt.folder))), *(int(*rebuilt.rows(name)) for name in ("app.db", "other.db"))]
    rebuilt.stop()
    return found


@pytest.mark.long
def test_each_restore_of_a_killed_backup_is_one_moment(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    active(start(host, "--backup", store))
    script(host, f"STORE, PID = '{store}', {host.worker.process.pid}{COUNTING}", check=False)
    # The host was lost between the uploads of two databases.
    for name in ("dqlitepy-run", "app.db_*"):
        max(store.glob(f"v2/{name}/*/*.lz4")).unlink()
    # These may confirm the removed steps, which a real backup does only after their upload.
    for confirmation in [*store.glob("v2/*/*/*.mark"), *store.glob("v2/.clusters/*.heartbeat")]:
        confirmation.unlink()
    steps = [path.name.split("-")[1] for path in sorted(store.glob("v2/other.db_*/*/*.lz4"))[-4:]]
    times = [datetime.strptime(step, "%Y%m%dT%H%M%S.%f%z").isoformat() for step in steps]
    for options in [(), *(("--restore-time", moment) for moment in times)]:
        files, first, second = restored(hosts, store, *options)
        assert len(files) == 1 and second + 1 >= files[0] >= first >= second > 0, (options, files, first, second)

    # Without its notes the store is one of 0.4, in which each row has its file.
    shutil.rmtree(store / "notes/v2/dqlitepy-run")
    files, first, _ = restored(hosts, store)
    assert first in files or first + 1 in files


def test_a_restore_to_a_time_has_no_deleted_file_and_no_later_directory(host, tmp_path):
    store = tmp_path / "store"
    script(active(start(host)), "Path('kept').touch(); Path('gone').touch(); commit(); os.remove('gone'); commit()")
    execute(PROGRAM, "backup", host.dir, store)
    then = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
    script(host, "os.makedirs('later/in'); sqlite3.connect('later/in/new.db').execute('CREATE TABLE t(a)'); commit()")
    execute(PROGRAM, "backup", host.dir, store)
    done = execute(PROGRAM, "restore", host.dir, store, "--time", then, "--yes", "--json", cwd=tmp_path)
    wait_until(lambda: host.log().count("the instance runs") > 1, 20, host.log)
    script(active(host), "commit()")
    assert sorted(tree(host.folder)) == stored_paths(host) == ["kept"] and json.loads(done.stdout)["one_moment"]


@pytest.mark.long
def test_an_idle_database_in_a_backup_without_cycles_brings_no_old_deletion_back(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    script(active(start(host)), "Path('gone').touch(); commit()")
    words = [PROGRAM, "backup", "--follow", host.dir, store, "--database", "app.db", "--database", "dqlitepy-files"]
    with subprocess.Popen(words) as backup:
        try:
            wait_until(lambda: len({mark.parent for mark in store.glob("v2/*/*/*.mark")}) == 3, 20, "the full copies")
            (host.folder / "gone").unlink()
            time.sleep(12)  # The age of the deletion.
            steps = len(list(store.glob("v2/dqlitepy-files/*/*.lz4")))
            (host.folder / "later").touch()
            wait_until(lambda: len(list(store.glob("v2/dqlitepy-files/*/*.lz4"))) > steps, 20, "a step of the files")
        finally:
            backup.kill()
    rebuilt = active(start(hosts(1)[1], "--restore-from", store))
    assert rebuilt.rows("app.db") == ["x"] and "gone" not in tree(rebuilt.folder)


@needs_earlier
def test_the_store_and_the_cluster_of_an_earlier_release(hosts, tmp_path):
    host = hosts(1)[1]
    words = host.run_words(("--one-instance", "--files", "*", "--backup", tmp_path / "old"), ANNOUNCED)
    host.spawn_command(EARLIER_PROGRAM, *words[1:])
    work = "touch 7; for name in app other; do sqlite3 $name.db 'CREATE TABLE t AS SELECT 7 AS a'; done"
    execute(EARLIER_PROGRAM, "run", "--attach", active(host).dir, "--", "sh", "-ec", work, cwd=host.folder)
    execute(PROGRAM, "backup", host.dir, tmp_path / "new")
    host.stop()
    assert [restored(hosts, tmp_path / name) for name in ("old", "new")] == [[[7], 7, 7]] * 2
