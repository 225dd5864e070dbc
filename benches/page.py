"""Runs the commands of the manual's performance page, and writes their figures into its tables.

The page chooses the rows and columns. Each cell comes from the printed table with the same first heading, row and column.
"""

import argparse
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]
PAGE = TOP / "docs/reference/performance.md"
OUTPUTS = TOP / "build/bench/page"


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


def output_of(command: str, is_saved: bool) -> str:
    path = OUTPUTS / re.sub(r"\W+", "-", command.partition("benches/")[2])
    if not is_saved:
        began = time.monotonic()
        with path.open("w") as file:
            # A benchmark also fails if it misses a target, and such figures belong on the page too.
            code = subprocess.call(command, shell=True, cwd=TOP, stdout=file)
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
    PAGE.write_text(page)
    written = len(list(rows_of(page.split("\n")))) - len(missing)
    print(f"{written} rows were written")
    if missing and not given.only:
        sys.exit("\n".join(["These rows were not measured:", *missing]))
    return int(not written)


if __name__ == "__main__":
    sys.exit(main())
