"""`run` with a backup: containers without a volume, deployments that overlap, and restores by path."""

import json
import os
import random
import re
import shutil
import signal
import urllib.error
import urllib.request
from datetime import datetime, timezone
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.seeds import chosen_seed

from .hosts import execute, plain_rows

SELECT = ("sqlite3", "app.db", "SELECT group_concat(a) FROM t")
REPLACE = "sqlite3 app.db \"VACUUM INTO 'new.db'\" && mv new.db app.db"


def insert(value, path="app.db"):
    return ("sqlite3", path, f"CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES ({value})")


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "store").mkdir()
    return tmp_path / "store"


@pytest.fixture
def both(store):
    execute(PROGRAM, "backup", "--create", store)
    return ("--restore-from", store, "--backup", store)


def stored_rows(store, *options, path="app.db"):
    Path("copy.db").unlink(missing_ok=True)
    execute(PROGRAM, "restore", store, "--database", path, "--output", "copy.db", *options)
    return plain_rows("copy.db")


def probe(address, page):
    try:
        with urllib.request.urlopen(f"http://{address}/{page}", timeout=30) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def test_short_jobs_on_fresh_disks_keep_all_rows(hosts, store, both):
    jobs = [("--databases", f"disk{n}", *both, "--", *insert(n, f"disk{n}/app.db")) for n in range(3)]
    logs = [execute(PROGRAM, "run", *job).stderr for job in jobs]
    assert hosts(1)[1].once("--restore-from", store, program=SELECT).stdout == "0,1,2\n"
    assert not any("is silent for" in log for log in logs)


@pytest.mark.parametrize("end", ["exit", "kill $$"])
def test_a_job_whose_last_commit_misses_the_store_fails(host, store, end):
    program = ("sh", "-c", f"mv {store} {store}.away && sqlite3 app.db 'CREATE TABLE t(a)'; {end}")
    done = host.once("--backup", store, program=program, check=False)
    assert (done.returncode, "the last commits may be missing" in done.stderr) == (70, True)


def test_a_job_without_the_data_of_the_store_fails(hosts, store):
    hosts(1)[1].once("--backup", store, program=insert(0))
    done = hosts(1)[1].once("--backup", store, program=insert(1), check=False)
    assert (done.returncode, "is not backed up" in done.stderr, stored_rows(store)) == (70, True, ["0"])


@pytest.mark.long
def test_hosts_that_stop_one_after_the_other_succeed(hosts, store):
    cluster = hosts(3)
    for host in cluster.nodes:
        host.start("--backup", store, program=("sh", "-c", "trap 'exit 0' TERM; echo trapped >&2; while sleep 0.2; do :; done"))
    for host in cluster.nodes:
        host.wait_for_log("trapped")
    cluster[2].attach(*insert(1))
    assert [host.stop() for host in cluster.nodes] == [0, 0, 0]
    assert stored_rows(store) == ["1"]


def test_an_overlapping_deployment_is_not_ready_even_after_a_restart(hosts, store, both):
    old, http = hosts(1)[1].start(*both).ready(), free_address()
    old.attach(*insert(1))
    new = hosts(1)[1].start(*both, "--http", http)
    new.wait_for_log("is not backed up")
    wait_until(lambda: "--wait-for-predecessor" in probe(http, "readyz")[1], what="the reason")
    assert (probe(http, "readyz")[0], probe(http, "livez")[0]) == (503, 200)
    old.stop()
    new.stop()
    new.start(*both).wait_for_log("does not get ready")
    assert " serves " not in new.log()
    assert stored_rows(store) == ["1"]


def test_a_deployment_waits_for_the_last_upload_of_its_predecessor(hosts, store, both):
    old, http = hosts(1)[1].start(*both).ready(), free_address()
    late = hosts(1)[1].once(*both, "--wait-for-predecessor", "1s", check=False)
    assert (late.returncode, "stop the old container" in late.stderr) == (70, True)
    new = hosts(1)[1].start(*both, "--http", http, "--wait-for-predecessor", "2m")
    new.wait_for_log("waiting for the predecessor")
    old.attach(*insert(1))
    assert (probe(http, "livez")[0], "predecessor" in probe(http, "readyz")[1]) == (200, True)
    old.stop()
    new.ready().attach(*insert(2))
    new.stop()
    assert stored_rows(store) == ["1", "2"]


def test_a_deployment_waits_for_a_shared_volume(hosts, both):
    old, new = hosts(1)[1].start(*both).ready(), hosts(1)[1]
    new.spawn_command(*old.run_words([*both, "--wait-for-predecessor", "2m"], insert(2, old.folder / "app.db")))
    new.wait_for_log("another node still uses")
    old.attach(*insert(1))
    old.stop()
    assert new.wait_for_exit() == 0
    assert old.once(program=SELECT).stdout == "1,2\n"


def test_a_store_of_0_3_restores_also_without_a_renamed_database(hosts, store):
    shutil.copytree(Path(__file__).with_name("store-of-0.3"), store, dirs_exist_ok=True)
    execute(PROGRAM, "backup", "--verify", store)
    assert hosts(1)[1].once("--restore-from", store, program=SELECT).stdout == "1,2\n"
    [renamed] = store.glob("v2/new.db_*")
    shutil.rmtree(renamed)
    for command, code in [(("backup", "--verify", store), 1), (("restore", store, "--output", "a.db"), 0)]:
        done = execute(PROGRAM, *command, check=False)
        assert (done.returncode, f"{renamed.name} is missing" in done.stderr) == (code, True)
    assert hosts(1)[1].once("--restore-from", store, program=SELECT).stdout == "1\n"


def test_a_path_that_was_emptied_stays_empty(hosts, both):
    script = "sqlite3 app.db 'CREATE TABLE t(a)' && rm app.db && sqlite3 app.db .tables"
    hosts(1)[1].once(*both, program=("sh", "-c", script))
    done = hosts(1)[1].once(*both, program=("sqlite3", "app.db", ".tables"))
    assert (done.stdout, "is missing" in done.stderr) == ("", False)


@pytest.mark.long
def test_the_commands_know_the_folder(hosts, store):
    def ok(*arguments):
        return execute(PROGRAM, *arguments).stdout

    host = hosts(1)[1].start().ready()
    (host.folder / "sub").mkdir()
    host.attach(*insert(1))
    host.attach(*insert(7, "sub/gone.db"))
    assert "sub/gone.db was stored" in ok("backup", host.address, store)
    before = datetime.now(timezone.utc).isoformat()
    assert "sub/gone.db was stored" in ok("backup", host.address, "other", "--database", "sub/gone.db")
    assert "sub/gone.db" in ok("databases", host.address)
    listed = json.loads(ok("backup", "--list", "--json", store, "--database", "sub/gone.db"))
    assert [database["path"] for database in listed["databases"]] == ["sub/gone.db"]
    host.attach("sh", "-c", REPLACE)
    host.attach(*insert(2))
    host.attach(*insert(3, "later.db"))
    ok("delete", host.address, "sub/gone.db", "--yes")
    host.wait_for_files("app.db", "later.db")
    ok("backup", host.address, store)

    assert "Delete later.db" in ok("restore", host.address, store, "--time", before, "--yes")
    host.wait_for_files("app.db", "sub/gone.db")
    host.manage("undelete", "later.db")
    assert [host.rows(path) for path in ("app.db", "sub/gone.db", "later.db")] == [["1"], ["7"], ["3"]]
    ok("restore", host.address, store, "--database", "app.db", "--missing-rows", "t", "--yes")
    ok("restore", host.address, store, "--database", "later.db", "--as", "again.db", "--yes")
    assert (host.rows("app.db"), host.rows("again.db")) == (["1", "2"], ["3"])


def test_a_fresh_folder_starts_again_after_a_restore(hosts, store):
    hosts(1)[1].once("--backup", store, program=insert(1))
    fresh = hosts(1)[1].start().ready()
    fresh.attach(*insert(9))
    execute(PROGRAM, "restore", fresh.address, store, "--yes")
    refused = execute(PROGRAM, "restore", fresh.address, store, "--database", "dqlitepy-run", "--yes", check=False)
    fresh.stop()
    assert fresh.once(program=SELECT).stdout == "1\n"
    assert "another folder" in refused.stderr


@pytest.mark.parametrize(("remedy", "rows"), [("restore", ["1", "2", "3"]), ("take-over", ["1", "3"])])
def test_a_volume_that_is_set_back_is_noticed(host, store, remedy, rows):
    host.once("--backup", store, program=insert(1))
    shutil.copytree(host.dir, "volume", ignore=lambda folder, names: [it for it in names if Path(folder, it).is_socket()])
    assert "set back" not in host.once("--backup", store, program=insert(2)).stderr
    shutil.rmtree(host.dir)
    os.rename("volume", host.dir)
    host.start("--backup", store).wait_for_log("its data directory was set back")
    if remedy == "restore":
        execute(PROGRAM, "restore", host.address, store, "--yes")
    else:
        execute(PROGRAM, "backup", host.address, store, "--take-over")
    host.ready().attach(*insert(3))
    host.stop()
    assert stored_rows(store) == rows
    listed = execute(PROGRAM, "backup", "--list", store).stderr
    [(time, name)] = re.findall(r"set back.*--time (\S+) --database (app.db_\w+)", listed)
    assert stored_rows(store, "--time", time, path=name) == ["1", "2"]


def test_a_backup_of_one_path_restores_that_path_and_leaves_the_others(host, store):
    host.start().ready().attach(*insert(1))
    host.attach(*insert(7, "other.db"))
    for rows in (["1"], ["1", "2"]):
        execute(PROGRAM, "backup", host.address, store, "--database", "app.db")
        assert stored_rows(store) == rows
        host.attach("sh", "-c", REPLACE)
        host.attach(*insert(2))
    execute(PROGRAM, "restore", host.address, store, "--time", datetime.now(timezone.utc).isoformat(), "--yes")
    assert (host.rows("app.db"), host.rows("other.db")) == (["1", "2"], ["7"])


def test_a_continuous_backup_follows_a_path_through_a_rename(hosts, store):
    host, backup = hosts(1)[1].start().ready(), hosts(1)[1]
    host.attach(*insert(1))
    host.attach(*insert(7, "other.db"))
    backup.spawn_command(PROGRAM, "backup", host.address, store, "--follow", "--database", "app.db")
    backup.wait_for_log("of app.db")
    host.attach("sh", "-c", REPLACE)
    host.attach(*insert(2))
    assert (backup.stop(), "no database" in backup.log()) == (0, False)
    assert (stored_rows(store), list(store.glob("v2/other*"))) == (["1", "2"], [])


def back_up(host, store):
    """Returns the time that the backup reports for app.db."""
    stored = json.loads(execute(PROGRAM, "backup", host.address, store, "--json").stdout)["databases"]
    return next(database["time"] for database in stored if database["path"] == "app.db")


def test_a_path_restores_at_the_time_that_its_backup_reports(host, store):
    host.start().ready().attach(*insert(1))
    first = back_up(host, store)
    host.attach("sh", "-c", REPLACE)
    host.attach(*insert(2))
    assert stored_rows(store, "--time", back_up(host, store)) == ["1", "2"]
    assert stored_rows(store, "--time", first, path="./app.db") == ["1"]


def test_a_time_before_the_first_catalog_does_not_start_an_empty_folder(hosts, store):
    host = hosts(1)[1].start().ready()
    host.attach(*insert(1))
    done = hosts(1)[1].once("--restore-from", store, "--restore-time", back_up(host, store), program=SELECT, check=False)
    # On a fast disk, the catalog is stored within the same millisecond.
    assert done.stdout == "1\n" or ("has no backup of" in done.stderr and " serves " not in done.stderr), done.stderr


def test_a_staging_copy_does_not_get_the_store_during_a_restart_of_production(hosts, store, both):
    production = hosts(1)[1]
    production.once("--backup", store, program=insert(1))
    staging = hosts(1)[1].start(*both)
    wait_until(lambda: re.search("is silent for| serves ", staging.log()), 30, staging.log)
    # On a busy machine, the restart could take longer than the copy waits.
    staging.stop(signal.SIGKILL)
    production.once("--backup", store, program=insert(2))
    assert stored_rows(store) == ["1", "2"]
    staging.start(*both).wait_for_log("is not backed up")


@pytest.mark.long
def test_each_reported_state_of_a_path_restores_after_random_renames(host, store):
    chance, paths, reported = random.Random(chosen_seed(1)), ["app.db", "b.db"], []
    model = {path: [] for path in paths}
    host.start().ready()
    for step in range(8):
        for path in paths:
            host.attach(*insert(f"'{path}{step}'", path))
            model[path] = [*model[path], f"{path}{step}"]
        one, other = chance.sample(paths, 2)
        script, model[one], model[other] = chance.choice(
            [
                (REPLACE.replace("app.db", one), model[one], model[other]),
                (f"mv {other} {one}", model[other], []),
                (f"rm {other}", model[one], []),
            ]
        )
        host.attach("sh", "-c", script)
        done = execute(PROGRAM, "backup", host.address, store, "--json", *chance.choice([(), ("--database", one)]))
        reported += [(it["path"], it["time"], model[it["path"]]) for it in json.loads(done.stdout)["databases"] if it["path"]]
        assert stored_rows(store, path=one) == model[one]
    for path, time, rows in reported:
        assert stored_rows(store, "--time", time, path=path) == rows


def test_an_old_container_does_not_start_after_its_successor(hosts, store, both):
    old = hosts(1)[1]
    old.once(*both, program=insert(1))
    hosts(1)[1].once(*both, program=insert(2))
    old.start(*both)
    wait_until(lambda: re.search("does not get ready| serves ", old.log()), 30, old.log)
    assert (stored_rows(store), " serves " in old.log()) == (["1", "2"], False)
    execute(PROGRAM, "backup", old.address, store, "--take-over")
    old.ready().attach(*insert(3))
    old.stop()
    assert stored_rows(store) == ["1", "3"]


def test_a_job_that_forks_the_store_fails(hosts, store, both):
    old = hosts(1)[1].start().ready()
    old.attach(*insert(1))
    execute(PROGRAM, "backup", old.address, store)
    old.stop()
    hosts(1)[1].once(*both, program=insert(2))
    # Without --backup nothing holds the old node, and a backup of it makes the store a shared one.
    execute(PROGRAM, "backup", old.start().ready().address, store)
    old.stop()
    done = old.once(*both, program=insert(3), check=False)
    assert (done.returncode, "will not bring this node's commits" in done.stderr) == (70, True)


def test_a_restore_refuses_the_paths_of_other_files(host, store):
    host.start().ready().attach(*insert(1))
    back_up(host, store)
    (host.folder / "notes.txt").write_text("mine")
    (host.folder / "sub").mkdir()
    restore = (PROGRAM, "restore", host.dir, store, "--database", "app.db", "--yes", "--as")
    for path in ("notes.txt", "notes.txt/x.db", "sub", ".dqlitepy/x.db", "sub/.dqlitepy-run-1", "app.db.original"):
        assert "choose another path" in execute(*restore, path, check=False).stderr, path
    execute(*restore, "sub/x.db")
    host.wait_for_files("app.db", "notes.txt", "sub/x.db")


def test_a_restore_names_the_paths_that_it_leaves_out(host, store):
    host.start().ready().attach(*insert(1))
    back_up(host, store)
    before = datetime.now(timezone.utc).isoformat()
    host.attach(*insert(2, "later.db"))
    host.attach("sh", "-c", REPLACE)
    back_up(host, store)
    plan = execute(PROGRAM, "restore", host.address, store, "--time", before, "--dry-run").stdout
    assert re.findall("Left out: the earliest backup of (.*) is of", plan) == ["later.db", "another version of app.db"]
