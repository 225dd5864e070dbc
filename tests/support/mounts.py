"""Removes the mounts that tests leave."""

import re
import subprocess
from pathlib import Path


def mounts_below(folder: Path) -> list[tuple[str, str, str]]:
    """Returns the source, path and kind of each mount at a folder and below it, the newest first."""
    lines = Path("/proc/self/mounts").read_text(errors="surrogateescape").splitlines()
    table = [[re.sub(r"\\(\d{3})", lambda code: chr(int(code[1], 8)), field) for field in line.split(" ")] for line in lines]
    return [(source, path, kind) for source, path, kind, *_ in reversed(table) if Path(path).is_relative_to(folder)]


def unmount(path: str) -> None:
    # stat waits until the warden of a killed `run` has locked the folder, or has found its cover.
    script = 'timeout 60 stat --file-system "$1"; fusermount3 -uz "$1" || umount --lazy "$1"'
    subprocess.run(["sh", "-c", script, "sh", path], stdin=subprocess.DEVNULL, capture_output=True, timeout=240, check=False)
