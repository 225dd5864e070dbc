"""A small object store on loopback whose answers a test can replace, with services that issue keys, and a proxy."""

from __future__ import annotations

import hashlib
import json
import select
import socket
import ssl
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

BUCKET = "/backups"


@dataclass
class Request:
    """What a client has sent."""

    method: str
    path: str
    query: dict[str, str]
    headers: Message
    body: bytes

    @property
    def is_listing(self) -> bool:
        return "list-type" in self.query

    @property
    def form(self) -> dict[str, str]:
        return dict(parse_qsl(self.body.decode()))


@dataclass
class Answer:
    """What the server sends."""

    status: int = 200
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    is_cut: bool = False
    """The connection ends in the middle of the body."""


def error(status: int, code: str, message: str = "") -> Answer:
    """An error as S3 reports it."""
    return Answer(status, f"<Error><Code>{code}</Code><Message>{escape(message)}</Message></Error>".encode())


def as_json(**fields: object) -> Answer:
    return Answer(body=json.dumps(fields).encode())


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: MockStore

    def log_message(self, format: str, *args: object) -> None:
        """Tests read the list of requests instead."""

    def answer(self) -> None:
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        request = Request(self.command, unquote(url.path), dict(parse_qsl(url.query, True)), self.headers, body)
        with self.server.lock:
            self.server.requests.append(request)
            answer = self.server.override(request) or self.server.serve(request)
        self.send_response(answer.status)
        for name, value in {"Content-Length": str(len(answer.body)), **answer.headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(answer.body[: len(answer.body) // 2] if answer.is_cut else answer.body)
        self.close_connection = answer.is_cut

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    def do_CONNECT(self) -> None:
        """Acts as a proxy that leads to this very server, whatever the client asks for."""
        self.server.tunnels += 1
        self.send_response(200)
        self.end_headers()
        self.close_connection = True
        with socket.create_connection(("127.0.0.1", self.server.server_port)) as inner, suppress(OSError):
            other = {inner: self.connection, self.connection: inner}
            while ready := select.select(list(other), [], [], 30)[0]:
                if not (data := ready[0].recv(1 << 16)):
                    return
                other[ready[0]].sendall(data)


class MockStore(ThreadingHTTPServer):
    """The bucket "backups", with the requests that S3 and Google Cloud Storage share. It checks no signature."""

    request_queue_size = 64

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.objects: dict[str, bytes] = {}
        self.parts: dict[int, bytes] = {}
        self.requests: list[Request] = []
        self.tunnels = 0
        self.lock = threading.Lock()
        self.override: Callable[[Request], Answer | None] = lambda _: None
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, request: object, client_address: object) -> None:
        """Clients of these tests are killed, and refuse certificates."""
        if not isinstance(sys.exc_info()[1], OSError):
            traceback.print_exc()

    def serve(self, request: Request) -> Answer:
        """Returns the answer of a store that works."""
        key = request.path.removeprefix(BUCKET).removeprefix("/")
        if request.is_listing:
            return self.listing(request.query.get("prefix", ""))
        if "uploads" in request.query or "uploadId" in request.query:
            return self.multipart(request, key)
        if request.method == "PUT":
            self.objects[key] = request.body
        if request.method == "DELETE":
            self.objects.pop(key, None)
            return Answer(204)
        if key not in self.objects:
            return error(404, "NoSuchKey")
        content = self.objects[key]
        headers = {"ETag": f'"{hashlib.sha1(content).hexdigest()}"', "Last-Modified": "Sat, 31 Jan 2026 12:00:00 GMT"}
        if request.method == "PUT" or not request.headers["Range"]:
            return Answer(200, b"" if request.method == "PUT" else content, headers)
        first, last = request.headers["Range"].removeprefix("bytes=").split("-")
        part = content[int(first) : int(last or len(content)) + 1]
        return Answer(206, part, {**headers, "Content-Range": f"bytes {first}-{int(first) + len(part) - 1}/{len(content)}"})

    def multipart(self, request: Request, key: str) -> Answer:
        """Supports one upload in parts at a time."""
        if "uploads" in request.query:
            self.parts = {}
            return Answer(body=b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
        if request.method == "PUT":
            self.parts[int(request.query["partNumber"])] = request.body
        if request.method != "POST":
            return Answer(headers={"ETag": '"part"'})
        self.objects[key] = b"".join(part for _, part in sorted(self.parts.items()))
        return Answer(body=b"<CompleteMultipartUploadResult><ETag>whole</ETag></CompleteMultipartUploadResult>")

    def listing(self, prefix: str) -> Answer:
        entries = set()
        for key, content in self.objects.items():
            name, slash, _ = key.removeprefix(prefix).partition("/")
            if key.startswith(prefix) and slash:
                entries.add(f"<CommonPrefixes><Prefix>{escape(prefix + name)}/</Prefix></CommonPrefixes>")
            elif key.startswith(prefix):
                fields = f"<Key>{escape(key)}</Key><Size>{len(content)}</Size><LastModified>2026-01-31T12:00:00Z</LastModified>"
                entries.add(f"<Contents>{fields}</Contents>")
        return Answer(body=f"<ListBucketResult>{''.join(sorted(entries))}</ListBucketResult>".encode())
