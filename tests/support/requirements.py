"""Checks what a case needs at the moment when it starts a command, so that no mark can be forgotten."""

import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from .releases import EARLIER, EARLIER_PROGRAM
from .rights import rights_for
from .tools import BASIC, HAS_ONLY_BASIC, LEFT_OUT, is_probe, need

SYSTEM_FOLDERS = ("/bin", "/sbin", "/usr/bin", "/usr/sbin", "/usr/local/bin")


def check_command(words: list[str]) -> None:
    folder, program = os.path.split(words[0])
    if HAS_ONLY_BASIC and folder in SYSTEM_FOLDERS and program not in BASIC and words[0] != os.path.realpath(sys.executable):
        pytest.fail(f"{words[0]} is not in tests/basic-tools.txt. What to do: mark the case with needs({program!r})")
    need(*rights_for(words))


@pytest.fixture(scope="session", autouse=True)
def checked_commands() -> Iterator[None]:
    start = subprocess.Popen.__init__

    def check_and_start(process: Any, args: Any, *more: Any, **options: Any) -> None:
        if not is_probe.get():
            is_line = isinstance(args, str | bytes | os.PathLike)
            check_command(os.fsdecode(args).split() or [""] if is_line else [os.fsdecode(word) for word in args])
        start(process, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", check_and_start)
        yield


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("earlier_release") and not (EARLIER and EARLIER_PROGRAM):
        pytest.skip("CLUSTER_EARLIER_LIBRARY and DQLITEPY_EARLIER_PROGRAM must name the files of scripts/build-released")
    for marker in item.iter_markers("needs"):
        need(*marker.args)


@pytest.hookimpl(tryfirst=True)
def pytest_report_teststatus(report: pytest.TestReport) -> tuple[str, str, str] | None:
    """A case that asks for an optional tool counts like one whose mark names it."""
    return ("deselected", "", "") if report.skipped and LEFT_OUT in str(report.longrepr) else None
