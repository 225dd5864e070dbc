"""No log entry overtakes a transaction on which it builds (docs/internals/commit.md)."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from pathlib import Path

from support.storage import HELD_LOG, faulty_disk, stored


def test_a_short_statement_with_many_pages_waits_for_a_shared_entry(tmp_path: Path) -> None:
    held = tmp_path / "held"
    with stored(tmp_path, ["file"], faulty_disk(tmp_path, HELD_LOG) | {"HELD_LOG": str(held)}) as one:
        with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
            *small, large = (stack.enter_context(closing(one.connect(check_same_thread=False))) for _ in range(3))
            large.executescript("CREATE TABLE small (x); CREATE TABLE source (x); CREATE TABLE copies (x)")
            # SQLite cannot be stopped in a program without jumps and reads, so one attempt writes 9 MB.
            copies = "INSERT INTO copies VALUES (new.x);" * 150
            large.execute(f"CREATE TRIGGER copy AFTER INSERT ON source BEGIN {copies} END")
            for connection in small:
                connection.execute("INSERT INTO small VALUES (1)")
            held.touch()
            try:
                # The first write occupies the disk, and the second waits in a shared entry.
                writes = [pool.submit(connection.execute, "INSERT INTO small VALUES (1)") for connection in small]
                assert not wait(writes, 0.5).done
                writes.append(pool.submit(large.execute, "INSERT INTO source VALUES (?)", (b"x" * 60_000,)))
                assert not wait(writes, 2).done
            finally:
                held.unlink()
            assert [write.result().rowcount for write in writes] == [1, 1, 1]
        one[1].restart()
        with closing(one.connect()) as connection:
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            assert connection.execute("SELECT count(*), (SELECT count(*) FROM copies) FROM small").fetchone() == (4, 150)
