"""Short statements run on the engine's own loop. What matters is that nobody can tell, except by the
clock: also when one of them turns out to be long in the middle, and is taken back and begun anew elsewhere."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import support
from libdqlitepy._library import lib
from support.sql_threads import POOL, ProcessorTime, by_pool, check_computed_by_pool

MANY = 300_000
TIMES = 6
NUMBERS = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {})"


def make_quick(run):
    """Repeats it until no thread of the pool has a part in it."""
    support.wait_until(lambda: by_pool(lambda: [run() for _ in range(3)]) == 0, what="the statement runs on the loop")


def repeat(run):
    """For a statement that must never run on the loop, and would after these repetitions if the node took it for quick."""
    for _ in range(100):
        run()


def count(node, n):
    return node.query(f"{NUMBERS.format(n)} SELECT count(*) AS c, sum(n) AS s FROM s")[0]


def test_a_read_that_turns_out_to_be_long(node):
    for n in [3] * TIMES + [MANY, 3, MANY, 3, 3]:
        assert count(node, n) == {"c": n, "s": n * (n + 1) // 2}


def test_a_read_whose_first_rows_come_quickly(node):
    """Some rows are there when the budget ends: they must not come twice."""
    for n in [3] * TIMES + [20_000, 3]:
        rows = node.query(f"{NUMBERS.format(n)} SELECT n, 'a text of some length' AS t FROM s")
        assert [row["n"] for row in rows] == list(range(1, n + 1))


def test_a_write_that_turns_out_to_be_long_happens_once(node):
    node.exec("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, n INTEGER)")
    node.exec("CREATE TABLE log (n INTEGER)")
    node.exec("CREATE TRIGGER tt AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.n); END")
    rows = 0
    for n in [2] * TIMES + [5_000, 2, 20_000, 2]:
        last, changed = node.exec(f"INSERT INTO t(n) {NUMBERS.format(n)} SELECT n FROM s")
        rows += n
        assert (last, changed) == (rows, n)
        assert node.query("SELECT (SELECT count(*) FROM t) AS t, (SELECT count(*) FROM log) AS l") == [{"t": rows, "l": rows}]


def test_a_transaction_survives_long_statements(node):
    node.exec("CREATE TABLE t (n INTEGER)")
    insert = "INSERT INTO t {} SELECT n FROM s"
    for n in [2] * TIMES:
        node.exec(insert.format(NUMBERS.format(n)))
        count(node, n)
    node.exec("DELETE FROM t")
    node.exec("BEGIN")
    node.exec(insert.format(NUMBERS.format(2)))
    assert count(node, MANY)["c"] == MANY
    node.exec(insert.format(NUMBERS.format(20_000)))
    assert node.query("SELECT count(*) AS c FROM t") == [{"c": 20_002}]
    node.exec("COMMIT")
    assert node.query("SELECT count(*) AS c FROM t") == [{"c": 20_002}]


def test_large_values(node):
    node.exec("CREATE TABLE t (b BLOB)")
    for size in [10] * TIMES + [3_000_000, 10]:
        assert node.query(f"SELECT length(hex(zeroblob({size}))) AS n") == [{"n": 2 * size}]
        node.exec(f"INSERT INTO t VALUES (zeroblob({size}))")
        assert node.query("SELECT length(b) AS n FROM t ORDER BY rowid DESC LIMIT 1") == [{"n": size}]
    assert node.query("SELECT count(*) AS c, max(length(b)) AS n FROM t") == [{"c": TIMES + 2, "n": 3_000_000}]


def test_errors_are_the_same_each_time(node):
    node.exec("CREATE TABLE t (a INTEGER PRIMARY KEY CHECK (a < 100))")
    node.exec("INSERT INTO t VALUES (1)")
    for sql, message in [("INSERT INTO t VALUES (1)", "UNIQUE constraint failed: t.a"),
                         ("INSERT INTO t VALUES (200)", "CHECK constraint failed"),
                         ("SELECT abs(-9223372036854775807 - 1)", "integer overflow")]:
        for _ in range(TIMES):
            with pytest.raises(Exception, match=message):
                (node.query if sql.startswith("SELECT") else node.exec)(sql)
    assert node.query("SELECT count(*) AS c FROM t") == [{"c": 1}]


def test_the_loop_does_not_stand_still(node):
    """While a statement of a kind that was quick runs without an end, other connections are served as before."""
    other = support.running_node(node.address, node.data_dir)
    make_quick(lambda: count(node, 3))
    pool = ProcessorTime(POOL)
    with ThreadPoolExecutor(1) as caller:
        endless = caller.submit(count, node, 10**15)
        try:
            support.wait_until(lambda: pool.seconds() >= 0.05 or endless.done(), 4, "the pool runs the statement")
            assert other.query("SELECT 2 AS two") == [{"two": 2}]
            assert not endless.done()
        finally:
            lib.dqlitepy_node_interrupt(node._handle)
    assert "interrupt" in str(endless.exception())
    support.end(other)


def like(n):
    """Takes n times n steps, and SQLite can be stopped between none of them."""
    return f"'{'a' * 2 * n}' LIKE '%{'a' * n}b'"


def test_an_instruction_that_nothing_can_stop(node):
    make_quick(lambda: node.query("SELECT " + like(3)))
    check_computed_by_pool(lambda: node.query("SELECT " + like(12_000)))


def test_a_function_that_is_slow_within_the_limits_moves_to_the_pool(node):
    """The statement has too few instructions to be stopped, and takes several milliseconds."""
    match = f"(printf('%.*c', 16000, 'a') LIKE '%{'a' * 60}b')"
    assert by_pool(lambda: [node.query(f"SELECT {match}, {match}, {match}") for _ in range(12)]) >= 4


DOUBLING = [
    "a || a", "printf('%s%s', a, a)", "concat(a, a)", "concat_ws(a, a, a)", "hex(a)", "quote(CAST(a AS BLOB))", "replace(a, 'Y', 'YYY')",
    "strftime(a, 0)", "json_array(a, a)", "jsonb_array(a, a)", "json_pretty('[1, 2]', a)", "json_set('{}', '$.a', a, '$.b', a)",
    "(SELECT group_concat(a || key) FROM json_each('[1, 2]'))", "(SELECT json_group_array(a || key) FROM json_each('[1, 2]'))",
]


def test_no_function_hides_that_its_result_exceeds_the_limit(node):
    node.exec(f"CREATE TABLE t AS SELECT '{'%Y' * 5000}' AS a")
    for call in DOUBLING:
        assert node.query(f"SELECT length({call}) AS n FROM t")[0]["n"] >= 20_000, call


def test_patterns_of_any_length(node):
    for n in [3] * TIMES + [100, 3, 1000]:
        assert node.query(f"SELECT {like(n)} AS found") == [{"found": 0}]
    with pytest.raises(Exception, match="pattern too complex"):
        node.query(f"SELECT {like(50_000)} AS found")


def test_a_constant_that_takes_long(node):
    """With what ANALYZE has counted SQLite chooses indexes by values, and works them out while it compiles."""
    node.exec("CREATE TABLE t (a)")
    node.exec("CREATE INDEX i ON t(a)")
    node.exec(f"INSERT INTO t {NUMBERS.format(1000)} SELECT n % 10 FROM s")
    node.exec("ANALYZE")
    # An EXPLAIN is compiled again when it runs.
    check_computed_by_pool(lambda: node.query(f"EXPLAIN SELECT count(*) FROM t WHERE a = ({like(12_000)})"))
    assert node.query(f"SELECT count(*) AS n FROM t WHERE a = ({like(100)})") == [{"n": 100}]


def test_a_view_that_gets_a_large_value(node):
    """SQLite takes NULL for a blob of the statement that is longer than it may be."""
    def length():
        return node.query("SELECT length(b) AS n FROM v")[0]["n"]

    node.exec("CREATE VIEW v AS SELECT x'00' AS b")
    make_quick(length)
    for size in (20_000, 15_000, 1):
        repeat(length)
        node.exec("DROP VIEW v")
        node.exec(f"CREATE VIEW v AS SELECT x'{'00' * size}' AS b")
        assert [length() for _ in range(TIMES)] == [size] * TIMES


def test_a_new_column_with_a_large_default(node):
    """SQLite calls it a lack of memory where it compiles a statement anew and a value is larger than it may be."""
    node.exec("CREATE TABLE t (a)")
    node.exec("INSERT INTO t VALUES (1)")

    def everything():
        return node.query("SELECT * FROM t")[0]

    make_quick(everything)
    node.exec(f"ALTER TABLE t ADD COLUMN b TEXT DEFAULT '{'x' * 20_000}'")
    assert [len(everything()["b"]) for _ in range(TIMES)] == [20_000] * TIMES


def test_a_schema_that_takes_long_to_load(node):
    """What ANALYZE has counted is loaded with it, and SQLite goes on without what it did not get."""
    columns = [f"c{n}" for n in range(60)]
    node.exec(f"CREATE TABLE t ({', '.join(columns)})")
    node.exec(f"{NUMBERS.format(2_000)} INSERT INTO t SELECT {', '.join(['n % 97'] * 59 + ['n = 1000'])} FROM s")
    for column in reversed(columns):
        node.exec(f"CREATE INDEX i{column} ON t({column})")
    node.exec("ANALYZE")
    node.exec("CREATE TABLE loaded (a)")
    plan = "EXPLAIN QUERY PLAN SELECT * FROM t WHERE c59 = 1 AND c0 = 5"
    assert "ic59" in node.query(plan)[0]["detail"]  # of the two values it has the rare one
    other = support.running_node(node.address, node.data_dir)
    for number in range(5):
        make_quick(lambda: node.query("SELECT 1 FROM t LIMIT 1"))
        other.exec(f"CREATE TABLE other{number} (a)")
        node.query("SELECT 1 FROM t LIMIT 1")
        assert "ic59" in node.query(plan)[0]["detail"]
    support.end(other)


def test_virtual_tables_are_left_to_the_pool(node):
    """They write what they can no longer read where a value is larger than it may be: nothing looks at it."""
    node.exec("CREATE VIRTUAL TABLE f USING fts4(x)")
    insert = "INSERT INTO f VALUES ('some words')"
    by_pool(lambda: [node.exec(insert) for _ in range(100)])
    assert by_pool(lambda: [node.exec(insert) for _ in range(100)]) >= 50


def test_a_text_that_is_kept_follows_the_schema(node):
    node.exec("CREATE TABLE t (a INTEGER)")
    node.exec("INSERT INTO t VALUES (1)")
    everything = "SELECT * FROM t"
    for _ in range(TIMES):
        assert node.query(everything) == [{"a": 1}]
    node.exec("ALTER TABLE t ADD COLUMN b TEXT DEFAULT 'new'")
    for _ in range(TIMES):
        assert node.query(everything) == [{"a": 1, "b": "new"}]
    node.exec("DROP TABLE t")
    for _ in range(TIMES):
        with pytest.raises(Exception, match="no such table: t"):
            node.query(everything)
    node.exec("CREATE TABLE t (c INTEGER)")
    assert node.query(everything) == []
    node.exec("INSERT INTO t VALUES (2)")
    node.exec("CREATE TEMP TABLE t (d INTEGER)")
    node.exec("INSERT INTO temp.t VALUES (3)")
    for _ in range(TIMES):
        assert node.query(everything) == [{"d": 3}]


def test_what_happens_while_compiling_happens_each_time(node):
    node.exec("CREATE TABLE parent (id INTEGER PRIMARY KEY)")
    node.exec("CREATE TABLE child (id INTEGER REFERENCES parent)")
    for _ in range(TIMES):
        for wanted in (0, 1):
            node.exec(f"PRAGMA foreign_keys = {wanted}")
            assert node.query("PRAGMA foreign_keys") == [{"foreign_keys": wanted}]
    with pytest.raises(Exception, match="FOREIGN KEY constraint failed"):
        node.exec("INSERT INTO child VALUES (1)")


def test_a_write_whose_time_is_up_as_it_ends(node):
    """SQLite asks whether to go on once more when the transaction is committed. It does so if more steps without a jump lie
    before the end than one more row takes, and the budget ends among them, as it does for some number of rows."""
    node.exec("CREATE TABLE ends (n INTEGER)")
    written = 0
    for end in range(40, 48):  # each its own kind, because the clock may end a budget before its steps do
        def insert(n):
            nonlocal written
            node.exec(f"INSERT INTO ends {NUMBERS.format(n)} SELECT n {'+ n * 0' * end} FROM (SELECT max(n) AS n FROM s)")
            written += 1

        for n in range(800, 1200):
            make_quick(lambda: insert(1))
            if by_pool(lambda: insert(n)):
                break
    assert node.query("SELECT count(*) AS c FROM ends") == [{"c": written}]


def test_a_copy_of_large_rows_does_not_keep_the_loop(node):
    """An instruction of SQLite copies a row of any size: what was quick without rows is given up by the clock."""
    for table in ("a", "b"):
        node.exec(f"CREATE TABLE {table} (x)")
    make_quick(lambda: node.exec("INSERT INTO a SELECT * FROM b"))
    for _ in range(15):
        node.exec(f"{NUMBERS.format(50)} INSERT INTO b SELECT zeroblob(100000) FROM s")
    # Not by how long others wait for an answer, which on a busy machine says nothing.
    assert by_pool(lambda: node.exec("INSERT INTO a SELECT * FROM b")) > 0


def test_a_count_of_many_rows_is_left_to_the_pool(node):
    """It is a single instruction, which was quick while there were few."""
    node.exec("CREATE TABLE t (a)")
    node.exec("INSERT INTO t VALUES (1)")

    def rows():
        return node.query("SELECT count(*) AS n FROM t")[0]["n"]

    make_quick(rows)
    node.exec(f"{NUMBERS.format(2_000)} INSERT INTO t SELECT zeroblob(3000) FROM s")
    assert by_pool(rows) > 0


def test_a_table_in_a_large_page_cache_is_counted_and_cleared_by_the_pool(node):
    node.exec("PRAGMA cache_size = 10000; CREATE TABLE t (a)")
    node.exec("BEGIN")
    node.exec(f"{NUMBERS.format(4_500)} INSERT INTO t SELECT zeroblob(3000) FROM s")
    assert by_pool(lambda: node.query("SELECT count(*) AS n FROM t")) > 0
    assert by_pool(lambda: node.exec("DELETE FROM t")) > 0
    node.exec("ROLLBACK")


def test_a_write_that_begins_anew_knows_the_numbers_of_the_one_before(node):
    """The first attempt has changed them, and all but them was taken back."""
    node.exec("CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (parent, changed, n)")
    copy = f"{NUMBERS} INSERT INTO child SELECT (SELECT last_insert_rowid()), (SELECT changes()), n FROM s"
    for _ in range(50):
        node.exec(copy.format(3))
    node.exec("DELETE FROM child WHERE 1")
    node.exec("INSERT INTO parent VALUES (7000)")
    node.exec(copy.format(20_000))
    assert node.query("SELECT DISTINCT parent, changed FROM child") == [{"parent": 7000, "changed": 1}]


def test_a_write_to_a_temporary_table_is_made_once(node):
    """It is compiled anew for the trigger, which is large; what it has written by then is not taken back."""
    node.exec("CREATE TEMP TABLE t (a); CREATE TEMP TABLE u (a)")
    insert = "INSERT INTO t VALUES (1)"
    for _ in range(30):
        node.exec(insert)
    updates = "".join(f"UPDATE u SET a = a + {n} WHERE a = {n};" for n in range(60))
    node.exec(f"CREATE TEMP TRIGGER tt AFTER INSERT ON t BEGIN {updates} END")
    node.exec(insert)
    assert node.query("SELECT count(*) AS n FROM t") == [{"n": 31}]


def test_a_text_that_has_become_long_with_the_schema(node):
    """What it works on is remembered with its text, but only for as long as that is true."""
    node.exec(f"CREATE TABLE large (a); {NUMBERS.format(2_000)} INSERT INTO large SELECT zeroblob(3000) FROM s")
    by = 0
    for _ in range(5):  # the pool may have something else to do just then
        node.exec("CREATE TABLE v (n)")
        make_quick(lambda: node.query("SELECT n FROM v"))
        node.exec("DROP TABLE v; CREATE VIEW v AS SELECT count(*) AS n FROM large")
        by += by_pool(lambda: node.query("SELECT n FROM v")) > 0
        node.exec("DROP VIEW v")
    assert by == 5


def test_large_values_are_left_to_the_pool(node):
    """Those that a statement makes, those that a view has; and patterns, for which less is large."""
    node.exec("CREATE TABLE t (x)")
    node.exec("INSERT INTO t VALUES (1)")
    objects = ["{" + ",".join(f'"{name}{n}": 1' for n in range(2000)) + "}" for name in "ab"]
    node.exec(f"CREATE VIEW v AS SELECT CASE WHEN x THEN json_patch('{objects[0]}', '{objects[1]}') END AS patched FROM t")

    def pattern(n):
        return lambda: node.query("SELECT " + like(n))

    def value(n):
        return lambda: node.query(f"SELECT printf('%.*c', {n}, 'a') LIKE '%{'a' * 60}b' AS found")

    def view():
        return node.query("SELECT length(patched) AS n FROM v")

    make_quick(pattern(3))
    assert by_pool(pattern(2_500)) > 0
    make_quick(value(3))
    assert by_pool(value(1_000_000)) > 0

    assert view()[0]["n"] > 30_000  # SQLite looks at the length of what stands there once
    node.exec("UPDATE t SET x = 0")
    repeat(view)
    node.exec("UPDATE t SET x = 1")
    assert by_pool(view) > 0


def test_functions_whose_time_grows_with_the_product_of_two_lengths(node):
    """SQLite's own take half a minute for each of these, and cannot be stopped."""
    a, b = (f"replace(hex(zeroblob(100000)), '0', '{letter}')" for letter in "ab")
    with support.processor_time_below(5):
        assert node.query(f"SELECT length(trim({a}, {b} || 'a')) AS n") == [{"n": 0}]
        assert node.query(f"SELECT hex(unhex(replace({a}, 'a', 'x'), replace({b}, 'b', 'y') || 'x')) AS n") == [{"n": ""}]
        assert node.query(f"SELECT instr({a}, substr({a}, 100000) || 'b') AS n") == [{"n": 0}]
