"""The manual page and docs/using/shell.md name what the program has."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from support.harness import Cluster
from support.program import run
from support.tools import need

ROOT = Path(__file__).resolve().parents[2]


def test_the_manual_page_is_shown_without_warnings(tmp_path: Path) -> None:
    page = tmp_path / "dqlitepy.1"
    page.write_text(run("manual").stdout)
    need("man")
    shown = subprocess.run(["man", "--warnings", "-l", page], capture_output=True, check=False)
    assert shown.stderr == b""


def test_every_dot_command_is_described(alone: Cluster) -> None:
    listed = run("--create", alone.list, "app.db", ".help").stdout
    commands = re.findall(r"^(\.\w+)", listed, re.M)
    assert len(commands) > 25
    text = (ROOT / "docs/using/shell.md").read_text()
    assert [command for command in commands if command not in text] == []


def test_the_help_lists_every_command_by_task() -> None:
    text = run("--help").stdout
    listed = re.findall(r"^  (\w+)  ", text, re.M)
    assert text.startswith("Replicated SQLite") and "\nReplicate a program:\n  run " in text and listed[0] == "run"
    assert sorted(listed) == sorted([*re.findall(r"^\.SS (\w+)", run("manual").stdout, re.M), "help"])
    assert "--tls-secret" in text and "Replicate a program:" not in run("status", "--help").stdout
