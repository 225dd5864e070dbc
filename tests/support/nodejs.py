"""Installs the npm package outside the checkout, with the library under test."""

import atexit
import functools
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from .paths import LIBRARY, ROOT
from .tools import RECIPES

PACKAGE = ROOT / "bindings/node"
TOOLS = RECIPES / "node-package/node_modules"
BETTER_SQLITE3 = RECIPES / "node/node_modules/better-sqlite3"


@functools.cache
def archive(library: Path) -> str:
    """Packs the package once in each process, and returns the file's path."""
    folder = tempfile.mkdtemp(prefix="dqlitepy-npm-")
    atexit.register(shutil.rmtree, folder)
    variables = os.environ | {"DQLITEPY_PREBUILT": str(library)}
    return subprocess.check_output([ROOT / "packaging/npm", folder], env=variables, text=True).strip()


def add(folder: Path, *packages: str) -> None:
    """Makes the folder a project that depends on these packages."""
    (folder / "package.json").write_text('{"type": "module"}')
    options = ["--prefer-offline", "--no-audit", "--no-fund", "--loglevel=error"]
    subprocess.run(["npm", "install", *options, *packages], cwd=folder, stdout=subprocess.DEVNULL, check=True)


def install(folder: Path, library: Path = LIBRARY) -> None:
    """Makes the folder a project that depends on the package. Kysely, Drizzle and the types of Node.js are links."""
    add(folder, archive(library))
    for name in ("kysely", "drizzle-orm", "@types"):
        (folder / "node_modules" / name).symlink_to(TOOLS / name)
