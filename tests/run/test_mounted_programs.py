"""Programs that preloading cannot reach write on three mounts at once, and lose their leader. SQLite's mptest runs on one."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import ROOT, mptest

from .hosts import PROGRAMS, execute, need
from .recipes import Recipe, wait_for_active, wait_slowly
from .visitors import NO_ANSWER, UnexpectedStatus

pytestmark = [pytest.mark.long, pytest.mark.needs("fuse")]
# The recipe for Bun answers on any path, in PocketBase's form.
RECORDS = "/api/collections/notes/records"
# A transaction that held the lost leader's write lock fails if the other survivor writes first (docs/using/extension.md).
OVERTAKEN = "lost with the leader or a lease, and nothing was committed: another writer has changed the database"


@pytest.mark.downloads
@pytest.mark.parametrize("title", ["PocketBase", "Bun"])
def test_three_servers_lose_no_record_with_their_leader(title, machines):
    recipe = Recipe(title)
    need(PROGRAMS / recipe.name / "complete")
    for machine in machines.nodes:
        machine.boot(recipe)
    for machine in machines.nodes:
        wait_for_active([machine])
    acknowledged, errors, done = {machine: [] for machine in machines.nodes}, {}, threading.Event()
    refused = {}

    def write(machine):
        # From the host itself, where a crash ends the connection.
        visitor = machine.visitor()
        visitor.source = machine.number
        for number in itertools.takewhile(lambda _: not done.wait(0.02), range(330)):
            try:
                visitor.expect(200, RECORDS, {"text": (text := f"{machine.number}-{number}")})
                acknowledged[machine].append(text)
            except UnexpectedStatus:
                refused[text] = machine
            except NO_ANSWER as error:
                errors[machine] = error
                return

    def wait_for_records(writers):
        goals = {machine: len(acknowledged[machine]) + 30 for machine in writers}
        wait_slowly(lambda: all(it in errors or len(acknowledged[it]) >= goal for it, goal in goals.items()), 60, acknowledged)

    leader = machines.settle()
    with ThreadPoolExecutor(3) as pool:
        writing = pool.map(write, machines.nodes)
        try:
            wait_for_records(machines.nodes)
            assert not errors and not refused
            leader.crash()
            wait_for_records([machine for machine in machines.nodes if machine is not leader])
        finally:
            done.set()
        list(writing)
    assert list(errors) == [leader], errors
    # The leader's program may answer with an error while its host dies, which leaves that outcome unknown.
    overtaken = {text for text, machine in refused.items() if machine is not leader}
    assert len(overtaken) <= 1 and all(OVERTAKEN in refused[text].log() for text in overtaken), refused

    leader.boot(recipe)
    wait_for_active([leader])
    for machine in machines.nodes:
        found = [record["text"] for record in machine.visitor().expect(200, f"{RECORDS}?perPage=1000").json["items"]]
        assert (set(itertools.chain(*acknowledged.values())) - set(found), len(found)) == (set(), len(set(found)))
        assert overtaken.isdisjoint(found)


@pytest.mark.needs("musl-gcc")
def test_a_static_musl_program_loses_no_row_with_its_leader(machines, tmp_path):
    sqlite, source = ROOT / "vendor/sqlite", Path(__file__).with_name("static_writer.c")
    execute("musl-gcc", "-static", "-w", "-I", sqlite, source, sqlite / "sqlite3.c", "-o", tmp_path / "app")
    for machine in machines.nodes:
        execute("install", "-D", tmp_path / "app", machine.disk / "image/app")
        machine.boot(Recipe("A static program"))
    for machine in machines.nodes:
        machine.wait_for_commits()
    leader = machines.settle()
    leader.crash()
    for survivor in set(machines.nodes) - {leader}:
        survivor.wait_for_commits()
        survivor.assert_has([row for machine in machines.nodes for row in machine.acknowledged()])


@pytest.mark.alone  # mptest waits a fixed 10 s for a transaction that needs half of that on a mount
def test_mptest_passes_on_a_mount(host, tmp_path):
    mptest.build(tmp_path)
    host.start("--mount").ready()
    for script, mode in zip(mptest.SCRIPTS, ("delete", "wal"), strict=True):
        name = f"{script}.{mode}.db"
        mptest.run(tmp_path, str(host.folder / name), script, "--journalmode", mode)
        assert name in [database["path"] for database in host.listed()]
