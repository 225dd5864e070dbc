"""The status page of `serve --http` and `status --http`: its data, and what a browser shows of it."""

import json
import re
import subprocess
import threading
import time
import urllib.error
import urllib.request
from contextlib import closing, contextmanager

import libdqlitepy
import pytest
from browser import Browser
from open_hosts import Hosts
from support import PROGRAM, wait_until
from support.harness import Cluster
from support.program import Server, run, servers

MARKUP = ["<img src=x onerror=alert(1)>", "\"'><script>alert(1)<", "&amp;`a`${1}<b>"]
SECRET = "a-private-value"
HTTP = ("--http", "127.0.0.1:0")


def page_of(server):
    if isinstance(server, str):
        return server
    return server.log().split("HTTP: ")[1].split("/metrics")[0].split()[-1]


def fetch(server, path, method="GET"):
    request = urllib.request.Request(page_of(server) + path, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as answer:
        return answer.headers, answer.read().decode()


def wait_for_status(server, condition):
    seen = []
    wait_until(lambda: seen.append(json.loads(fetch(server, "/status.json")[1])) or condition(seen[-1]), 20, lambda: seen[-1:])
    return seen[-1]


def wait_for_warning(server, words):
    status = wait_for_status(server, lambda it: any(words in warning["text"] for warning in it["warnings"]))
    return next(warning for warning in status["warnings"] if words in warning["text"])


def fill(cluster, *names):
    for name in names:
        assert run("--create", cluster.list, name, f"CREATE TABLE private_table AS SELECT '{SECRET}' a").returncode == 0


@contextmanager
def writing(cluster, name):
    stop = threading.Event()

    def write():
        with closing(libdqlitepy.connect(addresses=cluster.list, database=name)) as db:
            while not stop.wait(0.05):
                db.executescript("INSERT INTO private_table VALUES (1); SELECT count(*) FROM private_table")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        stop.set()
        writer.join()


@contextmanager
def observing(where):
    """Yields the address of the page of `status --http`."""
    with subprocess.Popen([PROGRAM, "status", where, "--http", "0"], stderr=subprocess.PIPE, text=True) as process:
        try:
            yield next(line for line in process.stderr if line.startswith("The status page is")).split()[-1].rstrip("/")
        finally:
            process.terminate()


@pytest.mark.long
def test_the_status_has_rates_and_a_blocking_transaction_but_no_sql_or_data(tmp_path):
    with servers(tmp_path, 2, *HTTP) as cluster, closing(libdqlitepy.connect(addresses=cluster.list, database="app.db")) as db:
        fill(cluster, "app.db", "other.db")
        cluster.settle()
        leader, (follower,) = cluster.leader(), cluster.followers()
        db.execute("BEGIN IMMEDIATE")
        db.execute(f"INSERT INTO private_table VALUES ('{SECRET}')")
        with writing(cluster, "other.db"):
            for member in (leader, follower):
                wait_for_status(member, lambda it: any(p["commits"] and p["entries"] and p["commit_p99"] for p in it["history"]))
        for member in (leader, follower):
            warning = wait_for_warning(member, "has held a write lock on app.db")
            assert f"`dqlitepy end {leader.address} {warning['text'].split()[1]}`" in warning["remedy"]
        headers, text = fetch(leader, "/status.json")
        assert {database["name"] for database in json.loads(text)["databases"]["largest"]} == {"app.db", "other.db"}
        assert not [word for word in (SECRET, "private_table", "INSERT") if word in text]
        assert "default-src 'none'" in headers["Content-Security-Policy"]
        with pytest.raises(urllib.error.HTTPError, match="405"):
            fetch(cluster[1], "/", "POST")
        db.rollback()
        wait_for_status(cluster[1], lambda it: "write lock" not in str(it["warnings"]))


def test_status_serves_the_page_only_if_the_command_line_says_so(tmp_path, monkeypatch):
    with servers(tmp_path, 1) as cluster:
        fill(cluster, "app.db")
        monkeypatch.setenv("DQLITEPY_HTTP", "127.0.0.1:0")
        assert "leader" in run("status", cluster.list).stdout
        assert run("status", cluster.list, "--http", "0", "--check").returncode == 2
        with observing(cluster.list) as page:
            assert page.startswith("http://127.0.0.1:")
            status = wait_for_status(page, lambda it: it["cluster"] and it["history"])
            assert (status["node"], status["databases"]["count"], len(status["cluster"]["members"])) == (None, 1, 1)
            with pytest.raises(urllib.error.HTTPError, match="404"):
                fetch(page, "/readyz")
            assert "the port is in use" in run("status", cluster.list, "--http", page.rpartition(":")[2]).stderr


def test_the_page_of_status_refuses_a_store_that_it_would_ignore(tmp_path):
    with servers(tmp_path, 1) as cluster:
        done = run("status", cluster.list, "--backup", tmp_path, "--http", cluster.list)  # a port that is in use
        assert done.returncode == 2 and "cannot be used with" in done.stderr


def test_a_lease_does_not_pass_for_a_folder_of_run(tmp_path):
    with servers(tmp_path, 1) as cluster, closing(cluster.connect("app.db")) as db:
        with db.hold_lease("migration"), observing(cluster.list) as page:
            assert not wait_for_status(page, lambda it: it["databases"]["count"])["databases"]["has_folder"]


def test_status_records_the_rates_while_nobody_asks(tmp_path):
    with servers(tmp_path, 1) as cluster, observing(cluster.list) as page:
        time.sleep(12)  # a request would add a point itself
        asked = time.monotonic()
        oldest = wait_for_status(page, lambda it: it["history"])["history"][0]
        assert oldest["age_seconds"] > time.monotonic() - asked


@pytest.mark.needs("chromium")
@pytest.mark.long
def test_a_browser_shows_a_cluster_of_open_from_outside(tmp_path):
    with Hosts(tmp_path, 3) as cluster, closing(Browser(tmp_path)) as browser:
        cluster.launch()
        cluster.settle()
        fill(cluster, "app.db", MARKUP[0])
        named = cluster.followers()[0]
        with observing(named.address) as page:
            browser.call("Page.navigate", url=page)
            browser.wait_for("#summary .tile", "3 of 3")
            browser.wait_for("#summary .tile", "Write lock", "free")
            browser.wait_for("#backup", "cannot see a separate dqlitepy backup --follow")
            with closing(cluster.connect(MARKUP[0])) as db, writing(cluster, "app.db"):
                db.execute("BEGIN IMMEDIATE")
                sessions = json.loads(run("sessions", "--json", cluster.list).stdout)["sessions"]
                (holder,) = (it["id"] for it in sessions if it["database"] == MARKUP[0])
                browser.wait_for("#summary .tile", f"session {holder}", MARKUP[0])
                wait_until(lambda: re.search(r"commits [1-9]", browser.texts("#rates")[0]), 60, lambda: browser.texts("#rates"))
            assert not [word for word in ("this node", "private", "undefined", "null") if word in browser.texts("body")[0]]
            assert browser.evaluate("document.querySelectorAll('body img').length") == 0
            assert not browser.reported("Log.entryAdded")
            named.kill()
            browser.wait_for("#summary .tile", "2 of 3")
            browser.wait_for("#rates .note", f"Without {named.address}")
        browser.wait_for("#offline", "dqlitepy status --http does not answer")
        assert not browser.reported("Runtime.exceptionThrown")


@pytest.mark.long
def test_the_status_has_gaps_and_damage_of_the_backup(tmp_path):
    store = tmp_path / "store"
    with servers(tmp_path, 1, *HTTP, "--backup", str(store)) as cluster:

        def backups(status):
            return (status["backup"]["store"] or {}).get("databases", [])

        fill(cluster, "app.db")
        (first,) = backups(wait_for_status(cluster[1], backups))
        assert (first["name"], first["is_damaged"]) == ("app.db", False)
        assert first["restorable"]
        # A change that the backup has missed leaves a gap, if that lasts more than 2 s.
        cluster[1].stop()
        cluster[1].arguments = HTTP
        cluster[1].serve()
        cluster[1].wait_for_log(" serves ")
        assert run(cluster.list, "app.db", "DELETE FROM private_table").returncode == 0
        assert wait_for_status(cluster[1], lambda it: len(it["history"]) >= 2)["backup"] is None
        cluster[1].stop()
        cluster[1].serve(None, "--backup", str(store))
        cluster[1].wait_for_log(" serves ")
        database = backups(wait_for_status(cluster[1], lambda it: backups(it) and backups(it)[0]["gaps"]))[0]
        assert database["gaps"][0] == [database["restorable"][0][1], database["restorable"][1][0]]
        min(store.rglob("*.db.lz4")).write_bytes(b"cut")
        assert "--verify" in wait_for_warning(cluster[1], "backup of app.db is damaged")["remedy"]
        assert str(store) not in fetch(cluster[1], "/status.json")[1]


def test_the_status_of_a_node_that_waits_for_others(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        cluster[2].serve(None, *HTTP)
        cluster[2].wait_for_log("HTTP: ")
        wait_for_warning(cluster[2], "This node is starting")


def test_the_status_warns_of_memory_and_certificates(tmp_path):
    with Cluster(tmp_path, 1, node=Server) as cluster:
        host = cluster.list.split(":")[0]
        assert run("certs", tmp_path / "certs", host, "--days", "10").returncode == 0
        cluster[1].dir = tmp_path / "certs" / host
        cluster[1].serve(None, *HTTP, "--memory-limit-mb", "64")
        cluster[1].wait_for_log(" serves ")
        wait_for_warning(cluster[1], f"The certificate of {cluster.list} expires in")
        writes = ["CREATE TABLE t(a)", *["INSERT INTO t VALUES (zeroblob(1000000))"] * 40]
        assert "memory limit" in run("--create", cluster[1].dir, "app.db", *writes).stderr
        assert "--memory-limit-mb" in wait_for_warning(cluster[1], "has refused writes")["remedy"]


@pytest.mark.long
@pytest.mark.needs("chromium")
def test_a_browser_shows_the_cluster_while_its_leaders_are_killed(tmp_path):
    with servers(tmp_path, 3, *HTTP, "--backup", str(tmp_path / "store")) as cluster, closing(Browser(tmp_path)) as browser:
        fill(cluster, "app.db", *MARKUP)
        cluster.settle()
        leader = cluster.leader()
        browser.call("Page.navigate", url=page_of(leader))
        browser.wait_for("#members tr", leader.address, "this node", "leader", "voter", "0 entries")
        browser.wait_for("#members th", "Storage")
        for label in ("Memory", "Free disk"):
            browser.wait_for("#summary .tile", label, "iB")
        browser.wait_for("#summary .tile", "3 of 3")
        with writing(cluster, "app.db"):
            browser.wait_for("#latency .legend span", "commit p99", "s")
            wait_until(lambda: "L" in browser.evaluate("document.querySelector('#latency .series-0[d]').getAttribute('d')"), 60)
        for part in ("#databases", "#backup"):
            wait_until(lambda it=part: set(browser.texts(f"{it} bdi")) == {"app.db", *MARKUP}, 60, lambda: browser.texts("bdi"))
        assert browser.evaluate("document.querySelectorAll('body img, body script, bdi *').length") == 0
        assert SECRET not in browser.evaluate("document.documentElement.outerHTML")
        for width, scheme in ((1200, "light"), (360, "dark")):
            browser.emulate(width, scheme)
            assert browser.evaluate("document.documentElement.scrollWidth") <= width
        # This has violations of the content security policy and failed requests.
        assert not browser.reported("Log.entryAdded")

        cluster.settle()
        watched, pages = cluster.leader(), [page_of(it) for it in cluster.nodes]
        browser.call("Page.navigate", url=page_of(watched))
        browser.wait_for("#members tr", watched.address, "this node", "leader")
        survivor, other = cluster.followers()
        watched.kill()
        browser.wait_for("#offline", "This node does not answer")
        browser.call("Page.navigate", url=page_of(survivor))
        browser.wait_for("#warnings .notice", f"{watched.address} is unreachable", "dqlitepy remove")
        browser.wait_for("#members tr", watched.address, "at least since 2")
        browser.wait_for("#summary .tile", "2 of 3", "no further one may fail")
        browser.wait_for("#members tr", cluster.leader().address, "leader")
        other.kill()
        browser.wait_for("#verdict", "No leader")
        browser.wait_for("#summary .tile", "1 of 3", "no majority")
        assert "dqlitepy remove" not in browser.texts("#warnings")[0]
        for member in (watched, other):
            member.serve()
        browser.wait_for("#summary .tile", "3 of 3")
        wait_until(lambda: "unreachable" not in browser.texts("main")[0], 60, lambda: browser.texts("main"))

        damaged = wait_for_status(survivor, lambda it: it["cluster"])
        damaged["cluster"]["member_faults"][survivor.address] = "damaged"
        browser.evaluate(f"void (window.fetch = async () => Response.json({json.dumps(damaged)}))")
        browser.wait_for("#members .badge.warning", "damaged")

        assert not browser.reported("Runtime.exceptionThrown")
        urls = {event["request"]["url"] for event in browser.reported("Network.requestWillBeSent")}
        assert all(url.startswith((*pages, "data:")) for url in urls), urls
