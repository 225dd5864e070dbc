"""Runs an application under a real web server."""

import http.client
import json
import os
import signal
import subprocess
import sys
from contextlib import closing

import pytest
from support import free_address, host_and_port, wait_until
from support.sharing import runner

needs_uvicorn = pytest.mark.skipif(sys.version_info < (3, 11), reason="needs Python 3.11, for FastAPI")
# On a busy machine, uvicorn would kill workers that are slow to start. It may need as long to replace a killed one.
UVICORN = "uvicorn --host {host} --port {port} --timeout-worker-healthcheck 20 --no-access-log"


class WebServer:
    def __init__(self, command, folder, **variables):
        self.command, self.folder, self.address = command, folder, free_address()
        # gunicorn keeps files in the home folder.
        self.variables = {**os.environ, "HOME": str(folder), "PYTHONDONTWRITEBYTECODE": "1", **variables}
        folder.mkdir(exist_ok=True)
        self.start()

    def start(self):
        host, port = host_and_port(self.address)
        command = [sys.executable, "-m", *self.command.format(host=host, port=port).split()]
        with open(self.folder / "log", "a") as log:
            self.log_start = log.tell()
            self.process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def log(self):
        return (self.folder / "log").read_text()

    def wait_for(self, text, count=1):
        wait_until(lambda: self.log()[self.log_start :].count(text) >= count or "Traceback" in self.log(), 120, self.log)
        assert "Traceback" not in self.log(), self.log()

    def ask(self, path="/", method="GET"):
        with closing(http.client.HTTPConnection(self.address, timeout=120)) as connection:
            connection.request(method, path)
            answer = connection.getresponse()
            assert answer.status == 200, self.log()
            return json.load(answer)

    def kill_runner(self):
        pid = wait_until(lambda: runner(self.folder / "node"))
        assert os.getpgid(pid) == self.process.pid
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: runner(self.folder / "node") != pid)

    def close(self):
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
