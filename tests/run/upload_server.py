"""Stores each POST as a file and a row, and answers with all of them."""

import http.server
import os
import socketserver
import sqlite3
import sys
from pathlib import Path


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        Path(self.path[1:]).write_text(self.path[1:])
        db.execute("INSERT INTO upload VALUES (?)", [self.path[1:]])
        self.do_GET()

    def do_GET(self):
        contents = [Path(file).read_bytes() for (file,) in db.execute("SELECT file FROM upload")]
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + b" ".join(contents))


os.chdir(sys.argv[1] if sys.argv[1:] else "/data")
db = sqlite3.connect("app.db", isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS upload (file)")
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer(("127.0.0.1", 8080), Handler).serve_forever()
