"""Installs the npm package outside the checkout, with the library under test."""

import os
import subprocess
from pathlib import Path

from .paths import LIBRARY, ROOT
from .tools import RECIPES

PACKAGE = ROOT / "bindings/node"
TOOLS = RECIPES / "node-package/node_modules"
BETTER_SQLITE3 = RECIPES / "node/node_modules/better-sqlite3"


def install(folder: Path, library: Path = LIBRARY) -> None:
    """Makes the folder a project that depends on the package. Kysely, Drizzle and the types of Node.js are links."""
    variables = os.environ | {"DQLITEPY_PREBUILT": str(library)}
    archive = subprocess.check_output([ROOT / "packaging/npm", folder], env=variables, text=True).strip()
    (folder / "package.json").write_text('{"type": "module"}')
    options = ["--prefer-offline", "--no-audit", "--no-fund", "--loglevel=error"]
    subprocess.run(["npm", "install", *options, archive], cwd=folder, stdout=subprocess.DEVNULL, check=True)
    for name in ("kysely", "drizzle-orm", "@types"):
        (folder / "node_modules" / name).symlink_to(TOOLS / name)
