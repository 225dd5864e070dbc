"""The SELECTs that a worker answers in its own process. tests/library/test_both_ways.py compares them with the node's."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
import support
from support import PROGRAM, ROOT, free_address, wait_until
from support.sharing import Interpreter, Raised

PRELUDE = f"""
import asyncio, sys, time
sys.path.append({str(Path(support.__file__).parents[1])!r})
from libdqlitepy import aio
from support.metrics import metric_values

def total(name):
    return int(sum(metric_values(db.metrics(), name + "_total")))

def counted(work):
    '''Returns the result, and the reads that this process has answered and repeated meanwhile.'''
    names = "worker_reads", "repeated_worker_reads"
    before, result = [total(it) for it in names], work()
    return [result, *(total(it) - old for it, old in zip(names, before))]

def one(sql, *values, on=None):
    return (on or c).execute(sql, values).fetchall()[0][0]

def resident():
    return int(open("/proc/self/status").read().split("RssAnon:")[1].split()[0]) >> 10
"""
BY_KEY = "SELECT n FROM t WHERE id = ?"
SERIES = "(WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {}) SELECT i FROM s)"

COUNTED_READS = "sum(metric_values(db.metrics(), 'node_statement_duration_seconds_count', kind='read'))"
OTHER_UPPER = """
#include <sqlite3ext.h>
SQLITE_EXTENSION_INIT1
static void upper(sqlite3_context *context, int count, sqlite3_value **values) { sqlite3_result_int(context, 42); }
int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api)
  return sqlite3_create_function(db, "upper", 1, SQLITE_UTF8, 0, upper, 0, 0);
}
"""


class Host:
    """A lone node's process and a worker. In both, `c` is a connection and `connect` opens others."""

    def __init__(self, origin, folder, **keys):
        self.address = free_address()
        self.keys = {"dir": str(folder), "address": self.address, **keys}
        origin(PRELUDE)
        origin(f"def connect(name='app', **more): return db.open(name, autocommit=True, timeout=120, **{self.keys}, **more)")
        self.node, self.worker = origin.fork(), origin.fork()
        self.node("c = connect()")
        self.fill("c", 100, 10)
        self.worker("c = connect()")

    def fill(self, connection, rows, width):
        table = "CREATE TABLE t (id INTEGER PRIMARY KEY, n, pad)"
        self.node(
            f"{connection}.executescript('{table}; INSERT INTO t SELECT i, i, zeroblob({width}) FROM {SERIES.format(rows)}')"
        )

    def requests(self):
        return self.node("total('node_served_requests')")

    def command(self, name, *arguments):
        done = subprocess.run(
            [PROGRAM, name, self.address, *arguments], capture_output=True, text=True, timeout=120, check=True
        )
        return done.stdout

    def lines(self):
        return {it["text"]: it for it in json.loads(self.command("statements", "--json", "--all"))["statements"]}


@pytest.fixture
def origin():
    with closing(Interpreter()) as process:
        yield process


@pytest.fixture
def host(origin, tmp_path):
    return Host(origin, tmp_path / "node")


READ_ALL = f"sum(one({BY_KEY!r}, 1 + at % 100) for at in range(2000))"
READ_ALL_QUEUED = f"""
async def read_all():
    async with await aio.open("app", autocommit=True, **keys) as queued:
        return sum([(await (await queued.execute({BY_KEY!r}, (1 + at % 100,))).fetchall())[0][0] for at in range(2000)])
"""


@pytest.mark.parametrize("read", [READ_ALL, "asyncio.run(read_all())"], ids=["blocking", "queued"])
def test_reads_need_no_request(host, read):
    host.worker(f"keys = {host.keys}\n{READ_ALL_QUEUED}")
    before = host.requests()
    assert host.worker(f"counted(lambda: {read})") == [20 * 5050, 2000, 0]
    assert host.requests() - before < 1000  # a busy machine may keep the node from publishing its state


def test_a_worker_reads_and_reports_over_tls(origin, tmp_path, certificate):
    host = Host(origin, tmp_path / "node", tls_cert=str(certificate.certificate), tls_key=str(certificate.key))
    assert host.worker(f"counted(lambda: {READ_ALL})") == [20 * 5050, 2000, 0]
    wait_until(lambda: host.node(COUNTED_READS) >= 2000, 30)


def test_a_node_with_an_extension_answers_all_reads(origin, tmp_path):
    source, library = tmp_path / "upper.c", tmp_path / "upper.so"
    source.write_text(OTHER_UPPER)
    subprocess.run(["cc", "-shared", "-fPIC", f"-I{ROOT}/vendor/sqlite", "-o", library, source], check=True)
    host = Host(origin, tmp_path / "node", extensions=str(library))
    assert host.worker("counted(lambda: one('SELECT upper(1)'))") == [42, 0, 0]


def test_only_a_worker_without_a_transaction_or_special_settings_answers(host):
    def answered(process, setup, **keys):
        process(f"other = connect(**{keys}); other.executescript({setup!r})")
        result, count, repeated = process(f"counted(lambda: one({BY_KEY!r}, 7, on=other))")
        process("other.close()")
        assert (result, repeated) == (7, 0)
        return count

    assert answered(host.worker, "PRAGMA foreign_keys = ON; PRAGMA cache_size = 100") == 1
    assert answered(host.worker, "", read_mode="bounded:60000") == 1
    assert answered(host.worker, "", read_mode="leader") == 0
    for setup in "BEGIN", "BEGIN READ ONLY", "CREATE TEMP TABLE u (a)", "ATTACH '' AS u", "PRAGMA case_sensitive_like = 1":
        assert answered(host.worker, setup) == 0, setup
    assert answered(host.node, "") == 0


def test_a_pragma_that_was_only_compiled_keeps_reads_on_the_node(host):
    pragma = "PRAGMA case_sensitive_like = 1"
    for step in f"describe({pragma!r})", f"execute('EXPLAIN {pragma}').fetchall()", f"execute('{pragma} garbage')":
        host.worker("other = connect()")
        assert host.worker("""counted(lambda: one("SELECT 'a' LIKE 'A'", on=other))""") == [1, 1, 0]
        with suppress(Raised):
            host.worker(f"other.{step}")
        assert host.worker("""counted(lambda: one("SELECT 'a' LIKE 'A'", on=other))""") == [0, 0, 0], step


LEFT_TO_THE_NODE = {
    f"SELECT count(*) FROM {SERIES.format(2_000_000)}": 2_000_000,
    f"SELECT i FROM {SERIES.format(5000)}": 1,
    "SELECT length(hex(zeroblob(100000)))": 200_000,
    "SELECT length(printf('%.200000c', 'x'))": 200_000,
    f"SELECT count(*) FROM (SELECT randomblob(9000) FROM {SERIES.format(500)} ORDER BY 1 LIMIT 1000)": 500,
    f"SELECT 'a' LIKE '{'%' * 100}'": 1,
    "SELECT 'a' REGEXP '^a'": 1,
    "SELECT time(0, 'unixepoch', 'localtime')": "05:00:00",
    "SELECT count(*) FROM words('one')": 1,
    "SELECT count(*) > 0 FROM dbstat": 1,
    "SELECT * FROM setting": 1,
}


def test_the_node_repeats_what_exceeds_a_limit_or_could_differ(host):
    host.worker("os.environ['TZ'] = 'EAST-5'; time.tzset(); c = connect()")
    host.node("c.executescript('''CREATE VIRTUAL TABLE words USING fts5(a); INSERT INTO words VALUES ('one')''')")
    host.node("c.execute('CREATE VIEW setting AS SELECT * FROM pragma_foreign_keys')")
    for sql, expected in LEFT_TO_THE_NODE.items():
        host.worker(READ_ALL)  # earns credit
        assert host.worker(f"counted(lambda: one({sql!r}))") == [expected, 0, 1], sql
    with pytest.raises(Raised, match="integer overflow"):
        host.worker("one('SELECT abs(-9223372036854775807 - n) FROM t WHERE id = 1')")


def test_a_statement_that_keeps_failing_gets_few_attempts(host):
    result, answered, repeated = host.worker("counted(lambda: sum(one(f\"SELECT {at} REGEXP '.'\") for at in range(600)))")
    assert (result, answered) == (600, 0)
    assert 2 <= repeated <= 8


def test_missing_pages_add_at_most_an_eighth_to_the_requests(host):
    host.node("large = connect('large')")
    host.fill("large", 6000, 3000)
    host.worker("large = connect('large')")
    # Each read needs five pages that no other one does.
    sql, reads = "SELECT sum(n) FROM t WHERE id IN (?1, ?1 + 1200, ?1 + 2400, ?1 + 3600, ?1 + 4800)", 1200
    before = host.requests()
    result, answered, _ = host.worker(f"counted(lambda: sum(one({sql!r}, at + 1, on=large) for at in range({reads})))")
    assert result == sum(range(6001))
    assert answered < reads / 8
    assert host.requests() - before < reads * 9 / 8 + 100
    assert host.worker(f"counted(lambda: {READ_ALL})")[1:] == [2000, 0]


def test_all_databases_share_one_cache_of_16_mib(host):
    for name in "abc":
        host.node(f"{name}_ = connect({name!r})")
        host.fill(f"{name}_", 3000, 3000)
        host.worker(f"{name}_ = connect({name!r})")
    host.worker(READ_ALL)
    before = host.worker("resident()")
    # The second read of a page earns the credit for the next one.
    read = f"sum(one({BY_KEY!r}, 1 + at // 2, on=it) for it in (a_, b_, c_) for at in range(6000))"
    result, answered, _ = host.worker(f"counted(lambda: {read})")
    assert result == 6 * sum(range(3001))
    assert answered > 17000
    assert host.worker("resident()") - before <= 16


def add_wide_tables(host, name, count):
    table = f"CREATE TABLE t%d ({', '.join(f'column_{at} TEXT DEFAULT {at}' for at in range(25))});"
    host.node(f"connect({name!r}).executescript('BEGIN;' + ''.join({table!r} % at for at in range({count})) + 'COMMIT')")


def test_the_schemas_and_the_compiled_statements_count_as_cache(host):
    for number in range(16):
        add_wide_tables(host, f"wide{number}", 40)
    host.node("large = connect('large')")
    host.fill("large", 3500, 3000)
    host.worker("large, wide = connect('large'), [connect(f'wide{at}') for at in range(16)]")
    host.worker("def read(it): [it.execute(f'SELECT * FROM t{at % 40} WHERE rowid = {at}').fetchall() for at in range(45)]")
    # The node answers within a transaction, so that only the driver's own caches grow.
    host.worker("for it in wide: it.execute('BEGIN'), read(it), it.execute('ROLLBACK')")
    host.worker(READ_ALL)
    before = host.worker("resident()")
    host.worker(f"for it in wide: [one({BY_KEY!r}, 1) for _ in range(100)], read(it)")
    host.worker(f"sum(one({BY_KEY!r}, 1 + at // 2, on=large) for at in range(7000))")
    assert host.worker("total('worker_reads')") > 10_000
    assert host.worker("resident()") - before <= 17  # both numbers are rounded


def test_a_schema_that_takes_too_long_is_rarely_parsed(host):
    add_wide_tables(host, "wide", 2500)
    host.worker("wide = connect('wide')")
    read = "counted(lambda: sum(one(f'SELECT count(*) FROM t{at % 500}', on=wide) for at in range(4000)))"
    host.worker(read)
    result, _, repeated = host.worker(read)
    assert result == 0
    assert repeated < 20


def test_the_node_keeps_no_earlier_pages_for_workers(host):
    rewrite = "[c.execute('UPDATE t SET pad = randomblob(10000)') for _ in range(60)] and resident()"
    host.node(rewrite)
    before = host.node(rewrite)
    assert host.worker(f"counted(lambda: one({BY_KEY!r}, 1))") == [1, 1, 0]
    assert host.node(rewrite) - before < 40


def test_statements_counts_the_reads_of_idle_and_of_ended_workers(host):
    sql = 'SELECT "n" FROM t WHERE id <= 3 AND n <> "secret"'
    masked = 'SELECT "n" FROM t WHERE id <= ? AND n <> ?'
    assert host.worker(f"counted(lambda: [one({sql!r}) for _ in range(50)][0])") == [1, 50, 0]
    host.node(f"one({sql!r})")
    wait_until(lambda: host.lines()[masked]["calls"] == 51, 30, host.lines)

    script = (
        f"import libdqlitepy; c = libdqlitepy.open('app', **{host.keys}); [c.execute({sql!r}).fetchall() for _ in range(9)]"
    )
    subprocess.run([sys.executable, "-c", script], timeout=120, check=True)
    wait_until(lambda: (host.lines()[masked]["calls"], host.lines()[masked]["rows"]) == (60, 180), 30, host.lines)
    assert "secret" not in str(host.lines())
    assert "extension" not in host.command("sessions")
    assert host.node(COUNTED_READS) >= 60


def test_a_worker_does_not_report_to_another_cluster_at_its_nodes_address(origin, host, tmp_path):
    sql = "SELECT n AS private FROM t"
    # The worker stops before its thread sends the report, a second after the read.
    host.worker.send(f"counted(lambda: one({sql!r})), os.kill(os.getpid(), signal.SIGSTOP)")
    wait_until(lambda: ") T " in Path(f"/proc/{host.worker.pid}/stat").read_text(), 30)
    host.worker.pause()  # waits for its other threads
    host.node.kill()
    wait_until(lambda: not Path(f"/proc/{host.node.pid}").exists(), 30, "the address is free")
    stranger = origin.fork()
    stranger(f"c = db.open('app', dir={str(tmp_path / 'other')!r}, address={host.address!r}); one('SELECT 1 AS other')")
    os.kill(host.worker.pid, signal.SIGCONT)
    assert host.worker.receive()[0] == [1, 1, 0]
    # The library's exit handler sends the report, or waits for the thread that is sending it.
    host.worker.send("import ctypes; ctypes.CDLL(None).exit(0)")
    wait_until(host.worker.has_ended, 30)
    assert "SELECT ? AS other" in host.lines()
    assert sql not in host.lines()


def test_the_node_logs_a_statement_that_is_slow_by_its_threshold(origin, tmp_path):
    host = Host(origin, tmp_path / "node", slow_statement_ms=1)
    before = host.node("total('node_slow_statements')")
    assert host.worker(f"counted(lambda: one('SELECT count(*) FROM {SERIES.format(25_000)}'))") == [25_000, 0, 1]
    assert host.node("total('node_slow_statements')") > before


def test_an_ended_session_connects_again(host):
    def sessions():
        listed = json.loads(host.command("sessions", "--json", "--all"))["sessions"]
        return [it["id"] for it in listed if it["pid"] == host.worker.pid]

    host.worker(READ_ALL)
    (ended,) = sessions()
    host.command("end", "--yes", str(ended))
    wait_until(lambda: sessions() == [], 30, sessions)

    def reads_and_is_listed():
        assert host.worker(f"one({BY_KEY!r}, 7)") == 7
        return len(sessions()) == 1

    # A session that only reads notices its end within a second.
    wait_until(reads_and_is_listed, 30, sessions)


def test_a_worker_follows_a_replaced_schema_and_new_statistics(host):
    # The new table has the same schema cookie as the old one.
    assert host.worker("counted(lambda: one('SELECT * FROM t'))") == [1, 1, 0]
    host.node("c.executescript('BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT'); c.close(); c = connect()")
    host.node("c.executescript('CREATE TABLE t (a, b); INSERT INTO t VALUES (8, 9)')")
    assert host.worker("counted(lambda: c.execute('SELECT * FROM t').fetchall())") == [[[8, 9]], 1, 0]

    host.node("c.executescript('CREATE INDEX a ON t (a); CREATE INDEX b ON t (b); DELETE FROM t; ANALYZE')")
    # The first row shows which index the plan uses.
    first = "SELECT rowid FROM t WHERE a IN (0, 1) AND b IN (0, 1)"
    for varying, expected in [("i, 0", 2), ("0, i", 1)]:
        rows = f"INSERT INTO t VALUES (1, 0), (0, 1); INSERT INTO t SELECT {varying} FROM {SERIES.format(500)} WHERE i > 1"
        host.node(f"c.executescript('DELETE FROM t; {rows}; ANALYZE')")
        assert host.node(f"one({first!r})") == expected
        assert host.worker(f"counted(lambda: one({first!r}))") == [expected, 1, 0]


def test_a_new_connection_sees_a_schema_that_was_edited_without_its_cookie(host):
    assert host.worker("counted(lambda: one('SELECT * FROM t'))") == [1, 1, 0]
    edit = "UPDATE sqlite_schema SET sql = 'CREATE TABLE t (id INTEGER PRIMARY KEY, n, pad, more DEFAULT 7)'"
    host.node(f"c.executescript({f'PRAGMA writable_schema = ON; {edit}; PRAGMA writable_schema = RESET'!r})")
    assert host.worker("counted(lambda: connect().execute('SELECT * FROM t').fetchall()[0][-1])") == [7, 1, 0]


def test_a_worker_that_takes_the_node_over_reads_from_it(host):
    host.worker(READ_ALL)
    host.node.kill()
    host.worker("c.execute('UPDATE t SET n = 0')")
    total, here, _ = host.worker(f"counted(lambda: {READ_ALL})")
    assert total == 0 < here


def test_a_child_reads_although_its_parents_threads_were_reading_at_the_fork(host):
    host.worker(f"""
def keep_reading():
    own = connect()
    while not done.is_set():
        wrong.extend(at for at in range(1, 101) if one({BY_KEY!r}, at, on=own) != at)

done, wrong = threading.Event(), []
threading.stack_size(128 << 10)
threads = [threading.Thread(target=keep_reading) for _ in range(3)]
[it.start() for it in threads]
""")
    wait_until(lambda: host.worker("total('worker_reads')") > 300, 30)
    randoms = set()
    for _ in range(5):
        child = host.worker.fork()
        child("c = connect()")
        assert child(f"counted(lambda: one({BY_KEY!r}, 7))") == [7, 1, 0]
        randoms.add(child("one('SELECT random()')"))
        child.kill()
    assert host.worker("done.set() or [it.join() for it in threads] and wrong") == []
    assert len(randoms) == 5
