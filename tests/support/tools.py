"""Checks the tools and rights that a test needs. scripts/fetch-tools installs the optional tools."""

import functools
import os
import shutil
import sys
from contextvars import ContextVar
from pathlib import Path

import pytest

from .paths import ROOT
from .rights import right_named, succeeds

RECIPES = ROOT / "build/recipes"
_PACKAGES = [line.split() for line in (ROOT / "tests/basic-tools.txt").read_text().splitlines() if not line.startswith("#")]
BASIC = {"python3", *(program for _, *programs in _PACKAGES for program in programs)}
HAS_ONLY_BASIC = "DQLITEPY_TEST_BASIC_TOOLS" in os.environ  # scripts/basic-tools
LEFT_OUT = "only in make test-full"
is_probe = ContextVar("is_probe", default=False)  # the commands that check a right are not checked themselves

# A command that succeeds if the tool has everything that the tests use. Other programs only have to be in PATH.
PROBES = {
    "age": ["age", "--version"],
    "better-sqlite3": ["node", "-e", "require(process.argv[1])(':memory:')", f"{RECIPES}/node/node_modules/better-sqlite3"],
    "bwrap": ["bwrap", "--unshare-pid", "--ro-bind", "/", "/", "true"],
    "cargo": [f"{ROOT}/scripts/cargo", "--version"],
    "chromium": ["chromium", "--version"],
    "curl": ["curl", "--version"],
    "go": ["go", "version"],
    "gpg": ["gpg-agent", "--version"],
    "ip": ["ip", "-Version"],
    "java": ["java", "-version"],
    "javac": ["javac", "-version"],
    "koffi": ["node", "-e", "require(process.argv[1])", f"{RECIPES}/koffi/node_modules/koffi"],
    "luajit": ["luajit", "-e", "require 'ffi'"],
    "lz4": ["lz4", "--version"],
    "node": ["node", "-e", "0"],
    "php": ["php", "-r", "new PDO('sqlite::memory:'); new SQLite3(':memory:'); json_decode('1');"],
    "Python's test suite": [sys.executable, "-c", "import test.test_sqlite3"],
    "Python with SQLite 3.40": [sys.executable, "-c", "import sqlite3; assert sqlite3.sqlite_version_info[:2] == (3, 40)"],
    "registries": ["true"],  # a test that downloads a package reports its own failure
    "ruby": ["ruby", "-rsqlite3", "-e", "SQLite3::Database.new(':memory:')"],
    "ruby-fiddle": ["ruby", "-rfiddle", "-rjson", "-e", "0"],
    "sqlite3": ["sqlite3", ":memory:", "SELECT 1"],
    "sqlite3 3.40 to 3.46": ["sh", "-c", "sqlite3 --version | grep '^3[.]4[0-6]'"],
    "systemd-analyze": ["systemd-analyze", "--version"],
}


@functools.cache
def works(tool: str | Path) -> bool:
    if isinstance(tool, Path):
        return tool.exists()
    if right := right_named(tool):
        before = is_probe.set(True)
        try:
            return right[1]()
        finally:
            is_probe.reset(before)
    return succeeds(*PROBES[tool]) if tool in PROBES else shutil.which(tool) is not None


def is_optional(tool: str | Path) -> bool:
    return isinstance(tool, Path) or not (tool in BASIC or right_named(tool))


def need(*tools: str | Path) -> None:
    """Skips the test unless these tools and rights (strings) work and these files (paths) exist, like the marker `needs`.

    `make test` leaves a test with an optional tool out, whether or not the tool is installed.
    """
    if HAS_ONLY_BASIC and any(map(is_optional, tools)):
        pytest.skip(LEFT_OUT)
    for tool in tools:
        if not works(tool):
            right = right_named(str(tool))
            pytest.skip(f"needs {right[0]}" if right else f"{tool} is missing or incomplete; scripts/fetch-tools installs it")
