"""What the tests share. Importing it makes the package importable, here and in the processes that tests start."""

import atexit
import itertools
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
os.environ.setdefault("DQLITEPY_LIBRARY", str(ROOT / "target/release/libdqlitepy.so"))

# The entry point of the wheel, by which SQLAlchemy finds the dialect.
_installed = tempfile.mkdtemp()
atexit.register(shutil.rmtree, _installed)
_metadata = Path(_installed, "libdqlitepy-0.dist-info")
_metadata.mkdir()
(_metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: libdqlitepy\nVersion: 0\n")
(_metadata / "entry_points.txt").write_text("[sqlalchemy.dialects]\nlibdqlitepy = libdqlitepy.sqlalchemy:Dialect\n")
sys.path += [str(ROOT / "bindings/python"), _installed]
os.environ["PYTHONPATH"] = f"{ROOT / 'python'}:{_installed}"

_ports = itertools.count(9001)


def free_address():
    """An address on the loopback network that belongs to this process, so that runs beside each other do not meet."""
    pid = os.getpid()
    host = f"127.{64 + (pid >> 16 & 63)}.{pid >> 8 & 255}.{pid & 255}"
    for port in _ports:
        with socket.socket() as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                listener.bind((host, port))
            except OSError:
                continue
        return f"{host}:{port}"
    raise AssertionError("no port is free")


def run(code, *arguments, seconds=60, **environment):
    """Runs Python code in a new interpreter: (exit code, stdout, stderr)."""
    done = subprocess.run(
        [sys.executable, "-c", code, *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=seconds,
        env={**os.environ, **environment},
        check=False,
    )
    return done.returncode, done.stdout, done.stderr
