"""A store that changes or fails between two requests of a backup."""

import json
import re
import time
from contextlib import closing

import libdqlitepy
import pytest
from mock_store import MockStore, as_json, error
from stores import KEYS, ok
from support import PROGRAM, wait_until
from support.program import Server, servers, status

pytestmark = pytest.mark.usefixtures("isolated")

STORE = "s3://backups/db"


@pytest.fixture
def mock(isolated, monkeypatch):
    with MockStore() as server:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": server.url}.items():
            monkeypatch.setenv(name, value)
        yield server


def test_retention_keeps_a_purged_database_that_is_filled_again_meanwhile(tmp_path, mock):
    refilled, purged = names = [f"app.db_{number:016x}" for number in range(2)]
    with servers(tmp_path, 1) as cluster:
        with closing(libdqlitepy.connect(addresses=cluster.list, database="dqlitepy-run")) as catalog:
            catalog.executescript("CREATE TABLE databases(name, path, state, importer, deletion)")
        for name in names:
            ok("--create", cluster.list, name, "CREATE TABLE t(a)")
        ok("backup", cluster.list, STORE)
        for name in names:
            ok("delete", cluster.list, name, "--yes")
        ok("backup", cluster.list, STORE)
        ok("backup", cluster.list, STORE, "--database", "dqlitepy-run")
        known = set(mock.objects)
        ok("--create", cluster.list, refilled, "CREATE TABLE t(a)")
        ok("backup", cluster.list, STORE, "--database", refilled)
        late = {key: mock.objects.pop(key) for key in set(mock.objects) - known}

        def upload_late(request):
            if f"notes/v2/{refilled}" in request.query.get("prefix", ""):
                mock.objects.update(late)

        mock.override = upload_late
        # Retention distrusts the longest interval between two copies, so two must exceed --keep.
        for options in [(), ("--keep", "1s")]:
            time.sleep(2)
            ok("backup", cluster.list, STORE, "--database", "dqlitepy-run", *options)
    mock.override = lambda _: None
    assert not [key for key in mock.objects if purged in key]
    ok("restore", STORE, "--database", refilled, "--output", "copy.db")


@pytest.mark.parametrize("overlaps", [True, False])
def test_a_node_that_cannot_claim_the_store_gets_ready_only_after_its_predecessor(tmp_path, mock, overlaps):
    both = ("--restore-from", STORE, "--backup", STORE)
    ok("backup", "--create", STORE)
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    with servers(tmp_path / "old", 1, *both) as old, servers(tmp_path / "new", 1) as spare:
        new = spare[1]
        new.stop()
        if not overlaps:
            old[1].stop()

        def refuse(request):
            is_new = "Credential=new/" in request.headers["Authorization"]
            is_claim = request.method == "PUT" or request.path.endswith("owners.json")
            return error(403, "AccessDenied") if is_new and is_claim else None

        mock.override = refuse
        new.spawn_command(PROGRAM, "serve", tmp_path / "empty", "--address", new.address, *both, AWS_ACCESS_KEY_ID="new")
        outcome = wait_until(lambda: re.search("does not get ready| serves ", new.log()), 60, new.log)
        assert outcome[0] == ("does not get ready" if overlaps else " serves ")


def test_a_host_that_has_left_its_commits_to_the_backup_ignores_the_last_upload(tmp_path, mock):
    """The host reads the store through a second server. There the backup lags, and begins to stop after the host's look."""

    def is_lease(request):
        return request.method == "GET" and request.path.endswith("/.lease.json")

    def lease(request):
        if not is_lease(request):
            return None
        # A periodic look begins with other requests, so this is the second look of the stop.
        is_late = all(map(is_lease, second.requests[-3:]))
        stored = json.loads(mock.serve(request).body)
        return as_json(**stored | {"index": 0, "confirmed": 0, "stopping": is_late})

    with servers(tmp_path, 2, "--backup", STORE) as cluster, MockStore() as second:
        second.objects, second.lock, second.override = mock.objects, mock.lock, lease
        wait_until(lambda: any("this member runs the backup" in it.log() for it in cluster.nodes), 30)
        host = Server(cluster, cluster.net.grow())
        where = ("--dir", host.dir, "--address", host.address, "--cluster", cluster.list, "--databases", tmp_path / "folder")
        options = ("--import-from", host.address, "--backup", STORE)
        host.spawn_command(PROGRAM, "run", *where, *options, "--", "sleep", "600", AWS_ENDPOINT_URL=second.url)
        host.wait_for_log(" serves ")
        wait_until(lambda: [it["role"] for it in status(cluster)["members"]] == ["voter"] * 3, 30)
        wait_until(lambda: any(map(is_lease, second.requests)), 30)
        assert host.stop() == 143, host.log()
