"""The manual's ways to migrate the data of a program that exits until that is done."""

import json
import re
import shlex
import signal

import pytest
from support import PROGRAM, ROOT, free_address, wait_until

from .file_hosts import active
from .hosts import execute

TITLE = "Migrate the program's data"
SCRIPTS = {
    "PROGRAM": """[ "$(sqlite3 "$1" 'PRAGMA user_version')" = 2 ] || exit 1; echo the instance runs; exec sleep 600""",
    # It takes longer than the program does to fail.
    "MIGRATION": """sqlite3 "$1" 'CREATE TABLE t AS SELECT 7 AS a'; sleep 1; sqlite3 "$1" 'PRAGMA user_version = 2'""",
}


def commands(host, *options):
    """Configures the host as `init` does, and returns the command of its service and those of the manual."""
    work, words = host.cluster.work, {"OPTIONS": shlex.join(options), "CLUSTER": "", "DIR": "", "ADDRESS": host.address}
    for name, text in SCRIPTS.items():
        (work / name).write_text(text)
        words[name] = f"sh -e {work / name} {host.folder}/app.db"
    settings = {"dir": str(host.dir), "address": host.address, "cluster": host.list, "databases": str(host.folder)}
    # Nothing passes this check, as during a migration.
    settings |= {"one-instance": True, "files": ["*"], "check": f"tcp://{free_address()}", "program": words["PROGRAM"].split()}
    settings |= {"mount": False}
    config = work / f"{host.label}.toml"
    config.touch(0o600)
    config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    words["dqlitepy"] = f"env DQLITEPY_CONFIG={config} {PROGRAM}"
    section = (ROOT / "docs/using/one-instance.md").read_text().split(f"\n## {TITLE}\n")[1].split("\n## ")[0]
    lines = ["dqlitepy run OPTIONS", *re.findall(r"```sh\n(.*)\n```", section)]
    return [re.sub(r"\w+", lambda word: words.get(word[0], word[0]), line) for line in lines]


def test_a_job_that_ends_with_the_program_names_the_way_to_migrate(host, tmp_path):
    program = f"echo the instance runs; until [ -e {tmp_path}/begun ]; do sleep 0.1; done; exit 1"
    active(host.start("--one-instance", program=("sh", "-c", program)))
    done = host.attach("sh", "-c", f": > {tmp_path}/begun; exec sleep 60", check=False)
    assert done.returncode == 70 and TITLE in done.stderr and "sleep infinity" in done.stderr


def test_a_migration_precedes_the_program(host):
    _, migrating, _, _ = commands(host)
    host.spawn_command(*shlex.split(migrating))
    assert active(host).rows("app.db") == ["7"]


@pytest.mark.parametrize(
    ("count", "way"),
    [(1, ()), pytest.param(3, ("--mount",), marks=[pytest.mark.long, pytest.mark.needs("fuse")])],
    ids=["single", "three mounted"],
)
def test_a_migration_by_hand_ends_the_failures_of_the_program(hosts, count, way):
    nodes = hosts(count).nodes
    for host, (service, *_) in [(host, commands(host, *way)) for host in nodes]:
        host.spawn_command(*shlex.split(service))
    wait_until(lambda: any("ended with code 1" in it.ready().log() for it in nodes), 30, "the program fails")
    host.stop()
    service, _, idle, migration = commands(host, *way)
    host.spawn_command(*shlex.split(idle))
    host.ready()
    execute("sh", "-c", migration)
    assert not any("the instance runs" in it.log() for it in nodes)
    host.worker.process.send_signal(signal.SIGINT)
    host.wait_for_exit()
    host.spawn_command(*shlex.split(service))
    assert active(*nodes).rows("app.db") == ["7"]
