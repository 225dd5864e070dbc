"""Random statements run between the rows of unfinished results, and give the results of plain SQLite."""

import ctypes
import random
import sqlite3
from contextlib import closing

import pytest
from libdqlitepy._library import lib
from libdqlitepy.errors import ROW
from support.seeds import chosen_seed

from . import scenes

node, scene = scenes.node, scenes.scene
SQL_ERROR = 1001
TOTAL = "SELECT coalesce(sum(m), 0) FROM mark"


def check_rows(rows, total, fails):
    value, values = ctypes.c_int64(), []
    while (code := lib.dqlitepy_rows_step(rows)) == ROW:
        assert lib.dqlitepy_rows_column_int64(rows, 0, ctypes.byref(value)) == 0
        values.append(value.value - total)
    assert (values, code == SQL_ERROR) == (list(range(1, 9 if fails else 11)), fails)
    assert lib.dqlitepy_rows_close(rows) == 0


def test_statements_between_unread_rows(scene):
    dice, session, unread = random.Random(chosen_seed(1)), scene.db._open(), []
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as model:
        model.executescript(scenes.SCHEMA)
        for number in range(60):
            fails, total = dice.random() < 0.4, model.execute(TOTAL).fetchone()[0]
            read = f"SELECT n + ({TOTAL}), zeroblob(40000), json(iif(n = 9 AND {fails}, '[', 1)) FROM s"
            unread.append((scenes.open_rows(session, scenes.NUMBERS + read), total, fails))
            # SQLite does not report an error in rows that nobody reads.
            if dice.random() < 0.3:
                assert lib.dqlitepy_rows_close(unread.pop()[0]) == 0
                fails = False
            controls = ["COMMIT", "ROLLBACK", "ROLLBACK TO s"] if model.in_transaction else ["SAVEPOINT s"]
            sql = dice.choice([dice.choice(controls), f"INSERT INTO mark VALUES ({number})"])
            runs = not fails or sql.startswith("ROLLBACK")
            assert lib.dqlitepy_session_exec(session, sql.encode(), -1, None, None) == (0 if runs else SQL_ERROR)
            if runs:
                model.execute(sql)
            if not model.in_transaction:
                assert scene.rows(TOTAL) == model.execute(TOTAL).fetchall()
            if len(unread) > 3:
                check_rows(*unread.pop(dice.randrange(4)))
    for result in unread:
        check_rows(*result)
    scene.db.rollback()


@pytest.mark.parametrize("way", ["failed callback", "refused commit", "ROLLBACK", "ROLLBACK TO s"])
def test_too_many_unread_rows_stop_no_rollback(scene, way):
    session, opened = scene.db._open(), []
    misuse, abort_rollback = 4, 516

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_uint64)
    def leave_rows(_, session):
        lib.dqlitepy_session_exec(session, b"SAVEPOINT s; INSERT INTO mark VALUES (1)", -1, None, None)
        opened.append(scenes.open_rows(session, scenes.NUMBERS + "SELECT zeroblob(1000000) FROM s, s AS b"))
        return -1 if way == "failed callback" else 0

    if way.startswith("ROLLBACK"):
        leave_rows(None, session)
        lib.dqlitepy_session_exec(session, way.encode(), -1, None, None)
    else:
        code = lib.dqlitepy_session_run_transaction(ctypes.c_uint64(session), leave_rows, None)
        assert code == (-1 if way == "failed callback" else misuse)
    steps = [lib.dqlitepy_rows_step(opened[0]) for _ in range(100)]
    ending = lib.dqlitepy_last_sqlite_code()
    lib.dqlitepy_rows_close(opened[0])
    if way == "ROLLBACK TO s":
        assert lib.dqlitepy_session_exec(session, b"COMMIT", -1, None, None) != 0
        assert lib.dqlitepy_session_exec(session, b"ROLLBACK", -1, None, None) == 0
    assert lib.dqlitepy_session_exec(session, b"INSERT INTO mark VALUES (2)", -1, None, None) == 0
    assert scene.rows("SELECT m FROM mark") == [(2,)]
    assert 64 < steps.count(ROW) < 100 and ending == abort_rollback
