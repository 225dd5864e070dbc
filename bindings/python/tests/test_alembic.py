"""Migrations with Alembic: with the env.py that `alembic init` writes, and in other usual set-ups."""

import asyncio
from contextlib import nullcontext

import pytest
from alembic import command
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import IntegrityError, InvalidRequestError
from sqlalchemy.ext.asyncio import create_async_engine
from support.waiting import processor_time_below

# Three revisions: tables with rows, a rebuilt table that others refer to (with a change of rows before it), a mistake.
REVISIONS = {
    "one": """
    op.create_table("author", sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.String(50)))
    author = sa.ForeignKey("author.id", ondelete="CASCADE")
    op.create_table("book", sa.Column("id", sa.Integer, primary_key=True), sa.Column("author", sa.Integer, author))
    op.execute("INSERT INTO author VALUES (1, 'Ada'), (2, NULL)")
    op.execute("INSERT INTO book VALUES (1, 1), (2, 1), (3, 2)")

def downgrade():
    op.drop_table("book")
    op.drop_table("author")
""",
    "two": """
    op.execute("UPDATE author SET name = 'unknown' WHERE name IS NULL")
    with op.batch_alter_table("author") as batch:
        batch.alter_column("name", existing_type=sa.String(50), nullable=False)
        batch.add_column(sa.Column("born", sa.Integer))

def downgrade():
    with op.batch_alter_table("author") as batch:
        batch.drop_column("born")
        batch.alter_column("name", existing_type=sa.String(50), nullable=True)
""",
    "three": """
    op.add_column("book", sa.Column("title", sa.String(50)))
    op.execute("DELETE FROM author WHERE id = 2")

def downgrade():
    pass
""",
}


@pytest.fixture(params=["generic", "async"])
def migrations(request, node, database, tmp_path):
    config = Config(tmp_path / "alembic.ini")
    command.init(config, str(tmp_path / "migrations"), template=request.param)
    config.set_main_option("sqlalchemy.url", f"libdqlitepy://{node.address}/{database}")
    before = None
    for revision, body in REVISIONS.items():
        head = f"import sqlalchemy as sa\nfrom alembic import op\nrevision, down_revision = {revision!r}, {before!r}\n"
        (tmp_path / f"migrations/versions/{revision}.py").write_text(f"{head}\ndef upgrade():{body}")
        before = revision
    return config


def test_up_and_down(migrations, connection):
    def state():
        tables = [row[0] for row in connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name")]
        columns = [row[0] for row in connection.execute("SELECT name FROM pragma_table_info('author')")]
        books = connection.execute("SELECT count(*) FROM book").fetchone() if "book" in tables else None
        return tables, columns, books, connection.execute("SELECT version_num FROM alembic_version").fetchall()

    tables = ["alembic_version", "author", "book"]
    command.upgrade(migrations, "one")
    assert state() == (tables, ["id", "name"], (3,), [("one",)])
    command.upgrade(migrations, "two")
    assert state() == (tables, ["id", "name", "born"], (3,), [("two",)])
    with pytest.raises(
        IntegrityError, match=r"even with PRAGMA foreign_keys = ON\. So the migration must delete the children first"
    ):
        command.upgrade(migrations, "three")
    assert state() == (tables, ["id", "name", "born"], (3,), [("two",)])  # nothing of the third was kept
    assert connection.execute("SELECT name FROM author ORDER BY id").fetchall() == [("Ada",), ("unknown",)]
    command.downgrade(migrations, "one")
    assert state() == (tables, ["id", "name"], (3,), [("one",)])
    command.downgrade(migrations, "base")
    assert state() == (["alembic_version"], [], None, [])
    with create_engine(migrations.get_main_option("sqlalchemy.url")).connect() as after:
        assert after.scalar(text("SELECT 1")) == 1


SHOP = """
CREATE TABLE customer (id INTEGER PRIMARY KEY, name TEXT, boss INTEGER REFERENCES customer (id) ON DELETE SET NULL, old TEXT);
CREATE TABLE invoice (customer INTEGER REFERENCES customer (id) ON DELETE CASCADE);
INSERT INTO customer VALUES (1, 'Ada', NULL, ''), (2, 'Bob', 1, '');
INSERT INTO invoice VALUES (1), (2);
"""


def drop_column(connection, table, has_proxy):
    context = MigrationContext.configure(connection)
    operations = Operations.context(context) if has_proxy else nullcontext(Operations(context))
    with operations as op, op.batch_alter_table(table) as batch:
        batch.drop_column("old")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("has_proxy", [False, True])
@pytest.mark.parametrize("set_up", ["READ COMMITTED", "SERIALIZABLE", "AUTOCOMMIT", "create_all"])
def test_the_batch_mode_keeps_rows_although_foreign_keys_are_on(node, connection, database, *, set_up, has_proxy, is_async):
    connection.executescript(SHOP)
    create = create_async_engine if is_async else create_engine
    engine = create(f"libdqlitepy://{node.address}/{database}", isolation_level=set_up if set_up.isupper() else None)
    event.listen(engine.pool, "connect", lambda theirs, _: theirs.execute("PRAGMA foreign_keys = ON"))

    def migrate(theirs):
        if set_up == "create_all":
            theirs.execute(text("CREATE TABLE other (a)"))
        drop_column(theirs, "customer", has_proxy)
        theirs.commit()
        assert theirs.execute(text("SELECT * FROM customer")).all() == [(1, "Ada", None), (2, "Bob", 1)]
        theirs.execute(text("DELETE FROM customer WHERE id = 2"))  # the actions work again
        theirs.commit()

    async def main():
        async with engine.connect() as theirs:
            await theirs.run_sync(migrate)

    if is_async:
        asyncio.run(main())
    else:
        with engine.connect() as theirs:
            migrate(theirs)
    assert connection.execute("SELECT * FROM invoice").fetchall() == [(1,)]


@pytest.mark.parametrize("has_proxy", [False, True])
def test_a_foreign_key_to_a_column_that_is_not_unique(node, connection, database, has_proxy):
    letters = "CREATE TABLE letter (name TEXT REFERENCES customer (name), old TEXT); INSERT INTO letter VALUES ('Ada', '')"
    connection.executescript(f"PRAGMA foreign_keys = OFF; {SHOP} {letters}")
    with create_engine(f"libdqlitepy://{node.address}/{database}").begin() as theirs:
        for table in ("letter", "customer"):
            drop_column(theirs, table, has_proxy)
    assert connection.execute("SELECT * FROM letter, invoice").fetchall() == [("Ada", 1), ("Ada", 2)]
    connection.begin(foreign_keys=False)
    connection.execute("DELETE FROM customer")
    with pytest.raises(connection.IntegrityError, match=r"refer to nothing \(3\), in invoice, letter\."):
        connection.commit()


OLD_ORPHANS = """
PRAGMA foreign_keys = OFF;
CREATE TABLE owner (id INTEGER PRIMARY KEY, name TEXT COLLATE NOCASE, town);
CREATE UNIQUE INDEX place ON owner (name, town);
CREATE TABLE pet (owner REFERENCES owner);
CREATE TABLE "a ""card" (owner REFERENCES owner, name, town, FOREIGN KEY (name, town) REFERENCES owner (NAME, town));
CREATE TABLE toy (box REFERENCES absent);
CREATE TABLE loose (owner);
CREATE TABLE odd (owner REFERENCES owner (absent));
INSERT INTO owner VALUES (1, 'Ada', 'London'), (2, '7', 'Rome');
INSERT INTO pet VALUES (1);
INSERT INTO "a ""card" VALUES ('2', 'ADA', 'London'), (NULL, 7, 'Rome'), (NULL, 'nobody', NULL), (9, NULL, NULL);
INSERT INTO toy VALUES (1), (2), (3);
INSERT INTO loose VALUES (9);
INSERT INTO odd VALUES (9);
"""


@pytest.mark.parametrize("columns", ["a", "a, b"])
def test_the_search_for_orphans_reads_a_parent_once_despite_old_statistics(connection, columns):
    connection.executescript(f"""
        CREATE TABLE p AS SELECT 0 AS a, 0 AS b;
        CREATE TABLE c (a, b, FOREIGN KEY ({columns}) REFERENCES p ({columns})); ANALYZE
    """)
    connection.begin(foreign_keys=False)
    connection.execute("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000) INSERT INTO p SELECT i, i FROM n")
    connection.execute("INSERT INTO c SELECT * FROM p")
    with processor_time_below(3):  # 200 million rows would be read otherwise
        connection.commit()


def rebuilt(table, column):
    copy = f"CREATE TABLE new ({column}); INSERT INTO new SELECT * FROM {table}"
    return f"{copy}; DROP TABLE {table}; ALTER TABLE new RENAME TO {table}"


@pytest.mark.parametrize(
    ("script", "refused"),
    [
        ("DELETE FROM toy; UPDATE pet SET owner = 9", "pet"),
        ("DROP TABLE toy; UPDATE pet SET owner = 9", "pet"),
        ("DROP TABLE toy; ALTER TABLE loose ADD COLUMN pet REFERENCES owner; UPDATE loose SET pet = 9", "loose"),
        ("DROP INDEX place; UPDATE owner SET town = 'Paris' WHERE id = 1", 'a "card'),
        ('DROP INDEX place; UPDATE "a ""card" SET owner = 8 WHERE owner IS NULL', 'a "card'),
        ("UPDATE toy SET box = 4 WHERE box = 1", "toy"),
        ("UPDATE toy SET box = 2 WHERE box = 1", "toy"),
        ("""DELETE FROM "a ""card" WHERE owner = 9; DELETE FROM pet; DELETE FROM owner WHERE id = 1""", 'a "card'),
        ("DROP TABLE toy; CREATE TABLE cat (owner REFERENCES owner); INSERT INTO cat VALUES (3)", "cat"),
        ("DROP TABLE toy; CREATE TABLE cat (a PRIMARY KEY REFERENCES absent) WITHOUT ROWID; INSERT INTO cat VALUES (4)", "cat"),
        ("ALTER TABLE odd ADD COLUMN other REFERENCES owner; UPDATE odd SET other = 8", "odd"),
        (rebuilt("toy", "box TEXT REFERENCES absent"), None),
        (rebuilt("toy", "box REAL PRIMARY KEY REFERENCES absent") + "; DELETE FROM toy WHERE box = 1", None),
        (rebuilt("toy", "box REFERENCES owner"), None),
        (rebuilt("odd", "owner REFERENCES OWNER"), None),
        ("DROP INDEX place", None),  # a later revision may create the index again
        ("ALTER TABLE toy RENAME TO ball; ALTER TABLE owner RENAME TO keeper", None),
        ("ALTER TABLE toy RENAME TO archive; CREATE TABLE toy (box REFERENCES absent)", None),
    ],
)
def test_a_migration_tolerates_only_old_orphans(connection, script, refused):
    connection.executescript(OLD_ORPHANS)
    connection.begin(foreign_keys=False)
    connection.executescript(script)
    with pytest.raises(connection.IntegrityError, match=rf", in {refused}\.") if refused else nullcontext():
        connection.commit()


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("has_proxy", [False, True])
@pytest.mark.parametrize("table", ["orders", 'My "orders'])
def test_the_batch_mode_loses_no_trigger(node, connection, database, *, table, has_proxy, is_async):
    quoted = '"' + table.replace('"', '""') + '"'
    trigger = f"CREATE TRIGGER fill AFTER INSERT ON {quoted.upper()} BEGIN UPDATE {quoted} SET a = 7; END"
    connection.executescript(f'CREATE TABLE {quoted} (a INT, old INT); CREATE TABLE "old orders" (a INT, old INT); {trigger}')
    engine = (create_async_engine if is_async else create_engine)(f"libdqlitepy://{node.address}/{database}")

    def migrate(theirs):
        drop_column(theirs, "old orders", has_proxy)
        theirs.commit()
        before = theirs.execute(text("SELECT sql FROM sqlite_schema")).all()
        drop_column(theirs, table, has_proxy)
        with pytest.raises(InvalidRequestError, match=r"would lose these triggers .*: fill\. What to do: create them again"):
            theirs.commit()
        theirs.rollback()
        assert theirs.execute(text("SELECT sql FROM sqlite_schema")).all() == before
        drop_column(theirs, table, has_proxy)
        theirs.execute(text(trigger))
        theirs.commit()

    async def main():
        async with engine.connect() as theirs:
            await theirs.run_sync(migrate)

    if is_async:
        asyncio.run(main())
    else:
        with engine.connect() as theirs:
            migrate(theirs)
    connection.execute(f"INSERT INTO {quoted} VALUES (1)")
    assert connection.execute(f"SELECT * FROM {quoted}").fetchall() == [(7,)]


def test_a_batch_in_autocommit_mode_refuses_a_table_with_triggers(node, connection, database):
    connection.executescript(
        "CREATE TABLE orders (a INT, old INT); CREATE TRIGGER fill AFTER INSERT ON orders BEGIN SELECT 1; END"
    )
    engine = create_engine(f"libdqlitepy://{node.address}/{database}", isolation_level="AUTOCOMMIT")
    with engine.connect() as theirs, pytest.raises(InvalidRequestError, match=r"fill\. What to do: drop them before"):
        drop_column(theirs, "orders", has_proxy=True)
    assert connection.execute("SELECT name FROM sqlite_schema ORDER BY name").fetchall() == [("fill",), ("orders",)]


FILL = "CREATE TRIGGER fill AFTER INSERT ON orders BEGIN SELECT 1; END"


@pytest.mark.parametrize(
    ("afterwards", "is_refused"),
    [
        (["ALTER TABLE orders RENAME TO sales"], True),
        (["COMMIT"], True),
        (["CREATE TABLE other (a)", "DROP TABLE other"], True),
        ([FILL, "DROP TRIGGER fill"], False),
        ([FILL, "ALTER TABLE orders RENAME TO sales"], False),
        (["DROP TABLE orders"], False),
    ],
)
def test_only_a_drop_gives_up_the_trigger_of_a_rebuilt_table(node, connection, database, afterwards, is_refused):
    connection.executescript(f"CREATE TABLE orders (a INT, old INT); {FILL}")
    schema = "SELECT sql FROM sqlite_schema"
    before = connection.execute(schema).fetchall()
    outcome = pytest.raises(InvalidRequestError, match="would lose these triggers") if is_refused else nullcontext()
    with outcome, create_engine(f"libdqlitepy://{node.address}/{database}").begin() as theirs:
        drop_column(theirs, "orders", has_proxy=True)
        for statement in afterwards:
            theirs.exec_driver_sql(statement)
    assert (connection.execute(schema).fetchall() == before) == is_refused
