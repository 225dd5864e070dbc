"""Runs Python code in another process."""

import os
import signal
import subprocess
import sys
from typing import Any

from .waiting import BUSY


def python(code: str, *arguments: object, variables: dict[str, str] | None = None, **options: Any) -> subprocess.Popen[str]:
    """Starts an interpreter that runs the code. Its sys.argv[1:] are the arguments."""
    return subprocess.Popen(
        [sys.executable, "-c", code, *map(str, arguments)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONFAULTHANDLER": "1", **(variables or {})},
        start_new_session=True,
        **options,
    )


def run_python(code: str, *arguments: object, seconds: float = 30, **options: Any) -> tuple[int, str, str]:
    """Runs the code to its end. Returns the exit code, stdout and stderr."""
    process = python(code, *arguments, **options)
    try:
        out, err = process.communicate(timeout=seconds * BUSY)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)  # with the children that it may have forked
        out, err = process.communicate()
        raise AssertionError(f"still running after {seconds * BUSY} s; stdout: {out}; stderr: {err}") from None
    return process.returncode, out, err
