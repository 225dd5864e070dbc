"""go-dqlite's programs from Debian 13, the first ones that have options for TLS, on any Debian.

apt downloads them with all libraries that they need, the C library too, into a folder that it takes for an empty system. They run
through the dynamic linker from there. Nothing is installed, and root is not needed.
"""

import os
import platform
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from support import exclusively, godqlite

SUITE = "trixie"
CACHE = Path(__file__).resolve().parents[2] / f"build/go-dqlite-{SUITE}"
KEYS = "/usr/share/keyrings/debian-archive-keyring.gpg"
CONFIGURATION = """
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
APT::Sandbox::User "{user}";
Dir::State "{folder}";
Dir::State::status "{folder}/status";
Dir::Cache "{folder}";
Dir::Etc::SourceList "{folder}/debian.sources";
Dir::Etc::SourceParts "{folder}/none";
Debug::NoLocking "true";
"""


def apt(*arguments: str, **environment: str) -> str:
    command = ["apt-get", "-y", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, env={**os.environ, **environment})
    if done.returncode:
        raise godqlite.Missing(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def mirror() -> str:
    """The archive from which this machine gets its own release."""
    if not (shutil.which("apt-get") and shutil.which("dpkg-deb") and Path(KEYS).exists()):
        raise godqlite.Missing(f"go-dqlite of {SUITE} comes through apt, with Debian's keys, which are not here")
    release = platform.freedesktop_os_release().get("VERSION_CODENAME", "sid")
    found = re.search(rf"'([^']*)/dists/{release}/InRelease'", apt("update", "--print-uris"))
    if not found:
        raise godqlite.Missing(f"apt knows no archive of {release}")
    return found[1]


def unpack(root: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for part in ("lists/partial", "archives/partial", "none"):
            (folder / part).mkdir(parents=True)
        (folder / "status").touch()
        (folder / "debian.sources").write_text(
            f"Types: deb\nURIs: {mirror()}\nSuites: {SUITE}\nComponents: main\nSigned-By: {KEYS}\n"
        )
        (folder / "apt.conf").write_text(CONFIGURATION.format(folder=folder, user="root" if os.geteuid() == 0 else ""))
        configured = {"APT_CONFIG": str(folder / "apt.conf")}
        apt("update", **configured)
        apt("install", "--no-install-recommends", "--download-only", "go-dqlite", **configured)
        for package in (folder / "archives").glob("*.deb"):
            subprocess.run(["dpkg-deb", "-x", package, root], check=True)


class NewerGoDqlite(godqlite.GoDqlite):
    def __init__(self) -> None:
        with exclusively(CACHE.name):
            if not CACHE.exists():
                with tempfile.TemporaryDirectory(dir=CACHE.parent) as folder:
                    unpack(Path(folder) / "root")
                    os.rename(f"{folder}/root", CACHE)
        self.environment = {**os.environ, "LC_ALL": "C.UTF-8"}
        (self.linker,) = CACHE.glob("usr/lib/*-linux-gnu/ld-linux-*")

    def command(self, name: str) -> list[str]:
        return [str(self.linker), "--library-path", str(self.linker.parent), str(CACHE / "usr/bin" / name)]
