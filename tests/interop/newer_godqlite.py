"""go-dqlite's programs from Debian 13, the first ones that have options for TLS, on any Debian.

apt downloads them with all libraries that they need, the C library too, into a folder that it takes for an empty system. They run
through the dynamic linker from there. Nothing is installed, and root is not needed.
"""

import os
import subprocess
import tempfile

from support import exclusively, godqlite
from support.paths import ROOT

CACHE = ROOT / "build/go-dqlite-trixie"


def unpack(folder: str) -> None:
    done = subprocess.run(
        [ROOT / "packaging/debian-apt", folder, "install", "go-dqlite"], capture_output=True, text=True, timeout=1200
    )
    if done.returncode:
        raise godqlite.Missing(done.stderr.strip())


class NewerGoDqlite(godqlite.GoDqlite):
    def __init__(self) -> None:
        with exclusively(CACHE.name):
            if not CACHE.exists():
                with tempfile.TemporaryDirectory(dir=CACHE.parent) as folder:
                    unpack(folder)
                    os.rename(f"{folder}/root", CACHE)
        self.environment = {**os.environ, "LC_ALL": "C.UTF-8"}
        (self.linker,) = CACHE.glob("usr/lib/*-linux-gnu/ld-linux-*")

    def command(self, name: str) -> list[str]:
        return [str(self.linker), "--library-path", str(self.linker.parent), str(CACHE / "usr/bin" / name)]
