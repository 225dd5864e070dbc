"""Random calls in a transaction, and their results in plain SQLite."""

import os
import sqlite3

SEEDS = int(os.environ.get("REPLAY_SEEDS", "8"))
SCHEMA = "CREATE TABLE t(id INTEGER PRIMARY KEY, k UNIQUE, v); CREATE TABLE log(id INTEGER PRIMARY KEY)"
TABLES = ("SELECT * FROM t ORDER BY id", "SELECT * FROM log")
ALL = 10_000
MANY = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s LIMIT 7000)"
# The first row fills a message. The others exceed a socket's buffers, so the leader keeps sending.
FLOOD = "SELECT zeroblob(column1) AS flood FROM (VALUES (1e5), (12e6), (12e6), (12e6), (12e6))"


def random_call(dice):
    """Returns the cursor's method, the text, the values, and the number of rows to read."""
    key, value = dice.randrange(60), dice.choice([None, dice.randrange(9), dice.random(), "é" * dice.randrange(20), b"\0x"])
    conflict = dice.choice(["ABORT"] * 4 + ["IGNORE", "REPLACE", "FAIL"] * 2 + ["ROLLBACK"])
    sets = [(dice.randrange(200), value) for _ in range(dice.choice([2, 20]))]
    script = [f"INSERT INTO log VALUES ({dice.randrange(200)})" for _ in range(3)]
    savepoint = dice.choice(["SAVEPOINT", "SAVEPOINT", "RELEASE", "ROLLBACK TO"]) + dice.choice([" a", " b"])
    return dice.choice(
        [
            ("execute", f"INSERT OR {conflict} INTO t (k, v) VALUES (?, ?), (?, 0)", (key, value, key + 7), 0),
            ("execute", "UPDATE t SET v = ? WHERE k BETWEEN ? AND ?", (value, key, key + 5), 0),
            ("execute", "DELETE FROM t WHERE k % 7 = ? RETURNING id, v", (key % 7,), dice.choice([1, ALL])),
            ("execute", "SELECT * FROM t WHERE k < ? ORDER BY id", (key,), ALL),
            ("execute", "SELECT id, v, zeroblob(30000) FROM t ORDER BY id LIMIT 9", (), dice.choice([1, 4, ALL])),
            ("execute", f"{MANY} SELECT n, (SELECT count(*) FROM log) FROM s", (), dice.choice([1, 1, 40, 3000, ALL])),
            ("execute", "SELECT absent FROM t", (), ALL),
            ("execute", savepoint, (), 0),
            ("execute", savepoint, (), 0),
            ("executemany", f"INSERT OR {dice.choice(['ABORT', 'IGNORE'])} INTO t (k, v) VALUES (?, ?)", sets, 0),
            ("executescript", ";".join(script), None, 0),
        ]
    )


def numbers(cursor, method, sql):
    has_rowid = method == "execute" and sql.startswith("INSERT") and cursor.rowcount > 0
    has_count = method != "executescript" and sql.startswith(("INSERT", "UPDATE"))
    return has_count and cursor.rowcount, has_rowid and cursor.lastrowid


def expect(model, method, sql, values, wanted):
    try:
        if method == "executemany":
            model.execute("SAVEPOINT batch")
            cursor = model.executemany(sql, values)
        else:
            for statement in sql.split(";"):
                cursor = model.execute(statement, values or ())
        return cursor.fetchall() if wanted else numbers(cursor, method, sql)
    except sqlite3.Error as error:
        if method == "executemany":
            model.execute("ROLLBACK TO batch")
        return str(error)
    finally:
        if method == "executemany":
            model.execute("RELEASE batch")
