"""SQL over HTTP. Only the servers' time counts, and the baseline runs the same statements without a server."""

import json
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection
from typing import Any

from . import Rounds, always, case
from .data import ADD, BY_KEY, each, items, keys
from .side import PROGRAM, Side, free_port

Statements = Sequence[tuple[str, Sequence[int]]]


def start_servers(x: Side) -> int:
    """Starts as many members as the side has, and returns the last one's port for SQL."""
    members, port = [f"127.0.0.1:{free_port()}" for _ in x.keys.get("cluster", "").split(",")], 0
    x.program(PROGRAM, "secret", "secret")
    for at, address in enumerate(members):
        port = free_port()
        words = f"serve n{at} --address {address} --cluster {','.join(members)} --storage file --sticky-leader"
        command = [str(PROGRAM), *words.split(), "--tls-secret", "secret", "--sql", str(port)]
        server = x.stack.enter_context(subprocess.Popen(command, cwd=x.folder, stderr=subprocess.DEVNULL))
        x.stack.callback(server.kill)
        x.servers.append(server.pid)
    return port


def body_of(statements: Statements) -> bytes:
    """Returns a batch as libSQL's clients send it."""
    steps: list[dict[str, Any]] = [
        {"stmt": {"sql": sql, "args": [{"type": "integer", "value": str(value)} for value in values]}}
        for sql, values in statements
    ]
    for at, step in enumerate(steps[1:]):
        step["condition"] = {"type": "ok", "step": at}
    if statements[0][0].startswith("BEGIN"):
        steps.append({"stmt": {"sql": "ROLLBACK"}, "condition": {"type": "not", "cond": {"type": "ok", "step": len(steps) - 1}}})
    return json.dumps({"requests": [{"type": "batch", "batch": {"steps": steps}}, {"type": "close"}]}).encode()


def request(x: Side, script: Sequence[str], statements: Statements) -> Callable[[], None]:
    """Runs the script, and returns a function that sends the statements in one request."""
    if x.is_plain:
        db = x.db(*script, isolation_level=None)
        return lambda: each(db.execute(*statement).fetchall() for statement in statements)
    link = x.stack.enter_context(closing(HTTPConnection("127.0.0.1", start_servers(x), timeout=120)))
    token = x.program(PROGRAM, "token", "--tls-secret", "secret", "--database", x.name).decode().strip()

    def send(body: bytes) -> None:
        link.request("POST", "/v2/pipeline", body, {"Authorization": f"Bearer {token}"})
        answer = link.getresponse()
        text = answer.read()
        if answer.status != 200 or b'"message"' in text:
            raise OSError(text[-300:])

    for _ in range(1200):
        with suppress(OSError):
            send(body_of([("SELECT 1", ())]))
            break
        link.close()
        time.sleep(0.05)
    send(body_of([(sql, ()) for sql in script]))
    body = body_of(statements)
    return lambda: send(body)


@case(500, "request")
def http_by_key(x: Side, n: int) -> Rounds:
    send = request(x, items(1000), [(BY_KEY, (7,))])
    yield from always(lambda: each(send() for _ in range(n)))


@case(30000, "row")
def http_rows(x: Side, n: int) -> Rounds:
    yield from always(request(x, items(n), [("SELECT * FROM item", ())]))


@case(1000, "row")
def http_batch(x: Side, n: int) -> Rounds:
    yield from always(request(x, items(1), [("BEGIN IMMEDIATE", ()), *((ADD, key) for key in keys(n)), ("COMMIT", ())]))
