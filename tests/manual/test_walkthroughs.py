"""The README's commands, "First steps", the tutorial and "SQL over HTTP" work as a reader pastes them, and print what they say.

The `sh` blocks of a page run in one bash, in a network of their own. A `text` block directly after one is its output.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support import BUSY, LIBRARY, PROGRAM, ROOT
from support.tools import need

STEP = re.compile(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```$)?", re.DOTALL | re.MULTILINE)
HAPROXY = ROOT / "build/programs/haproxy"
HTTP_CLIENTS = ROOT / "build/http-clients"
END_OF_STEP = "-- end of step"
# The namespace of process ids ends whatever a failed run leaves behind.
SANDBOX = ["unshare", *([] if os.geteuid() == 0 else ["-r"]), "--net", "--pid", "--mount-proc", "--kill-child"]


def paste(script, folder):
    need("ip", *(tool for tool in ("curl", "sqlite3") if f"{tool} " in script))
    if subprocess.run([*SANDBOX, "ip", "link", "set", "lo", "up"], capture_output=True, check=False).returncode:
        pytest.skip("this system allows no namespaces")
    if "haproxy " in script:
        need(HAPROXY / "complete")
    if "npm install" in script:
        need("node", HTTP_CLIENTS / "package-lock.json")
        script = f"npm() {{ ln -s '{HTTP_CLIENTS}/node_modules'; }}\n{script}"  # the sandbox reaches no registry
    path = os.pathsep.join(map(str, [PROGRAM.parent, Path(sys.executable).parent, HAPROXY / "usr/sbin", os.environ["PATH"]]))
    libraries = os.pathsep.join(map(str, HAPROXY.glob("usr/lib/*-gnu*")))
    variables = {"PATH": path, "LD_LIBRARY_PATH": libraries, "TMPDIR": str(folder), "HOME": str(folder)}
    if "libdqlitepy" in script:
        variables |= {"PYTHONPATH": str(ROOT / "bindings/python"), "DQLITEPY_LIBRARY": str(LIBRARY)}
    command = [*SANDBOX, "bash", "-c", f"ip link set lo up\n{script}"]
    try:
        return subprocess.run(
            command,
            env=variables,
            cwd=folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120 * BUSY,
            check=False,
        )
    finally:
        for log in sorted(folder.glob("*/*.log")):
            print(f"---- {log}\n{log.read_text()}")


@pytest.mark.parametrize("page", ["README.md", "docs/using/getting-started.md", "docs/using/tutorial.md", "docs/using/http.md"])
@pytest.mark.parametrize("times", [1, pytest.param(2, marks=pytest.mark.long)], ids=["once", "twice"])
def test_the_commands_work(page, times, tmp_path):
    steps = STEP.findall((ROOT / page).read_text()) * times
    assert any(output for _, output in steps)
    done = paste("".join(f"{commands}echo {END_OF_STEP} $?\n" for commands, _ in steps), tmp_path)
    results = re.findall(rf"(.*?){END_OF_STEP} (\d+)\n", done.stdout, re.DOTALL)
    print(done.stdout, done.stderr)
    for (commands, output), (printed, code) in zip(steps, results, strict=True):
        assert printed == output if output else code == "0", commands
    assert not re.search("^(Error|Traceback)", done.stderr, re.MULTILINE)
