"""Values, batches, transactions and a migration with Python's libsql."""

import os
from contextlib import contextmanager

import libsql

db, other = (libsql.connect(os.environ["URL"], auth_token=os.environ["TOKEN"]) for _ in range(2))
ADD = "INSERT INTO parent(id) VALUES (?)"


def expect(sql, wanted, on=other):
    found = [row[0] for row in on.execute(sql).fetchall()]
    assert repr(found) == repr(wanted), found


@contextmanager
def fails(code):
    try:
        yield
    except ValueError as error:
        assert code in str(error)
    else:
        raise AssertionError(f"no {code}")


def values():
    samples = [None, -(2**31), 0.1, 1.0, "", 'ü"\\\n😀', bytes(range(256)), b""]
    db.execute("CREATE TABLE sample(value)")
    for number, value in enumerate(samples, 1):
        cursor = db.execute("INSERT INTO sample VALUES (?)", (value,))
        assert (cursor.rowcount, cursor.lastrowid) == (1, number)
    # The client itself turns a larger integer into a float, so the manual advises text.
    assert db.execute("SELECT typeof(?)", (2**31,)).fetchall() == [("real",)]
    db.execute("INSERT INTO sample VALUES (CAST(? AS INTEGER))", (str(2**63 - 1),))
    db.commit()
    expect("SELECT value FROM sample", [*samples, 2**63 - 1])
    assert db.execute("SELECT value AS name FROM sample").description[0][0] == "name"


def batches():
    db.cursor().executescript("""
        CREATE TABLE parent(id INTEGER PRIMARY KEY);
        CREATE TABLE child(id REFERENCES parent ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
    """)
    with db:
        db.executemany(ADD, [(1,), (2,)])
    with fails("SQLITE_CONSTRAINT"), db:
        db.executemany(ADD, [(3,), (1,), (4,)])
    with fails("UNIQUE"):
        db.cursor().executescript("BEGIN; INSERT INTO parent VALUES (3); INSERT INTO parent VALUES (1); COMMIT")
    db.rollback()
    expect("SELECT id FROM parent", [1, 2])


def transactions():
    # The client does not know that SAVEPOINT begins a transaction, and closes its stream.
    with fails("SQLITE_MISUSE"):
        db.execute("SAVEPOINT s")
    with fails("is rolled back"):
        db.cursor().executescript("SAVEPOINT s; INSERT INTO parent VALUES (9)")
    # After a refused COMMIT, the client must begin a new transaction for the next INSERT.
    with fails("SQLITE_CONSTRAINT"), db:
        db.execute("INSERT INTO child VALUES (9)")
    for end in (db.rollback, db.commit):
        assert db.execute(f"{ADD} RETURNING id", (3,)).fetchall() == [(3,)]
        with fails("SQLITE_CONSTRAINT"):
            db.execute(ADD, (1,))
        expect("SELECT id FROM parent", [1, 2, 3], on=db)
        expect("SELECT id FROM parent", [1, 2])
        end()
    # A statement with rows runs in a cursor, whose answer does not tell that SQLite has ended the transaction.
    db.execute(ADD, (4,))
    with fails("UNIQUE"):
        db.execute("INSERT OR ROLLBACK INTO parent VALUES (1) RETURNING id").fetchall()
    with fails("DQLITEPY_TRANSACTION_LOST"):
        db.execute(ADD, (5,))
    db.rollback()
    expect("SELECT id FROM parent", [1, 2, 3])


def migration():
    with db:
        db.execute("INSERT INTO child VALUES (1)")
    with fails("SQLITE_MISUSE"):
        db.execute("PRAGMA foreign_keys = OFF")
    db.cursor().executescript("""
        PRAGMA foreign_keys = OFF;
        BEGIN;
        CREATE TABLE new(id INTEGER PRIMARY KEY, name DEFAULT 'kept');
        INSERT INTO new(id) SELECT id FROM parent;
        DROP TABLE parent;
        ALTER TABLE new RENAME TO parent;
        COMMIT;
        PRAGMA foreign_keys = ON;
    """)
    expect("SELECT name FROM child JOIN parent USING (id)", ["kept"])
    expect("PRAGMA foreign_keys", [1], on=db)


for check in (values, batches, transactions, migration):
    check()
