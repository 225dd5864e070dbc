"""Unmodified programs from their packages run on three hosts, whose leader is killed under load."""

import itertools
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from urllib.parse import urlencode

import pytest
from support import wait_until
from support.network import Namespaces

from .hosts import PROGRAMS, execute, need
from .web_requests import PORT, request

DEBIAN = PROGRAMS / "debian/usr"


class Isso:
    """A comment server in Python. It creates its database."""

    select = "SELECT text FROM comments"

    def start(self, host):
        need(PROGRAMS / "python/complete")
        settings = host.cluster.work / f"isso{host.number}.cfg"
        settings.write_text(
            f"[general]\ndbpath = {host.folder}/app.db\nhost = http://127.0.0.1:{PORT}/\n"
            f"[server]\nlisten = http://127.0.0.1:{PORT}/\n[guard]\nenabled = false\n"
        )
        # Isso does not expect a second process to create its tables at the same moment.
        first = "" if host.number == 1 else f"until [ -e {host.cluster.work}/first-is-up ]; do sleep 0.1; done; "
        words = [sys.executable, PROGRAMS / "python/bin/isso", "-c", settings, "run"]
        host.start(program=["sh", "-c", first + 'exec "$@"', "sh", *words], PYTHONPATH=str(PROGRAMS / "python"))

    def write(self, host, text):
        status = request(host, "/new?uri=/post", {"text": text, "title": "Post"})[0]
        (host.cluster.work / "first-is-up").touch()
        return status == 201


class ExistingDatabase:
    """The first host has a SQLite file, which is imported."""

    select = "SELECT a FROM notes"

    def start(self, host):
        if not host.dir.exists() and host.number == 1:
            execute("sqlite3", host.folder / "app.db", "CREATE TABLE notes(a)")
        self.launch(host)


class PhpLiteAdmin(ExistingDatabase):
    """A web interface in PHP. It finds databases by listing the folder and reading their headers."""

    def launch(self, host):
        need("php", DEBIAN / "share/phpliteadmin")
        site = host.cluster.work / f"site{host.number}"
        site.mkdir(exist_ok=True)
        (site / "index.php").write_bytes((DEBIAN / "share/phpliteadmin/phpliteadmin.php").read_bytes())
        (site / "phpliteadmin.config.php").write_text(f"<?php $password = ''; $directory = '{host.folder}';")
        options = [f"-dextension={next(DEBIAN.glob('lib/php/*/mbstring.so'))}", f"-dsession.save_path={site}"]
        libraries = str(next(DEBIAN.glob("lib/*/libonig.so.5")).parent)
        host.start(program=["php", *options, "-S", f"127.0.0.1:{PORT}", "-t", site], LD_LIBRARY_PATH=libraries)

    def write(self, host, text):
        path = "/index.php?" + urlencode({"view": "sql", "database": host.folder / "app.db"})
        _, page, headers = request(host, path)
        token = re.search(r'name="token" value="(\w+)"', page)
        form = {
            "token": token[1] if token else "",
            "query": "Go",
            "delimiter": ";",
            "queryval": f"INSERT INTO notes VALUES ('{text}')",
        }
        headers = {"Cookie": headers["Set-Cookie"].split(";")[0], "Content-Type": "application/x-www-form-urlencoded"}
        # It repeats the statement, and an error would follow in the same box.
        return f"{text}&#039;)</b></div>" in request(host, path, urlencode(form), **headers)[1]


class Soul(ExistingDatabase):
    """A REST server in Node.js, with better-sqlite3."""

    def launch(self, host):
        need("node", PROGRAMS / "soul/complete")
        host.start(program=["node", PROGRAMS / "soul/node_modules/.bin/soul", "-d", host.folder / "app.db", "-p", PORT])

    def write(self, host, text):
        return request(host, "/api/tables/notes/rows", {"fields": {"a": text}})[0] == 201


class Sequel(ExistingDatabase):
    """The command of a database toolkit in Ruby, attached for each row as a cron job would be."""

    def launch(self, host):
        need("ruby", DEBIAN / "bin/sequel")
        host.start()

    def write(self, host, text):
        words = ["ruby", DEBIAN / "bin/sequel", "sqlite://app.db", "-c", f"DB[:notes].insert(a: '{text}')"]
        return host.attach(*words, check=False, RUBYLIB=DEBIAN / "lib/ruby/vendor_ruby").returncode == 0


@pytest.mark.parametrize("kind", [Isso, *(pytest.param(it, marks=pytest.mark.long) for it in (PhpLiteAdmin, Soul, Sequel))])
def test_no_acknowledged_row_is_lost_with_the_leader(kind, hosts, namespaces):
    program, cluster, stop = kind(), hosts(3, network=Namespaces), threading.Event()
    acknowledged = {host: [] for host in cluster.nodes}

    def write(host):
        for number in itertools.count():
            text = f"row {host.number}-{number}"
            try:
                acknowledged[host] += [text] if program.write(host, text) else []
            except (OSError, HTTPException):
                stop.wait(0.1)
            if stop.wait(0.01):
                return

    def wait_for_writes(writing):
        goals = {host: len(acknowledged[host]) + 5 for host in writing}
        wait_until(lambda: all(len(acknowledged[host]) >= goal for host, goal in goals.items()), 30, lambda: acknowledged)

    for host in cluster.nodes:
        program.start(host)
    for host in cluster.nodes:
        host.ready()
    cluster.settle()
    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, host) for host in cluster.nodes]
        try:
            wait_for_writes(cluster.nodes)
            leader = cluster.leader()
            term = cluster.status(leader)["term"]
            leader.kill()
            wait_for_writes([host for host in cluster.nodes if host is not leader])
            program.start(leader)
            wait_for_writes(cluster.nodes)
        finally:
            stop.set()
    for writer in writers:
        writer.result()

    assert cluster.status(cluster.leader())["term"] > term
    for host in cluster.nodes:
        rows = host.sql("app.db", program.select)
        assert len(rows) == len(set(rows)) and set(rows) >= set(itertools.chain(*acknowledged.values()))
    assert leader.sql("app.db", "PRAGMA integrity_check") == ["ok"]
