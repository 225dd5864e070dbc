"""Statements that grow while SQLite compiles them neither kill a node nor keep it from its other work."""

import itertools
import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy as db
import pytest
from support.sql_threads import POOL, ProcessorTime, check_computed_by_pool, context_switches
from support.waiting import processor_time_below, wait_until

TABLE = "CREATE TABLE t0 (a); INSERT INTO t0 VALUES (1);"
TERMS = "+1" * 900
SUM = f"SELECT a{TERMS} AS a FROM {{0}}"


def levels(count, text, separator=";"):
    """Repeats a text in which {0} is the previous level's name, and {1} its own."""
    return separator.join(text.format(f"t{i}", f"t{i + 1}") for i in range(count))


def chain(count, select):
    return f"WITH {levels(count, f'{{1}} AS ({select})', ',')} SELECT a FROM t{count}"


def generated(count, expression):
    return f"CREATE TABLE g (t0, {levels(count, f'{{1}} AS ({expression})', ',')})"


def conjunction(depth):
    return "y.a" if depth == 0 else "({0}AND {0})".format(conjunction(depth - 1) + " ")


DEEP = chain(70, SUM)
VIEWS = levels(20, f"CREATE VIEW {{1}} AS {SUM}")
TOO_DEEP, TOO_LARGE = "nest too deeply", "expand to more than"
# The schema, the statement and its error.
GROWING = {
    "sums": ("", DEEP, TOO_DEEP),
    "fewer_sums": ("", chain(35, f"SELECT a{'+1' * 400} AS a FROM {{0}}"), TOO_DEEP),
    "functions": ("", chain(200, f"SELECT {'abs(' * 400}a{')' * 400} AS a FROM {{0}}"), TOO_DEEP),
    "conditions": ("", chain(200, f"SELECT a{' BETWEEN 1 AND 2' * 400} AS a FROM {{0}}") + " WHERE a", TOO_DEEP),
    "subqueries": ("", chain(200, f"SELECT (SELECT a FROM {{0}}){TERMS} AS a"), TOO_DEEP),
    "unions": ("", chain(150, "SELECT a FROM {0}" + " UNION ALL SELECT 1" * 400), TOO_DEEP),
    "doubling": ("", chain(40, "SELECT a + a AS a FROM {0}"), TOO_LARGE),
    "pushed_down": ("", chain(40, "SELECT a + a AS a FROM {0} UNION ALL SELECT 1") + " WHERE a > 0", TOO_LARGE),
    "pushed_down_sums": ("", chain(70, SUM + " UNION ALL SELECT 1") + " WHERE a > 0", TOO_DEEP),
    "planner": ("", f"SELECT 1 FROM t0 RIGHT JOIN t0 AS y WHERE {conjunction(18)}", "tree is too large"),
    "views": (VIEWS, "SELECT a FROM t20", TOO_DEEP),
    "trigger": (f"CREATE TRIGGER r AFTER DELETE ON t0 BEGIN {DEEP}; END", "DELETE FROM t0", TOO_DEEP),
    "generated": ("", generated(100, "{0}" + TERMS), TOO_DEEP),
    "generated_doubling": ("", generated(40, "{0} + {0}"), TOO_LARGE),
    "inner_statement": (f"{VIEWS}; CREATE VIRTUAL TABLE f USING fts5 (a, content=t20)", "SELECT a FROM f", TOO_DEEP),
}


@pytest.fixture
def capped(remote):
    """A connection to a node in another process, which dies before it can exhaust the machine."""
    for limit, most in (resource.RLIMIT_DATA, 3 << 30), (resource.RLIMIT_CPU, 30):
        resource.prlimit(remote.worker.process.pid, limit, (most, most))
    with closing(remote.cluster.connect(timeout=120)) as connection:
        connection.executescript(TABLE)
        yield connection


@pytest.mark.parametrize("name", GROWING)
def test_a_growing_statement_is_refused_and_spares_its_transaction(capped, name):
    schema, sql, error = GROWING[name]
    capped.executescript(schema)
    capped.execute("BEGIN")
    capped.execute("INSERT INTO t0 VALUES (2)")
    with pytest.raises(db.DatabaseError, match=error):
        capped.execute(sql).fetchall()
    capped.execute("COMMIT")
    assert capped.execute("SELECT sum(a) FROM t0").fetchall() == [(3,)]


# SQLite does not count the depth of the expressions inside these clauses.
CLAUSES = [
    "({}, 1)",
    "sum(a) FILTER (WHERE {})",
    "sum(a ORDER BY {})",
    "sum(a) OVER (PARTITION BY {})",
    "sum(a) OVER (ORDER BY {})",
    "(SELECT 1 FROM (SELECT {}))",
    "(SELECT 1 FROM t0 JOIN t0 AS y ON {})",
    "(WITH w AS (SELECT {}) SELECT * FROM w)",
    "(SELECT 1 WINDOW w AS (ORDER BY {}))",
    "1 NOT IN json_each({})",
]


def test_no_clause_hides_the_depth_of_a_text(capped):
    for clause, verb in itertools.product(CLAUSES, ["SELECT", "CREATE VIEW v AS SELECT"]):
        before, after = clause.split("{}")
        with pytest.raises(db.DatabaseError, match="tree is too large"):
            capped.execute(f"{verb} {before * 160} a {(TERMS + after) * 160} FROM t0")


def test_a_reader_and_the_embedding_process_are_refused_too(capped, remote):
    with closing(remote.cluster.connect()) as reader:
        reader.restrict("read_only")
        with pytest.raises(db.DatabaseError, match=TOO_DEEP):
            reader.execute(DEEP)
    assert remote.worker.call("query", sql=chain(70, f"SELECT a{'+1' * 400} AS a FROM {{0}}")).code == 1018


def test_a_prepared_statement_whose_view_grows(capped):
    capped.executescript("CREATE VIEW v AS SELECT a FROM t0")
    for _ in range(5):
        assert capped.execute("SELECT a FROM v WHERE ?", [1]).fetchall() == [(1,)]
    capped.executescript(f"DROP VIEW v; CREATE VIEW v AS {DEEP}")
    with pytest.raises(db.DatabaseError, match=TOO_DEEP):
        capped.execute("SELECT a FROM v WHERE ?", [1])
    capped.execute("DROP VIEW v")


@pytest.mark.parametrize(
    ("schema", "sql"),
    [
        (levels(200, f"CREATE VIEW {{1}} AS SELECT (SELECT a FROM {{0}}){TERMS} AS a"), "ALTER TABLE t0 RENAME a TO b"),
        (levels(210, "CREATE VIRTUAL TABLE {1} USING fts5 (a, content={0})"), "SELECT a FROM t210"),
    ],
    ids=["alter", "virtual_tables"],
)
def test_growth_while_a_statement_runs(capped, schema, sql):
    capped.executescript(f"BEGIN; {';'.join(reversed(schema.split(';')))}; COMMIT")
    with pytest.raises((db.DatabaseError, MemoryError), match="out of memory"):
        capped.execute(sql).fetchall()
    assert capped.execute("SELECT a FROM t0").fetchall() == [(1,)]


@pytest.mark.long
def test_long_statements_keep_working(capped):
    capped.execute("BEGIN")
    capped.execute("UPDATE t0 SET a = 2")
    for sql, result in [
        (chain(2, SUM), 1802),
        (DEEP.replace("AS (", "AS MATERIALIZED ("), 63002),
        (chain(900, "SELECT DISTINCT a + 1 AS a FROM {0}"), 902),
        (f"SELECT {'abs(' * 800}a{')' * 800} FROM t0", 2),
        (f"SELECT a{' BETWEEN 1 AND 2' * 990} FROM t0", 1),
        (f"SELECT a{' IN (1, 2, a)' * 990} FROM t0", 1),
        (f"SELECT sum(a) FILTER (WHERE a{TERMS}){TERMS} FROM t0", 902),
        (f"SELECT (SELECT b FROM (SELECT a{TERMS} AS b FROM t0))", 902),
        (" UNION ".join(["SELECT a FROM t0"] * 500), 2),
        (f"SELECT a FROM t0 WHERE a IN {tuple(range(100_000))}", 2),
    ]:
        assert capped.execute(sql).fetchall() == [(result,)], sql[:80]
    capped.execute(f"INSERT INTO t0 VALUES {'(1), ' * 100_000} (1)")
    capped.execute("COMMIT")
    triggers = levels(990, "CREATE TABLE {1} (a); CREATE TRIGGER r{0} AFTER INSERT ON {0} BEGIN INSERT INTO {1} VALUES (7); END")
    capped.executescript(f"BEGIN; {triggers}; INSERT INTO t0 VALUES (0); COMMIT")
    assert capped.execute("SELECT a, (SELECT sum(a) FROM t0) FROM t990").fetchall() == [(7, 100_003)]


def slow(columns):
    """Returns a statement that is within all limits for up to 600 columns. Each takes 10 to 20 ms to compile."""
    return chain(2, SUM).replace("SELECT a FROM t2", f"SELECT {', '.join(['a'] * columns)} FROM t2")


def test_the_event_loop_does_not_compile_for_long(node):
    node.exec(TABLE)
    check_computed_by_pool(lambda: node.query(slow(20)))


@pytest.mark.parametrize("way", ["interrupt", "stop"])
def test_a_long_compilation_can_be_ended(tmp_path, address, way):
    with db.Node(address, tmp_path) as node, closing(db.connect(addresses=address, autocommit=True)) as connection:
        connection.executescript(TABLE)
        pool = ProcessorTime(POOL)
        with processor_time_below(3), ThreadPoolExecutor() as threads:
            running = threads.submit(connection.execute, slow(600))
            wait_until(lambda: running.done() or pool.seconds() > 0.5, 30)
            assert not running.done(), running.exception()
            if way == "stop":
                node.stop()
            connection.interrupt()
            assert isinstance(running.exception(), db.OperationalError)
            context_switches()  # waits until the pool is idle


def test_the_move_to_the_pool_keeps_the_transaction_wherever_it_happens(capped):
    """The growing literal shifts the moment through the compilation, in which virtual tables run statements of their own."""
    capped.executescript("""
        CREATE VIRTUAL TABLE pending USING fts5 (a); CREATE VIRTUAL TABLE five USING fts5 (a);
        CREATE VIRTUAL TABLE four USING fts4 (content=t0); CREATE VIRTUAL TABLE tree USING rtree (id, low, high); ANALYZE
    """)
    sizes = range((1 << 20) - 60_000, 1 << 20, 1500)
    for size in sizes:
        capped.executescript("PRAGMA writable_schema = RESET")
        capped.execute("BEGIN")
        capped.execute("INSERT INTO pending VALUES ('word')")
        assert capped.execute(f"SELECT length('{'x' * size}'), count(*) FROM five, four, tree").fetchall() == [(size, 0)]
        capped.execute("COMMIT")
    assert capped.execute("SELECT count(*) FROM pending('word')").fetchall() == [(len(sizes),)]
