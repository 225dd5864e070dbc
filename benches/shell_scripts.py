#!/usr/bin/env python3
"""CPU time of a SQL script in the command-line program plus its node, against sqlite3 on a file, in alternating rounds.

The script has one INSERT for each row, as .dump writes it: once in lines, and once with all statements in one line.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from orm import orm_table
from support import PROGRAM, free_address


def write_script(path: Path, megabytes: int, line_end: str) -> int:
    """Writes the script and returns its number of rows."""
    rows = size = 0
    with path.open("w") as script:
        script.write(f"BEGIN;\n{orm_table('t', name='text', mail='text', score='real')};\n")
        while size < megabytes * 1_000_000:
            rows += 1
            size += script.write(f"INSERT INTO t VALUES({rows},'Person {rows}','p{rows}@example.com',{rows % 997}.5);{line_end}")
        script.write("COMMIT;\nSELECT count(*) FROM t;\n")
    return rows


def cpu_time(process: subprocess.Popen[bytes]) -> float:
    """Waits for the process, and returns its user and system time."""
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    return usage.ru_utime + usage.ru_stime


def run(command: list[str], script: Path, rows: int) -> float:
    """The CPU time of a shell that reads the script."""
    with subprocess.Popen([*command, f".read {script}"], stdout=subprocess.PIPE) as process:
        output = process.stdout.read() if process.stdout else b""
        seconds = cpu_time(process)
    if output != f"{rows}\n".encode():
        raise SystemExit(f"{command[0]} did not load {rows} rows")
    return seconds


def run_with_node(program: str, folder: str, script: Path, rows: int) -> tuple[float, float]:
    """The CPU time of the program, and that of a new node from its start until the script is done."""
    address = free_address()
    node = subprocess.Popen([program, "serve", f"{folder}/node", "--address", address], stderr=subprocess.DEVNULL)
    try:
        shell = run([program, "--create", address, "bench.db"], script, rows)
    finally:
        node.kill()
    return shell, cpu_time(node)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default=str(PROGRAM))
    parser.add_argument("--megabytes", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for name, line_end in (("in lines", "\n"), ("in one line", "")):
        with tempfile.TemporaryDirectory() as top:
            script = Path(top) / "script.sql"
            rows = write_script(script, options.megabytes, line_end)
            rounds = []
            for _ in range(options.rounds):
                with tempfile.TemporaryDirectory(dir=top) as folder:
                    sqlite = run(["sqlite3", f"{folder}/plain.db"], script, rows)
                    shell, node = run_with_node(options.program, folder, script, rows)
                rounds.append((sqlite, shell, node, (shell + node) / sqlite))
        sqlite, shell, node, ratio = map(statistics.median, zip(*rounds, strict=True))
        print(
            f"{options.megabytes} MB {name}: sqlite3 {sqlite:.2f} s, program {shell:.2f} s, node {node:.2f} s, ratio {ratio:.2f}"
        )


if __name__ == "__main__":
    main()
