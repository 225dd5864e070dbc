"""A client of Hrana that hides nothing: it builds the JSON forms, and never repeats a request."""

from __future__ import annotations

import base64
import json
import select
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPMessage, HTTPSConnection

PIPELINE, CURSOR = "/v3/pipeline", "/v3/cursor"
CLOSE = {"type": "close"}
GET_AUTOCOMMIT = {"type": "get_autocommit"}
LOST = "DQLITEPY_TRANSACTION_LOST"
# Longer than all timers of the server.
SECONDS = 180


def encode(value):
    """A dictionary passes unchanged, for the forms that Python's values do not have."""
    match value:
        case None:
            return {"type": "null"}
        case int():
            return {"type": "integer", "value": str(value)}
        case float():
            return {"type": "float", "value": value}
        case str():
            return {"type": "text", "value": value}
        case bytes():
            return {"type": "blob", "base64": base64.b64encode(value).decode()}
    return value


def decode(value):
    match value:
        case {"type": "null"}:
            return None
        case {"type": "integer", "value": str(digits)}:
            return int(digits)
        case {"type": "float", "value": float(number) | int(number)}:
            return float(number)
        case {"type": "text", "value": str(text)}:
            return text
        case {"type": "blob", "base64": str(text)}:
            return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    raise AssertionError(f"{value} is no value of Hrana")


def source(sql):
    """A number stands for a stored text."""
    return {"sql_id" if isinstance(sql, int) else "sql": sql}


def statement(sql, *values, named=None, **fields):
    if values:
        fields["args"] = [encode(value) for value in values]
    if named:
        fields["named_args"] = [{"name": name, "value": encode(value)} for name, value in named.items()]
    return source(sql) | fields


def execute(sql, *values, **fields):
    return {"type": "execute", "stmt": statement(sql, *values, **fields)}


def step(sql, *values, when=None, **fields):
    return {"stmt": statement(sql, *values, **fields)} | ({"condition": when} if when else {})


def batch(*steps):
    """Takes the results of `step`, or plain SQL."""
    return {"type": "batch", "batch": {"steps": [it if isinstance(it, dict) else step(it) for it in steps]}}


def succeeded(number):
    return {"type": "ok", "step": number}


def negated(condition):
    return {"type": "not", "cond": condition}


def transaction(*texts, begin="BEGIN IMMEDIATE"):
    """The batch of @libsql/client: each step needs the one before it, and ROLLBACK follows unless COMMIT succeeds."""
    chain = [it | {"condition": succeeded(number)} for number, it in enumerate(batch(*texts, "COMMIT")["batch"]["steps"])]
    return batch(begin, *chain, step("ROLLBACK", when=negated(succeeded(len(chain)))))


def sequence(sql):
    return {"type": "sequence", **source(sql)}


def describe(sql):
    return {"type": "describe", **source(sql)}


def store_sql(number, sql):
    return {"type": "store_sql", "sql_id": number, "sql": sql}


def close_sql(number):
    return {"type": "close_sql", "sql_id": number}


def rows(result):
    return [tuple(map(decode, row)) for row in result["rows"]]


def codes(results):
    """Returns the error code of each of a pipeline's results, or None for a success."""
    return [result["error"]["code"] if result["type"] == "error" else None for result in results]


def strict_json(text):
    def refuse(word):
        raise AssertionError(f"{word} is no JSON")

    return json.loads(text, parse_constant=refuse)


@dataclass
class Answer:
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def json(self):
        return strict_json(self.body)

    @property
    def refusal(self):
        """The status and the code of an HTTP error, which must have the form that all clients understand."""
        assert self.status != 200 and self.headers["Content-Type"] == "application/json", self
        error = self.json
        assert error["message"] and error["message"] == error["error"], self
        return self.status, error["code"]

    def __repr__(self):
        return f"{self.status} {self.body[:600]!r}"


class Client:
    """One HTTP connection, and one stream at a time. `tls` is an SSLContext."""

    def __init__(self, address, token=None, tls=None):
        self.token, self.tls, self.baton, self.http = token, tls, None, None
        self.move(address)

    def move(self, address):
        """Sends the next requests to another member, as a load balancer does."""
        self.disconnect()
        self.address = address
        kind, options = (HTTPSConnection, {"context": self.tls}) if self.tls else (HTTPConnection, {})
        self.http = kind(address, timeout=SECONDS, **options)
        return self

    def disconnect(self):
        if self.http:
            self.http.close()

    __del__ = disconnect

    def send(self, method, path, body=None, headers=None):
        """Does not wait for the answer. A dictionary is sent as JSON."""
        if self.http.sock and is_readable(self.http.sock):
            self.disconnect()  # the server has closed the idle connection
        token = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        self.http.request(method, path, json.dumps(body).encode() if isinstance(body, dict) else body, token | (headers or {}))

    def receive(self):
        answer = self.http.getresponse()
        return Answer(answer.status, answer.headers, answer.read())

    def request(self, method, path, body=None, headers=None):
        self.send(method, path, body, headers)
        return self.receive()

    def post(self, *requests, path=PIPELINE, headers=None):
        """Returns the answer with any status, and leaves the baton as it is."""
        return self.request("POST", path, {"baton": self.baton, "requests": requests}, headers)

    def begin(self, *requests, path=PIPELINE):
        """The first half of `pipeline`, for a request that waits."""
        self.send("POST", path, {"baton": self.baton, "requests": requests})
        return self

    def finish(self):
        answer = self.receive()
        assert answer.status == 200, answer
        body = answer.json
        self.baton = body["baton"]
        return body["results"]

    def pipeline(self, *requests, path=PIPELINE):
        """Returns the results, and keeps the new baton."""
        results = self.begin(*requests, path=path).finish()
        assert len(results) == len(requests), results
        return results

    def cursor(self, *steps):
        """Returns the entries, and keeps the new baton."""
        answer = self.request("POST", CURSOR, {"baton": self.baton, "batch": batch(*steps)["batch"]})
        assert answer.status == 200 and answer.body.endswith(b"\n"), answer
        first, *entries = map(strict_json, answer.body.splitlines())
        self.baton = first["baton"]
        return entries

    def ok(self, *requests):
        """All requests must succeed. Returns the field `result` of the first one, or else its response."""
        results = self.pipeline(*requests)
        assert not any(codes(results)), str(results)[:2000]
        assert [it["response"]["type"] for it in results] == [it["type"] for it in requests]
        return results[0]["response"].get("result", results[0]["response"])

    def sql(self, sql, *values, **fields):
        """Returns the rows of a statement that must succeed. The stream stays open."""
        return rows(self.ok(execute(sql, *values, **fields)))

    def error(self, sql, *values, **fields):
        """Returns the error of a statement that must fail."""
        (result,) = self.pipeline(execute(sql, *values, **fields))
        assert result["type"] == "error", str(result)[:2000]
        return result["error"]

    def is_autocommit(self):
        return self.ok(GET_AUTOCOMMIT)["is_autocommit"]


def is_readable(connection):
    """Returns whether data or the end of the connection has arrived."""
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))
