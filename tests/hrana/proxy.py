"""An HTTP proxy that answers chosen requests with an error of its own."""

from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from .raw import Client


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status, content, self.server.next_status = self.server.next_status, b"refused", None
        if status in (None, 502):
            answer = Client(self.server.target).request("POST", self.path, body, {"Authorization": self.headers["Authorization"]})
        if status is None:
            status, content = answer.status, answer.body
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_):
        pass


@contextmanager
def proxy_to(target):
    """Set `next_status` to fail one request. That request reaches `target` only with 502."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.target, proxy.next_status, proxy.url = target, None, f"http://127.0.0.1:{proxy.server_port}"
        Thread(target=proxy.serve_forever).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
