"""Threads, tasks and web servers share one connection, while requests fail and are cancelled, and leaders move and die.

Each request is stored whole or not at all, as its caller was told. DQLITEPY_TEST_REQUESTS=5000 makes the runs longer.
"""

import asyncio
import os
import re
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from contextvars import Context
from pathlib import Path

import pytest
from support import ROOT, free_address, wait_until
from support.seeds import chosen_seed
from turns_model import SCHEMA, Request, RoughRequest, check
from web_servers import UVICORN, WebServer, needs_uvicorn

import libdqlitepy as db
from libdqlitepy import aio

REQUESTS, CLIENTS, SEED = int(os.environ.get("DQLITEPY_TEST_REQUESTS", "300")), 8, chosen_seed(1)


@contextmanager
def failovers(cluster):
    """Yields the record of outcomes, and checks it at the end. The leadership moves after a quarter, and dies after half."""

    def disturb():
        wait_until(lambda: len(told) > REQUESTS / 4, 120)
        cluster.watch("transfer", id=cluster.followers()[0].id)
        wait_until(lambda: len(told) > REQUESTS / 2, 120)
        cluster.leader().kill()

    told = {}
    with closing(cluster.connect("app.db")) as observer, ThreadPoolExecutor(1) as thread:
        observer.executescript(SCHEMA)
        term = cluster.status(cluster.settle())["term"]
        faults = thread.submit(disturb)

        def numbers(client):
            for number in range(client, 100 * REQUESTS, CLIENTS):
                is_last = faults.done() and number >= REQUESTS
                yield number
                if is_last:
                    return

        yield told, numbers
        faults.result()
        failures_outside = sum(RoughRequest(SEED, number, []).fails_outside for number in told)
        # The leadership may have moved to an embedded node, which `cluster.leader` does not know.
        leader = wait_until(lambda: cluster.watch("leader").value, 20, "a leader")
        check(observer, told, cluster.watch("status", address=leader).ok()["term"] - term, CLIENTS, failures_outside)


def in_threads(cluster, ask):
    with failovers(cluster) as (told, numbers), ThreadPoolExecutor(CLIENTS) as clients:

        def client(first):
            for number in numbers(first):
                told[number] = ask(number)

        list(clients.map(client, range(CLIENTS)))


@pytest.fixture(params=["replay", *(pytest.param(it, marks=pytest.mark.long) for it in ("no_replay", "embedded"))])
def options(request, three, tmp_path):
    if request.param == "embedded":
        with db.Node(free_address(), tmp_path / "own", cluster=three.addresses) as own:
            yield {"database": "app.db", "node": own, "read_mode": "linearizable", "replay": True}
    else:
        yield {"database": "app.db", "addresses": three.addresses, "replay": request.param == "replay"}


def test_threads(three, options):
    def ask(number):
        request = Request(SEED, number)
        try:
            request.run(shared, helpers)
        except Exception as error:
            return request.outcome(error)
        return request.outcome()

    with closing(db.connect(**options)) as shared, shared, ThreadPoolExecutor(2) as helpers:
        in_threads(three, ask)


def test_tasks(three, options):
    async def client(shared, first):
        for number in numbers(first):
            request = Request(SEED, number)
            (error,) = await asyncio.gather(request.run_async(shared), return_exceptions=True)
            told[number] = request.outcome(error)

    async def main():
        async with aio.connect(**options) as shared, shared:
            await asyncio.gather(*(client(shared, first) for first in range(CLIENTS)))

    with failovers(three) as (told, numbers):
        asyncio.run(main())


@pytest.mark.long
def test_threads_that_leave_things_behind(three):
    def ask(number):
        request = RoughRequest(SEED, number, litters[number % CLIENTS])
        try:
            request.run(shared, helpers)
        except Exception as error:
            return request.outcome(error)
        return request.outcome()

    litters = [[] for _ in range(CLIENTS)]
    with closing(db.open("app.db", cluster=three.addresses)) as shared, ThreadPoolExecutor(2) as helpers:
        in_threads(three, ask)


async def rough_client(shared, numbers, told, pause=None):
    socket, litter = Context(), []
    for number in numbers:
        request = RoughRequest(SEED, number, litter)
        request.delay = request.delay if pause is None else pause
        (error,) = await socket.run(asyncio.gather, request.run_async(shared), return_exceptions=True)
        told[number], socket = request.outcome(error), request.leaked or socket
    for generator in litter:
        await generator.aclose()


@pytest.mark.parametrize("clients", [2, 3])
def test_tasks_whose_queue_is_often_empty(node, database, connection, clients):
    async def main():
        async with aio.connect(node, database) as shared:
            await asyncio.gather(*(rough_client(shared, range(first, REQUESTS, clients), told, 0) for first in range(clients)))

    told = {}
    connection.executescript(SCHEMA)
    asyncio.run(main())
    check(connection, told, 0, clients, sum(RoughRequest(SEED, number, []).fails_outside for number in told))


@pytest.mark.long
def test_tasks_that_leave_things_behind(three):
    async def main():
        async with aio.open("app.db", cluster=three.addresses) as shared:
            await asyncio.gather(*(rough_client(shared, numbers(first), told) for first in range(CLIENTS)))

    with failovers(three) as (told, numbers):
        asyncio.run(main())


PRELUDE = """
import json, libdqlitepy
from turns_model import Request
SEED, MEMBERS = {seed}, {members}
db = libdqlitepy.open("app.db", cluster=MEMBERS)

def sample(request):
{sample}
        request.work(tx)
"""
FLASK = """
import contextlib, flask, sys
app = flask.Flask(__name__)

@app.get("/<way>/<int:number>")
def handle(way, number):
    request, gevent = Request(SEED, number, "transaction" if way == "sample" else None), sys.modules.get("gevent")
    try:
        with gevent.Timeout(request.cancelled_after, TimeoutError) if gevent else contextlib.nullcontext():
            sample(request) if way == "sample" else request.run(db)
    except Exception as error:
        return json.dumps("cancelled" if isinstance(error, TimeoutError) else request.outcome(error))
    return json.dumps(request.outcome())
"""
FASTAPI = """
import contextlib, fastapi, libdqlitepy.aio

@contextlib.asynccontextmanager
async def lifespan(_):
    global shared
    async with libdqlitepy.aio.open("app.db", cluster=MEMBERS) as shared:
        yield

app = fastapi.FastAPI(lifespan=lifespan)

@app.middleware("http")
async def tell_failures(http, proceed):
    try:
        return await proceed(http)
    except Exception as error:
        return fastapi.responses.JSONResponse(Request(SEED, int(http.url.path.split("/")[-1])).outcome(error))

def transaction():
    with db.transaction() as tx:
        yield tx

async def async_transaction():
    async with shared.transaction() as tx:
        yield tx

@app.get("/sample/{number}")
def with_sample(number: int):
    return sample(Request(SEED, number, "transaction")) or "stored"

@app.get("/mixed/{number}")
def mixed(number: int):
    return Request(SEED, number).run(db) or Request(SEED, number).outcome()

@app.get("/dependency/{number}")
def with_dependency(number: int, tx=fastapi.Depends(transaction, scope="function")):
    return Request(SEED, number, "transaction").work(tx) or "stored"

@app.get("/async_mixed/{number}")
async def async_mixed(number: int):
    return await Request(SEED, number).run_async(shared) or Request(SEED, number).outcome()

@app.get("/async_dependency/{number}")
async def with_async_dependency(number: int, tx=fastapi.Depends(async_transaction, scope="function")):
    return await Request(SEED, number, "transaction").work_async(tx) or "stored"
"""
GEVENT = "gunicorn service:app --bind {host}:{port} --worker-class gevent --timeout 120"
WAYS = ["sample", "mixed"]
ASGI = (FASTAPI, UVICORN + " service:app", "running on")
SERVERS = [
    pytest.param((FLASK, "flask --app service run --host {host} --port {port}", "Running on", WAYS), id="flask"),
    pytest.param((FLASK, GEVENT, "Booting worker", WAYS), id="gevent", marks=pytest.mark.long),
    pytest.param((FLASK, GEVENT + " --preload", "Booting worker", WAYS), id="gevent_after_fork"),
    pytest.param((*ASGI, [*WAYS, "dependency"]), id="fastapi", marks=needs_uvicorn),
    pytest.param((*ASGI, ["async_mixed", "async_dependency"]), id="async_fastapi", marks=[needs_uvicorn, pytest.mark.long]),
]


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.long
def test_the_readme_in_a_web_server(three, tmp_path, server):
    source, command, greeting, ways = server
    sample = re.search(r"^with db\b.*\n(?: {4}.*\n)+", (ROOT / "README.md").read_text(), re.MULTILINE)[0]
    prelude = PRELUDE.format(seed=SEED, members=three.addresses, sample=textwrap.indent(sample, "    "))
    (tmp_path / "service.py").write_text(prelude + source)
    path = os.pathsep.join([os.environ["PYTHONPATH"], str(Path(__file__).parent)])
    with closing(WebServer(command, tmp_path, PYTHONPATH=path)) as web:
        web.wait_for(greeting)
        in_threads(three, lambda number: web.ask(f"/{ways[number % len(ways)]}/{number}"))
