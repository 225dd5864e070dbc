"""`dqlitepy changes --webhook` delivers to the manual's receiver, behind Debian's nginx with its default settings."""

import base64
import os
import re
import socket
import subprocess
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from changed_rows import Copy, cluster_rows, events
from prometheus_client.parser import text_string_to_metric_families
from standardwebhooks import Webhook
from stores import fails, ok, sql
from support import PROGRAM, ROOT, free_address, host_and_port, wait_until
from support.program import run
from support.tools import need

pytestmark = pytest.mark.usefixtures("isolated")

NGINX = ROOT / "build/programs/nginx"
ROWS = "CREATE TABLE t AS WITH n(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM n LIMIT 10000) SELECT k, hex(zeroblob(9)) v FROM n"


@contextmanager
def started(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield
        finally:
            process.kill()


@contextmanager
def nginx(upstream):
    """Changes only paths, and runs as one process of this user."""
    need(NGINX / "complete")
    address, here = free_address(), Path.cwd()
    site = "".join(f"{kind}_temp_path {here}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    site += f"server {{ listen {address}; location / {{ proxy_pass http://{upstream}; }} }}"
    settings = (NGINX / "etc/nginx/nginx.conf").read_text().replace("user www-data;", "")
    settings = re.sub(" /run/| /var/log/nginx/", f" {here}/", settings).replace("include /etc/nginx/sites-enabled/*;", site)
    Path("nginx.conf").write_text(settings.replace("/etc/nginx", f"{NGINX}/etc/nginx"))

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(host_and_port(address)) == 0

    with started([NGINX / "usr/sbin/nginx", "-e", "stderr", "-c", here / "nginx.conf", "-g", "daemon off; master_process off;"]):
        wait_until(listens, 30, "the start of nginx")
        yield address


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = self.headers, self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.append(request)
        status, headers = self.server.answer(*request)
        self.send_response(status)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()


@pytest.fixture
def receiver(isolated):
    with HTTPServer(("127.0.0.1", 0), Handler) as server, nginx(f"127.0.0.1:{server.server_port}") as server.front:
        server.requests, server.answer = [], lambda *_: (204, {})
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield server
        server.shutdown()


def changes(node, receiver, account=""):
    return "changes", node.list, "app.db", "--state", "state", "--webhook", f"http://{account}{receiver.front}/hook?key=SECRET"


def metrics():
    families = text_string_to_metric_families(Path("metrics").read_text())
    return {it.name.removeprefix("dqlitepy_changes_"): it.value for family in families for it in family.samples}


def test_a_large_step_is_reported_and_then_arrives_in_signed_parts(node, receiver):
    copy, command = Copy(), (*changes(node, receiver), "--initial", "--once", "--metrics-file", "metrics")
    sql(node, f"{ROWS}; INSERT INTO t VALUES (0, printf('%.*c', 800000, '€'))")
    message = fails(*command)
    assert "413" in message and "--webhook-max-bytes" in message and "SECRET" not in message
    os.utime("state/dqlitepy-step", (time.time() - 5000,) * 2)
    assert "lower --webhook-max-bytes" in fails(*command, "--webhook-max-bytes", 2_000_000)
    assert (receiver.requests, metrics()["delivery_failures_total"], metrics()["last_success_timestamp_seconds"]) == ([], 4, 0)
    assert metrics()["lag_seconds"] >= 5000

    manual = {"apply_step": lambda step: copy.take_step(events(step.decode()))}
    exec(re.search("```python\n(.*?)```", (ROOT / "docs/using/changes.md").read_text(), re.S)[1], manual)

    def answer(headers, body):
        if len(receiver.requests) == 4:
            manual["parts"].clear()
        status = manual["receive"](headers, body)
        return 503 if len(receiver.requests) in (2, 8, 10) else status, {}

    receiver.answer = answer
    secrets = ["whsec_" + base64.b64encode(letter * 32).decode() for letter in (b"a", b"b")]
    Path("secret").write_text("\n".join(secrets))
    ok(*command, "--webhook-max-bytes", 1 << 20, "--webhook-secret", "secret")
    assert copy.rows() == cluster_rows(node)
    assert [int(headers["Dqlitepy-Part"]) for headers, _ in receiver.requests] == [1, 2, 2, 3, 1, 2, 3, 4, 4, 5, 5]
    assert [part.endswith(b"\n") for part in manual["parts"]] == [True, True, False, False, True]
    assert len({headers["webhook-id"] for headers, _ in receiver.requests}) == 3 + 5, "only a 409 renews the ids"
    for headers, body in receiver.requests:
        for secret in secrets:
            Webhook(secret).verify(body, dict(headers), json_parse=False)
    assert metrics()["lag_seconds"] < 5000 < metrics()["last_success_timestamp_seconds"]


@pytest.mark.parametrize(("value", "pause"), [("700", "700s"), ("Fri, 01 Jan 2100 00:00:00 GMT", "3600s"), ("soon", "250ms")])
def test_retry_after_sets_the_pause_while_the_metrics_go_on(node, receiver, value, pause):
    sql(node, "CREATE TABLE t(a)")
    receiver.answer = lambda *_: (429, {"Retry-After": value})
    with open("log", "w") as log, started([PROGRAM, *changes(node, receiver), "--metrics-file", "metrics"], stderr=log):
        wait_until(lambda: f"retrying in {pause}" in Path("log").read_text(), 30, Path("log").read_text)
        wait_until(lambda: metrics()["delivery_failures_total"] and metrics()["lag_seconds"] >= 1, 30, metrics)
    assert value == "soon" or len(receiver.requests) == 1


def test_failed_reads_are_counted(node):
    assert "no database" in fails("changes", node.list, "absent", "--state", 'a"b', "--metrics-file", "metrics")
    assert metrics()["read_failures_total"] == 1


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_headers_and_the_password_arrive_as_meant(node, receiver, encoding):
    sql(node, "CREATE TABLE t(a)")
    Path("headers").write_text("X-Key: a#b\r\n \r\n# note: none\r\ncontent-type: text/plain\r\n", encoding)
    ok(*changes(node, receiver, "me%40home:p%40ss+%25:@"), "--once", "--webhook-headers", "headers")
    ((headers, _),) = receiver.requests
    assert (headers["X-Key"], headers.get_all("Content-Type"), headers["Dqlitepy-Part"]) == ("a#b", ["text/plain"], None)
    assert base64.b64decode(headers["Authorization"].removeprefix("Basic ")) == b"me@home:p@ss+%:"


def test_no_error_repeats_a_token(node, receiver):
    Path("wrong").write_text("\nBearer SECRET\n")
    Path("own").write_text("Dqlitepy-Step: SECRET")
    command = changes(node, receiver, "me:SECRET@")
    assert "line 2" in fails(*command, "--webhook-headers", "wrong")
    for option in ("--webhook-headers", "--webhook-secret"):
        for value in ("wrong", "own", "Authorization: Bearer SECRET", "X-Key:SECRET", "X-Key:1SECRET", "whsec_SECRET", "SECRET"):
            message = fails(*command, option, value)
            assert option in message and "SECRET" not in message
    assert "SECRET" not in fails(*command[:-1], command[-1].replace("http", "ftp"))
    assert run(*command, "--webhook-max-bytes", 0).returncode == 2
