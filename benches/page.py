"""Runs the commands of the manual's performance page, and writes their figures into its tables.

The page chooses the rows and columns. Each cell comes from the printed table with the same first heading, row and column.
DQLITEPY_LIBRARY and DQLITEPY_PROGRAM choose the build. A failed command leaves its rows as they were, and the others still run.
"""

import argparse
import os
import platform
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]
PAGE = TOP / "docs/reference/performance.md"
OUTPUTS = TOP / "build/bench/page"
# An interrupted benchmark removes its servers and folders.
TIME_LIMIT = "timeout --foreground --signal=INT --kill-after=10 400"


def commands_of(page: str) -> list[str]:
    return re.findall(r"^    (\S+ benches/(?!page\.py).*?)(?: +#.*)?$", page, re.MULTILINE)


def rows_of(lines: list[str]) -> Iterator[tuple[int, list[str], list[str]]]:
    """Yields the line number, the headings and the cells of each row of each table."""
    table: list[list[str]] = []
    for at, line in enumerate(lines):
        table = [*table, [cell.strip() for cell in line.split("|")[1:-1]]] if line.startswith("|") else []
        if len(table) > 2:
            yield at, table[0], table[-1]


def fill(page: str, output: str) -> tuple[str, list[str]]:
    """Returns the new page, and the rows that stay as they were because the output lacks one of their cells."""
    printed = {(top[0], cells[0]): dict(zip(top, cells, strict=True)) for _, top, cells in rows_of(output.split("\n"))}
    lines, missing = page.split("\n"), []
    for at, top, cells in rows_of(lines):
        found = printed.get((top[0], cells[0]), {})
        if all(heading in found for heading in top):
            lines[at] = f"| {' | '.join(found[heading] for heading in top)} |"
        else:
            missing.append(f"{top[0]}: {cells[0]}")
    return "\n".join(lines), missing


def with_machine(page: str) -> str:
    """Replaces the first paragraph, which says where the figures come from."""
    title, _, rest = page.split("\n\n", 2)
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processors = f"{os.cpu_count()} processors ({model[1] if model else platform.machine()})"
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = ".".join(platform.release().split(".")[:2])
    return (
        f"{title}\n\nAll tables come from one run on {processors}, with {memory:.0f} GiB of memory and Linux {kernel}.\n\n{rest}"
    )


def output_of(command: str, is_saved: bool) -> str:
    path = OUTPUTS / re.sub(r"\W+", "-", command.partition("benches/")[2])
    if not is_saved:
        began = time.monotonic()
        with path.open("w") as file:
            # A benchmark also fails if it misses a target, and such figures belong on the page too.
            code = subprocess.call(f"{TIME_LIMIT} {command}", shell=True, cwd=TOP, stdout=file)
        print(f"{command}: exit code {code} after {time.monotonic() - began:.0f} s", flush=True)
    return path.read_text() if path.exists() else ""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="a part of the commands to run")
    parser.add_argument("--saved", action="store_true", help="use the last outputs, which are in build/bench/page")
    given = parser.parse_args()
    if not (commands := [command for command in commands_of(PAGE.read_text()) if given.only in command]):
        parser.error(f"no command of the page contains {given.only!r}")
    OUTPUTS.mkdir(parents=True, exist_ok=True)
    output = "\n\n".join(output_of(command, given.saved) for command in commands)
    page, missing = fill(PAGE.read_text(), output)
    PAGE.write_text(page if missing else with_machine(page))
    print(*re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE), sep="\n")
    written = len(list(rows_of(page.split("\n")))) - len(missing)
    print(f"{written} rows were written")
    if missing and not given.only:
        sys.exit("\n".join(["These rows were not measured:", *missing]))
    return int(not written)


if __name__ == "__main__":
    sys.exit(main())
