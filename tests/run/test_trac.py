"""Trac, unmodified, runs on three hosts, makes its own backup and is restored from it."""

import re
import shutil
import sys
from urllib.parse import urlencode

from support.network import Namespaces

from .hosts import PROGRAMS, execute, need
from .web_requests import PORT, request

TRAC = PROGRAMS / "trac"
ADMIN = (sys.executable, TRAC / "bin/trac-admin")


def start(cluster):
    for host in cluster.nodes:
        server = [sys.executable, TRAC / "bin/tracd", "--single-env", "--hostname", "127.0.0.1", "--port", PORT, host.folder]
        host.start(program=server, PYTHONPATH=str(TRAC), PYTHONUNBUFFERED="1")
    for host in cluster.nodes:
        host.wait_for_log("Serving on")
    cluster.settle()


def file_ticket(host, summary):
    form = urlencode({"__FORM_TOKEN": "1", "field_summary": summary, "action": "create", "submit": "Create ticket"})
    headers = {"Cookie": "trac_form_token=1", "Content-Type": "application/x-www-form-urlencoded"}
    status, page, _ = request(host, "/newticket", form, **headers)
    assert status == 303, page


def tickets(host):
    status, table, _ = request(host, "/query?status=!closed&col=id&col=summary&order=id&format=csv")
    assert status == 200, table
    return re.findall(r"^\d+,(.*)\r$", table, re.MULTILINE)


def test_trac_is_restored_from_its_own_backup(hosts, namespaces, tmp_path):
    need(TRAC / "complete")
    cluster, backup = hosts(3, network=Namespaces), tmp_path / "backup"
    one, two, three = cluster.nodes
    execute(*ADMIN, one.folder, "initenv", "Project", "sqlite:db/trac.db", PYTHONPATH=TRAC)
    execute(*ADMIN, one.folder, "permission", "add", "anonymous", "TICKET_CREATE", PYTHONPATH=TRAC)
    for host in (two, three):
        shutil.copytree(one.folder, host.folder, ignore=shutil.ignore_patterns("db"), dirs_exist_ok=True)
    start(cluster)
    saved = [f"from host {host.number}" for host in cluster.nodes]
    for host, summary in zip(cluster.nodes, saved, strict=True):
        file_ticket(host, summary)

    two.attach(*ADMIN, two.folder, "hotcopy", backup, PYTHONPATH=TRAC)
    plain = execute("sqlite3", backup / "db/trac.db", "PRAGMA integrity_check; SELECT summary FROM ticket ORDER BY id")
    assert plain.stdout.splitlines() == ["ok", *saved]
    file_ticket(one, "after the backup")
    assert tickets(three) == [*saved, "after the backup"]

    # Trac keeps connections and caches, so it needs a restart after a restore, as it does with a file.
    three.attach("cp", "-a", f"{backup}/.", three.folder)
    for host in cluster.nodes:
        assert host.stop() == 143
    start(cluster)
    file_ticket(two, "after the restore")
    for host in cluster.nodes:
        assert tickets(host) == [*saved, "after the restore"]
