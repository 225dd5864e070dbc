"""Runs the sides of sweep.py in processes of their own, and reads what those have used."""

import ctypes
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any, NamedTuple

from cases import CASES, SUBJECTS, Rounds
from cases.side import PROGRAM, Side, built, free_port

# On the loopback device of the sweep's namespace. At 127.0.0.1, a follower's clients would use the leader's Unix socket.
FAR = "10.9.0.1"

for subject in SUBJECTS:
    import_module(f"cases.{subject}")


class Usage(NamedTuple):
    seconds: float
    wakeups: float
    segments: float


class CaseError(Exception):
    pass


class Runner:
    """The commands of a side's process."""

    def __init__(self, folder: str, keys: dict[str, str]) -> None:
        ctypes.CDLL(built("libsqlite3.so.0"), ctypes.RTLD_GLOBAL)  # Python's sqlite3 then uses this SQLite
        self.folder, self.keys, self.runs = folder, keys, 0
        self.first: Any = keys and import_module("libdqlitepy").open("first", **keys)
        self.servers: list[int] = []

    def leader(self) -> object:
        return self.first.leader

    def begin(self, name: str, size: int) -> None:
        self.runs += 1
        self.side = Side(self.keys, self.folder, self.runs)
        self.servers = self.side.servers
        self.rounds: Rounds = CASES[name].prepare(self.side, size)

    def prepare(self) -> bool:
        self.round: Callable[[], object] | None = next(self.rounds, None)
        return self.round is not None

    def work(self) -> object:
        return self.round and self.round()

    def end(self) -> None:
        self.rounds, self.round, self.servers = iter(()), None, []
        self.side.stack.close()

    def serve(self) -> None:
        """Answers one line of JSON for each line of the input."""
        for line in sys.stdin:
            command, *arguments = json.loads(line)
            try:
                answer = {"result": getattr(self, command)(*arguments)}
            except (ModuleNotFoundError, FileNotFoundError) as error:
                answer = {"error": f"skipped: {error}"}
            except Exception:
                answer = {"error": traceback.format_exc(-2)[-600:]}
            own, children = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
            usage = [children.ru_utime + children.ru_stime, own.ru_nvcsw + children.ru_nvcsw]
            print(json.dumps(answer | {"usage": usage, "servers": self.servers}), flush=True)


class System:
    """The processes of one side: `plain`, `one` or `follower`. The cases run in the last process."""

    def __init__(self, name: str, parent: str) -> None:
        self.name, self.folder = name, tempfile.mkdtemp(dir=parent)
        self.answer: dict[str, Any] = {"usage": [0, 0], "servers": []}
        members = [f"{FAR}:{free_port()}" for _ in range(3)] if name == "follower" else [f"127.0.0.1:{free_port()}"]
        shared = {"cluster": ",".join(members), "require_tls": "no", "sticky_leader": "yes"} if name == "follower" else {}
        self.processes = []
        for at, address in enumerate(members):
            keys = {} if name == "plain" else {"dir": f"{self.folder}/node{at}", "address": address, **shared}
            command = [sys.executable, __file__, self.folder, json.dumps(keys)]
            self.processes.append(
                subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=self.folder)
            )
        if name == "follower":
            self.processes.insert(0, self.processes.pop(members.index(self.ask("leader"))))
            self.wait_for_voters(members[0])

    def wait_for_voters(self, address: str) -> None:
        for _ in range(1200):
            if subprocess.run([PROGRAM, "status", address], capture_output=True).stdout.count(b" voter ") == 3:
                return
            time.sleep(0.05)
        raise TimeoutError("the nodes have not all become voters")

    def ask(self, *command: object) -> Any:
        process = self.processes[-1]
        print(json.dumps(command), file=process.stdin, flush=True)
        line = process.stdout.readline() if process.stdout else ""
        self.answer = json.loads(line or sys.exit(f"the side {self.name} has ended at {command}"))
        if "error" in self.answer:
            raise CaseError(f"{self.name}: {self.answer['error']}")
        return self.answer["result"]

    def pids(self) -> list[int]:
        return self.answer["servers"] or [process.pid for process in self.processes]

    def threads(self, field: bytes) -> Iterator[bytes]:
        """Yields a field of each thread's status."""
        for task in [f"/proc/{pid}/task/{task}" for pid in self.pids() for task in os.listdir(f"/proc/{pid}/task")]:
            with suppress(OSError, IndexError), open(f"{task}/status", "rb", 0) as file:
                yield file.read(4096).split(b"\n%s:" % field)[1].split(None, 1)[0]

    def usage(self) -> Usage:
        """Waits until no thread runs, so that the work in the background counts too."""
        quiet = 0
        for _ in range(2000):
            quiet = 0 if any(state in b"RD" for state in self.threads(b"State")) else quiet + 1
            if quiet == 2:
                break
            time.sleep(0.001 if quiet else 0.005)
        seconds, wakeups = self.answer["usage"]
        if self.answer["servers"]:
            wakeups = sum(map(int, self.threads(b"voluntary_ctxt_switches")))
        with open("/proc/net/snmp") as file:
            names, values = (line.split() for line in file if line.startswith("Tcp:"))
        # This is the id of a process's processor clock, as in clock_getcpuclockid.
        seconds += sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids())
        return Usage(seconds, wakeups, int(values[names.index("OutSegs")]))

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.communicate()
        shutil.rmtree(self.folder)


if __name__ == "__main__":
    Runner(sys.argv[1], json.loads(sys.argv[2])).serve()
