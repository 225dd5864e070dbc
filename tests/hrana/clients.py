"""Runs the unmodified clients of scripts/fetch-http-clients, each in a process of its own."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from support import BUSY, ROOT
from support.tools import need

HERE = Path(__file__).parent
INSTALLED = ROOT / "build/http-clients"
KINDS = ("javascript", "drizzle", "python")
# The table of `Writer`. It has no unique key, so that a doubled write shows.
PARTS = "CREATE TABLE parts(name TEXT, part INTEGER, padding TEXT)"


class Project:
    """A folder with the programs of `programs` and their packages. The variables URL and TOKEN name its database."""

    def __init__(self, folder, url, token, authority=None):
        need("node", INSTALLED / "node_modules/kysely", INSTALLED / "python/sqlalchemy_libsql")
        self.folder = shutil.copytree(HERE / "programs", folder)
        (folder / "node_modules").symlink_to(INSTALLED / "node_modules")
        variables = {"URL": url, "TOKEN": token, "HOME": folder, "TMPDIR": folder, "PYTHONPATH": INSTALLED / "python"}
        if authority:
            variables |= {"NODE_EXTRA_CA_CERTS": authority, "SSL_CERT_FILE": authority}
        self.settings = {"cwd": folder, "env": variables | {"PATH": os.environ["PATH"]}, "text": True}

    def attempt(self, *words):
        """Runs a program. The result's `stdout` has its errors too."""
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run(command(*words), timeout=60 * BUSY, check=False, **pipes, **self.settings)

    def run(self, *words):
        done = self.attempt(*words)
        assert done.returncode == 0, done.stdout


def command(program, *arguments):
    return [sys.executable if program.endswith(".py") else "node", program, *arguments]


class Writer:
    """A client that makes one call at a time, so that a test can place faults between them. Use it in a with statement."""

    def __init__(self, project, kind):
        self.kind = kind
        words = command("writer.py") if kind == "python" else command("writer.mjs", kind)
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **project.settings)
        assert self.process.stdout.readline() == "ready\n"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()

    def call(self, *words):
        """Returns the text of the error, or None."""
        print(json.dumps(words), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def ok(self, *words):
        error = self.call(*words)
        assert error is None, f"{self.kind}: {words}: {error}"


def self_signed(folder, host):
    """Returns the paths of a new certificate for this IP address, and of its key."""
    certificate, key = folder / "public.crt", folder / "public.key"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=sql".split()
    extensions = ["-addext", f"subjectAltName=IP:{host}", "-config", os.devnull]
    subprocess.run([*request, *extensions, "-out", certificate, "-keyout", key], check=True, capture_output=True)
    return certificate, key
