"""A Django site under uWSGI, which by default loads the site first and then forks its workers."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest
import support

from .django_sites import database, environment, manage

pytestmark = [pytest.mark.long, pytest.mark.needs("registries")]

VERSION = "2.0.31"


@pytest.fixture(scope="module")
def uwsgi():
    """The program, which pip compiles once for this Python."""
    folder = support.ROOT / f"build/uwsgi-{VERSION}-{sys.implementation.cache_tag}"
    with support.exclusively("uwsgi"):
        if not folder.exists():
            with tempfile.TemporaryDirectory(dir=folder.parent) as parent:
                pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-input", "--target", f"{parent}/uwsgi"]
                done = subprocess.run([*pip, f"uwsgi=={VERSION}"], capture_output=True, text=True, timeout=800, check=False)
                if done.returncode:
                    pytest.skip(f"uWSGI needs a C compiler and Python's headers and library: {done.stderr[-500:]}")
                Path(parent, "uwsgi").rename(folder)
    return folder / "bin/uwsgi"


def get(address, path):
    with suppress(ConnectionRefusedError), closing(HTTPConnection(address, timeout=120)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        assert response.status == 200
        return [json.load(response)]


@pytest.mark.parametrize("flags", [[], ["--master"]], ids=["defaults", "master"])
def test_all_workers_serve(uwsgi, flags, tmp_path, address):
    http, env = support.free_address(), environment(database(tmp_path / "site.db", address=address, dir="data", timeout=60))
    manage(env, "migrate")
    command = [uwsgi, "--http-socket", http, "--home", sys.prefix, "--module", "wsgi", "--processes", "3", *flags]
    with subprocess.Popen(command, env=env, cwd=tmp_path, stdin=subprocess.DEVNULL, start_new_session=True) as server:
        try:
            support.wait_until(lambda: server.poll() is not None or get(http, "/notes"), 30)
            with ThreadPoolExecutor(6) as pool:
                positions = pool.map(lambda number: get(http, f"/add/{number}"), range(60))
            assert sorted(positions) == [[number] for number in range(60)]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
