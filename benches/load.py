"""Loads rows from a file and from a script with the library, and the same rows with Python's sqlite3, in turns.

load.py LIBRARY DIRECTORY ROWS prints a line of key=value pairs for each, as the driver does.
The driver measures the library's batch, because ctypes would take longer than the calls that bind the values.
"""

import ctypes
import sqlite3
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from orm import orm_table

ROUNDS = 3
TABLE = orm_table("t", a="text", b="real", c="integer")


def checked(code: int) -> None:
    if code:
        sys.exit(f"load: the library returned {code}")


def plain(path: Path, fill: Callable[[sqlite3.Connection], object]) -> float:
    """Fills a new file with plain SQLite. Returns the seconds without opening the file."""
    database = sqlite3.connect(path)
    database.execute("PRAGMA journal_mode=WAL")
    database.execute("PRAGMA synchronous=FULL")
    began = time.perf_counter()
    fill(database)
    database.commit()
    took = time.perf_counter() - began
    database.close()
    return took


def main(library_path: str, folder: Path, count: int) -> None:
    folder.mkdir(parents=True)
    library = ctypes.CDLL(library_path)
    rows = [(i, f"text number {i}", i * 0.5, i % 7) for i in range(count)]
    # As sqlite3's .dump writes it.
    script = ";\n".join(["BEGIN", TABLE, *(f"INSERT INTO t VALUES{row}" for row in rows), "COMMIT;"])
    node, session = ctypes.c_uint64(), ctypes.c_uint64()
    checked(library.dqlitepy_node_create(ctypes.c_uint64(1), b"127.0.0.1:0", bytes(folder / "node"), ctypes.byref(node)))
    checked(library.dqlitepy_node_start(node))

    def replicated(name: str, load: Callable[..., int], *source: object) -> float:
        checked(library.dqlitepy_session_open(node, name.encode(), ctypes.byref(session)))
        began = time.perf_counter()
        checked(load(session, *source, None, None))
        took = time.perf_counter() - began
        library.dqlitepy_session_close(session)
        return took

    seconds: dict[tuple[str, str], list[float]] = defaultdict(list)
    for number in range(ROUNDS):
        file = folder / f"file-{number}.db"
        seconds["file", "sqlite"].append(
            plain(file, lambda db: db.executescript(TABLE).executemany("INSERT INTO t VALUES (?, ?, ?, ?)", rows))
        )
        seconds["file", "library"].append(replicated(file.name, library.dqlitepy_session_load_file, bytes(file)))
        name = f"script-{number}.db"
        seconds["script", "sqlite"].append(plain(folder / name, lambda db: db.executescript(script)))
        seconds["script", "library"].append(
            replicated(name, library.dqlitepy_session_load_script, script.encode(), ctypes.c_int64(-1))
        )
    library.dqlitepy_node_destroy(node)
    seconds["batch", "sqlite"] = seconds["file", "sqlite"]
    for (kind, who), times in seconds.items():
        print(f"call=load_{kind} who={who} n={ROUNDS} ops_s={count / statistics.median(times):.0f}")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]))
