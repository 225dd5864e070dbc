"""Applications that start a shared node, under real web servers.

For another run of `-k killed`, set DQLITEPY_TEST_WEB="7 30" (seed, kills).
"""

import http.client
import itertools
import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from uuid import UUID

import pytest
from support import PROGRAM, ROOT, free_address, host_and_port, wait_until
from support.seeds import chosen_seed
from web_servers import UVICORN, WebServer, needs_uvicorn

import libdqlitepy as db

VISITS = """
import json, os
import libdqlitepy as db

node = db.Node(os.environ["NODE"], "node")
node.start()

def visit():
    connection = db.connect(node, autocommit=True)
    connection.execute("CREATE TABLE IF NOT EXISTS visit (a)")
    return json.dumps([connection.execute("INSERT INTO visit VALUES (1)").lastrowid, os.getpid()]).encode()

def wsgi(_environment, respond):
    respond("200 OK", [])
    return [visit()]

async def asgi(_scope, _receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": visit()})

def create_app():
    import flask
    app = flask.Flask(__name__)
    app.get("/")(visit)
    return app
"""


def visits(command, folder):
    (folder / "visits.py").write_text(VISITS)
    return closing(WebServer(command, folder, NODE=free_address(), DQLITEPY_SHARED="yes"))


def test_flask_with_its_reloader(tmp_path):
    with visits("flask --app visits run --debug --host {host} --port {port}", tmp_path) as server:
        server.wait_for("Debugger is active")
        assert server.ask()[0] == 1
        (tmp_path / "visits.new").write_text(VISITS + "\n")
        (tmp_path / "visits.new").replace(tmp_path / "visits.py")
        server.wait_for("Debugger is active", 2)
        assert server.ask()[0] == 2


@pytest.mark.long
@needs_uvicorn
def test_uvicorn_with_two_workers(tmp_path):
    with visits(UVICORN + " --workers 2 --lifespan off visits:asgi", tmp_path) as server:
        server.wait_for("Started server process", 2)
        server.kill_runner()
        server.wait_for("Started server process", 3)
        assert [server.ask()[0] for _ in range(10)] == list(range(1, 11))


@pytest.mark.long
@pytest.mark.parametrize("option", ["", "--preload"])
def test_gunicorn_that_replaces_its_workers(tmp_path, option):
    with visits("gunicorn --bind {host}:{port} --workers 2 --max-requests 2 visits:wsgi " + option, tmp_path) as server:
        server.wait_for("Listening at")
        numbers, workers = zip(*(server.ask() for _ in range(12)), strict=True)
        assert numbers == tuple(range(1, 13))
        assert len(set(workers)) >= 6


TRANSACTIONS = """
import os, time
import libdqlitepy as db

node = db.Node(os.environ["NODE"], "node", shared=True, **{settings})
node.start()
with db.connect(node) as connection:
    connection.execute("CREATE TABLE IF NOT EXISTS visit (a)")

def wsgi(_environment, respond):
    with db.connect(node, replay=False) as connection:
        number = connection.execute("INSERT INTO visit VALUES (1)").lastrowid
        time.sleep(0.01)
    respond("200 OK", [])
    return [b"%d" % number]
"""


@pytest.mark.long
def test_gunicorn_fails_no_transaction_when_it_replaces_workers_and_settings(tmp_path):
    (tmp_path / "app.py").write_text(TRANSACTIONS.format(settings={}))
    command = "gunicorn --bind {host}:{port} --workers 4 --max-requests 10 --max-requests-jitter 20 app:wsgi"
    with closing(WebServer(command, tmp_path, NODE=free_address())) as server, ThreadPoolExecutor(6) as pool:
        server.wait_for("Listening at")
        answers = [pool.submit(server.ask) for _ in range(1200)]
        answers[600].result()
        (tmp_path / "app.new").write_text(TRANSACTIONS.format(settings={"storage": "file", "slow_statement_ms": 500}))
        (tmp_path / "app.new").replace(tmp_path / "app.py")
        server.process.send_signal(signal.SIGHUP)
        assert sorted(answer.result() for answer in answers) == list(range(1, 1201))
        assert "Traceback" not in server.log()
        assert (tmp_path / "node" / "pages").exists()


def post_note(host, text):
    """Returns all notes."""
    with closing(http.client.HTTPConnection(host.address, timeout=120)) as connection:
        connection.request("POST", "/", text)
        answer = connection.getresponse()
        assert answer.status == 200, host.log()
        return answer.read().decode().split()[1:]


@pytest.mark.long
@pytest.mark.parametrize("option", ["", "--preload"])
def test_the_service_of_first_steps_answers_whenever_it_has_a_majority(tmp_path, option):
    (source,) = re.findall(r"notes.py <<'END'\n(.*?)END\n", (ROOT / "docs/using/getting-started.md").read_text(), re.DOTALL)
    addresses, texts, acknowledged = [free_address() for _ in range(3)], map(str, itertools.count()), set()
    names = [f"host{number},{host_and_port(address)[0]}" for number, address in enumerate(addresses)]
    subprocess.run([PROGRAM, "certs", tmp_path / "certs", *names], check=True, capture_output=True)
    command = "gunicorn --bind {host}:{port} --workers 2 --max-requests 8 --max-requests-jitter 4 notes:app " + option

    def post(host):
        text, earlier = next(texts), acknowledged.copy()
        notes = post_note(host, text)
        assert len(notes) == len(set(notes))
        assert {text, *earlier} <= set(notes)
        acknowledged.add(text)

    def serve(alive, event=lambda: None):
        for host in alive:
            host.wait_for("Listening at")
        with ThreadPoolExecutor(4) as pool:
            answers = [pool.submit(post, host) for host in alive * 25]
            answers[10].result()
            event()
            for answer in answers:
                answer.result()

    def status():
        return subprocess.run([PROGRAM, "status", tmp_path / "0/node"], capture_output=True, text=True, check=False).stdout

    with ExitStack() as stack:
        hosts = []
        for number, address in enumerate(addresses):
            folder = tmp_path / str(number)
            shutil.copytree(tmp_path / f"certs/host{number}", folder / "node")
            (folder / "notes.py").write_text(source)
            server = WebServer(command, folder, DATA="node", ADDRESS=address, MEMBERS=",".join(addresses))
            hosts.append(stack.enter_context(closing(server)))
        serve(hosts)
        serve(hosts, lambda: [host.process.send_signal(signal.SIGHUP) for host in hosts])
        wait_until(lambda: len(re.findall(" voter .* required ", status())) == 3, 60, status)
        for lost in hosts:
            serve([host for host in hosts if host is not lost], lost.close)
            lost.start()
            serve([lost])
        for host in hosts:
            host.close()
        hosts[1].start()
        time.sleep(45)  # after the power cut, this host is alone for longer than the timeouts of the library and of gunicorn
        hosts[2].start()
        serve(hosts[1:])
        assert all("Autorestarting" in host.log() and "Traceback" not in host.log() for host in hosts)


class Example:
    """examples/python/web.py on three hosts."""

    READY = "Application startup complete"

    def __init__(self, work, workers):
        addresses = [free_address() for _ in range(3)]
        command = f"{UVICORN} --workers {workers} web:app"
        variables = {"DATA": "node", "CLUSTER": ",".join(addresses), "UVICORN_APP_DIR": str(ROOT / "examples/python")}
        self.hosts = {it: WebServer(command, work / str(number), NODE=it, **variables) for number, it in enumerate(addresses)}
        self.started = dict.fromkeys(self.hosts.values(), workers)
        self.client = db.Client(addresses)

    def settle(self):
        """Returns the leader's host."""
        for host, workers in self.started.items():
            host.wait_for(self.READY, workers)
        wait_until(lambda: [member.role for member in self.client.cluster()] == [db.VOTER] * 3, 30)
        return self.hosts[self.client.leader()]

    def close(self):
        self.client.close()
        for host in self.hosts.values():
            host.close()


@needs_uvicorn
@pytest.mark.long
def test_the_web_service_survives_the_loss_of_the_leader(tmp_path):
    with closing(Example(tmp_path, 1)) as example:
        leader, alive = example.settle(), list(example.hosts.values())
        notes = {}
        for number in range(1, 31):
            if number == 10:
                leader.close()
                alive.remove(leader)
            notes[alive[number % len(alive)].ask(f"/notes?text=note+{number}", "POST")] = f"note {number}"
        assert alive[0].ask("/notes") == notes


@pytest.mark.long
@pytest.mark.alone
@needs_uvicorn
def test_the_web_service_answers_every_request_while_workers_and_hosts_are_killed(tmp_path):
    seed, kills = map(int, os.environ.get("DQLITEPY_TEST_WEB", f"{chosen_seed(1)} 3").split())
    chance, ended, texts = random.Random(seed), threading.Event(), map(str, itertools.count())
    acknowledged, unanswered, struck = {}, set(), []

    def post(host):
        while not ended.wait(0.05):
            text, earlier = next(texts), max(len(struck) - 1, 0)
            try:
                acknowledged[text] = host.ask(f"/notes?text={text}", "POST")
                assert host.ask(f"/notes?first={acknowledged[text]}")[acknowledged[text]] == text
            except (ConnectionError, http.client.IncompleteRead):
                assert host in struck[earlier:]
                unanswered.add(text)

    def wait_for_notes():
        wanted = len(acknowledged) + 30
        wait_until(lambda: len(acknowledged) >= wanted or any(client.done() for client in clients), 60)

    with closing(Example(tmp_path, 4)) as example, ThreadPoolExecutor(6) as pool:
        leader, hosts = example.settle(), list(example.hosts.values())
        clients = [pool.submit(post, host) for host in hosts * 2]
        try:
            for kill in range(kills):
                wait_for_notes()
                struck.append(host := chance.choice([leader] * 3 + hosts))
                if kill % 3 < 2:
                    host.kill_runner()
                    example.started[host] += 1
                else:
                    host.close()
                    wait_for_notes()
                    host.start()
                    example.started[host] = 4
                leader = example.settle()
        finally:
            ended.set()
        for client in clients:
            client.result()
        with closing(db.connect(addresses=list(example.hosts), database="notes.db")) as connection:
            rows = connection.execute("SELECT text, id FROM note").fetchall()
    stored = {text: str(UUID(key)) for text, key in rows}
    print(f"seed {seed}: {len(acknowledged)} notes through {kills} kills")
    assert len(stored) == len(rows)
    assert acknowledged.items() <= stored.items()
    assert stored.keys() <= acknowledged.keys() | unanswered
