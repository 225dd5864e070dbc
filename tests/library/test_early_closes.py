"""A read that is closed before its end is not computed further, and costs neither its transaction nor its replay."""

import random
import sqlite3
import ssl
import struct
import subprocess
from contextlib import ExitStack, closing, contextmanager

import libdqlitepy
import pytest
import support
from support import godqlite, wire
from support.forwarder import Forwarder
from support.harness import voters
from support.releases import EARLIER, needs_earlier
from support.seeds import chosen_seed

from .replaying import as_distant, metric

ENDLESS = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s) "
ITEMS = f"CREATE TABLE mark(m); CREATE TABLE item(id INTEGER PRIMARY KEY, note); {ENDLESS}"
ITEMS += "INSERT INTO item SELECT n, substr(hex(zeroblob(99)), n % 200) FROM s LIMIT 3000"
FROM_KEY = "SELECT * FROM item WHERE id > ?"
SHORT_FIRST_PART, MORE = 1 << 3, 216


@contextmanager
def connected(folder, way, address=None, **options):
    """Yields a connection to a new node, and a second one in the node's process."""
    address, bind = address or support.free_address(), support.free_address()
    with ExitStack() as stack:
        if way in ("process", "socket"):
            bind = address
        else:
            stack.enter_context(closing(Forwarder(address, bind)))
        name = as_distant(address) if way == "distant" else address
        node = stack.enter_context(libdqlitepy.Node(name, folder, bind_address=bind))
        place = {"node": node} if way == "process" else {"addresses": [name]}
        db = stack.enter_context(closing(libdqlitepy.connect(database="a.db", autocommit=True, **place, **options)))
        db.executescript(ITEMS)
        yield db, stack.enter_context(closing(libdqlitepy.connect(node, "a.db", autocommit=True)))


def first(db, sql, values=()):
    with closing(db.execute(sql, values)) as cursor:
        return cursor.fetchone()


@pytest.mark.parametrize("begin", ["", "BEGIN", "BEGIN IMMEDIATE", "BEGIN READ ONLY"])
@pytest.mark.parametrize("way", ["process", "socket"])
def test_an_abandoned_read_gets_few_rows_until_it_is_read_whole(tmp_path, address, way, begin):
    # The process's own counters would include the requests by which `metrics` asks the shared nodes of earlier tests.
    names = ("node_received_bytes", "node_connections")
    if way == "socket":
        names = ("node_served_sent_bytes", "node_served_connections")

    def traffic(work):
        before = [metric(it, address=address) for it in names]
        work()
        return [metric(it, address=address) - old for it, old in zip(names, before, strict=True)]

    def read_all():
        assert [row[0] for row in db.execute(FROM_KEY, [0])] == list(range(1, 3001))

    def read_firsts():
        assert [first(db, FROM_KEY, [key])[0] for key in range(20)] == list(range(1, 21))

    with connected(tmp_path, way, address) as (db, _):
        db.executescript(begin)
        read_all()
        usual_parts = traffic(read_all)[0]
        read_firsts()
        received, connections = traffic(read_firsts)
        assert 0 < received < 20 * 5000 and connections == 0
        # The short first part costs one more header, but only once.
        assert traffic(read_all)[0] > usual_parts == traffic(read_all)[0]


@pytest.mark.parametrize("rest", ["", "WHERE n < 9000"], ids=["endless rows", "endless search"])
@pytest.mark.parametrize("way", ["process", "socket", "tcp", "distant"])
def test_an_endless_read_keeps_its_transaction(tmp_path, way, rest):
    with connected(tmp_path, way) as (db, other):
        db.executescript("CREATE TEMP TABLE own(a); BEGIN")
        for number in range(6):
            db.execute("INSERT INTO mark VALUES (?)", [number])
            with closing(db.execute(f"{ENDLESS} SELECT n FROM s {rest}")) as cursor:
                count = 5000 if number % 3 == 2 else 1
                assert cursor.fetchmany(count)[-1] == (count,)
        db.execute("COMMIT")
        assert first(db, f"{ENDLESS} SELECT n FROM s {rest}") == (1,)
        assert (first(other, "SELECT count(*) FROM mark"), first(db, "SELECT count(*) FROM own")) == ((6,), (0,))


def test_a_stop_spares_the_pending_changes_that_its_read_stores(tmp_path):
    """With tokendata, a search makes FTS5 store its changes. Small pages prolong that until the stop arrives."""
    with connected(tmp_path, "process") as (db, other):
        db.execute("CREATE VIRTUAL TABLE doc USING fts5(body, tokendata=1)")
        db.execute("INSERT INTO doc (doc, rank) VALUES ('pgsz', 64)")
        for number in range(12):
            db.execute("BEGIN")
            db.execute("INSERT INTO doc VALUES (?)", [" ".join(f"w{it}" for it in range(8000))])
            # A new SQL text gets a first part of the usual size, after which the node keeps computing without a request.
            with closing(db.execute(f"SELECT zeroblob(70000) AS {'a' * number}b UNION ALL SELECT 1 FROM doc('w1')")):
                for _ in range(10 * number):
                    first(other, "SELECT 1")
            db.execute("COMMIT")
        assert first(other, "SELECT count(*) FROM doc('w1 w7999')") == (12,)
        other.execute("INSERT INTO doc (doc) VALUES ('integrity-check')")


def short_query(client, sql):
    request = bytearray(wire.message(wire.QUERY_SQL, wire.word(0) + wire.text(sql)))
    request[7] = SHORT_FIRST_PART
    client.send(request)
    kind, _, body = client.response()
    assert kind == wire.ROWS and body.endswith(wire.MORE) and len(body) < 400


def interrupt(client):
    """Does what go-dqlite does when it closes unread rows. Returns the last word of the rows."""
    client.send(wire.message(wire.INTERRUPT, wire.word(0)))
    end = None
    for _ in range(10_000):
        kind, _, body = client.response()
        if kind == wire.EMPTY:
            return end
        assert kind == wire.ROWS
        end = body[-8:]
    pytest.fail("the rows do not end")


@pytest.fixture
def node(tmp_path, address):
    with libdqlitepy.Node(address, tmp_path) as node:
        yield node


@contextmanager
def encrypted(folder, address):
    files = [folder / "cluster.crt", folder / "cluster.key"]
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=cluster"
    made = ["-addext", "subjectAltName=DNS:cluster", "-out", files[0], "-keyout", files[1]]
    subprocess.run([*command.split(), *made], check=True, capture_output=True)
    files[1].chmod(0o600)
    context = ssl.create_default_context(cafile=files[0])
    context.load_cert_chain(*files)
    with libdqlitepy.Node(address, folder / "node", tls=libdqlitepy.Tls(*files)), wire.Wire(address, version=b"") as client:
        client.socket = context.wrap_socket(client.socket, server_hostname="cluster")
        client.send(wire.VERSION)
        yield client


@contextmanager
def plain(folder, address):
    with libdqlitepy.Node(address, folder), wire.Wire(address) as client:
        yield client


@pytest.mark.parametrize("connect", [plain, encrypted])
def test_interrupt_ends_a_read_but_no_write(tmp_path, address, connect):
    with connect(tmp_path, address) as client:
        client.open().execute("CREATE TABLE t(a); BEGIN; INSERT INTO t VALUES (0)")
        write = f"{ENDLESS} INSERT INTO t SELECT n FROM s LIMIT 20000 RETURNING zeroblob(99)"
        for sql, end in ((f"{ENDLESS} SELECT n FROM s", wire.MORE), (write, wire.COMPLETE)):
            assert client.request(wire.QUERY_SQL, wire.word(0) + wire.text(sql))[0] == wire.ROWS
            assert interrupt(client) == end
        short_query(client, f"{ENDLESS} SELECT n FROM s")
        assert client.request(MORE, wire.word(0))[0] == wire.ROWS and interrupt(client) == wire.MORE
        short_query(client, write)
        assert interrupt(client) == wire.COMPLETE
        client.execute("COMMIT")
        assert client.execute("DELETE FROM t")[1] == 40001


@pytest.mark.parametrize("fate", ["hangs up", "sends a query", "sends half a request", "is ended", "outlasts the node"])
def test_a_client_behind_a_short_part_holds_nothing_for_ever(node, fate):
    with wire.Wire(node.address) as client, libdqlitepy.Client([node.address]) as operator:
        client.open().execute("CREATE TABLE t(a); BEGIN; INSERT INTO t VALUES (0)")
        short_query(client, f"{ENDLESS} SELECT n FROM s")
        (own,) = support.wait_until(lambda: [it for it in operator.sessions().sessions if it.state == "sending"])
        if fate == "sends a query":
            client.send(wire.message(wire.QUERY_SQL, wire.word(0) + wire.text("SELECT 1")))
        elif fate == "is ended":
            operator.end_session(own.id)
        elif fate == "outlasts the node":
            node.stop()
            node.start()
        else:
            client.send(struct.pack("<IB", 1, MORE) if fate == "sends half a request" else b"")
            client.socket.shutdown(1)
        with pytest.raises(wire.Closed):
            client.response()
    with closing(libdqlitepy.connect(node, "test.db", autocommit=True)) as db:
        assert db.execute("INSERT INTO t VALUES (1) RETURNING rowid").fetchall() == [(1,)]


def random_read(dice):
    """Returns the text and the number of rows to take. Some results have one part, and one has a row above a part's size."""
    column = dice.choice(["note", "length(note)", "iif(id % 1000 = 3, zeroblob(70000), note)"])
    sql = f"SELECT id, {column} FROM item WHERE id > {dice.choice([0, 0, 1000, 2900, 2985, 2999])}"
    return sql, dice.choice([1, 1, 1, 1, 30, 700, 5000])


def play(seed, db, other, rounds, lose_connection=None):
    """Each transaction closes random reads early, and is replayed for a conflict or after `lose_connection`."""
    dice = random.Random(chosen_seed(seed))
    with closing(sqlite3.connect(":memory:")) as model:
        model.executescript(ITEMS)
        for number in range(rounds):
            before = metric("replays"), metric("resolved_conflicts")
            db.execute("BEGIN")
            for is_last in [False] * dice.randrange(6) + [True]:
                sql, count = random_read(dice)
                expected = model.execute(sql)
                with closing(db.execute(sql)) as cursor:
                    assert cursor.fetchmany(count) == expected.fetchmany(count), sql
                    if is_last and lose_connection:
                        lose_connection(number)
                        count = dice.choice([1, 100, 5000])
                        assert cursor.fetchmany(count) == expected.fetchmany(count), sql
            assert first(db, "SELECT 1") == (1,)
            other.execute("INSERT INTO mark VALUES (-1)")
            db.execute("INSERT INTO mark VALUES (?)", [number])
            db.execute("COMMIT")
            assert (metric("replays"), metric("resolved_conflicts")) == (before[0] + bool(lose_connection), before[1] + 1)
    assert other.execute("SELECT m FROM mark WHERE m >= 0").fetchall() == [(it,) for it in range(rounds)]


@pytest.mark.parametrize("way", ["process", "socket", "distant"])
def test_conflicts_after_early_closes(tmp_path, way):
    with connected(tmp_path, way, replay=True, detect_types=libdqlitepy.PARSE_DECLTYPES * (way == "socket")) as (db, other):
        play(1, db, other, 40)


def test_a_replay_compares_the_short_part_and_not_the_rest(tmp_path):
    with connected(tmp_path, "process", replay=True) as (db, other):
        for _ in range(9):
            first(db, FROM_KEY, [0])
        for changed in (300, 1):
            db.execute("BEGIN")
            first(db, FROM_KEY, [0])
            other.execute("UPDATE item SET note = 'new' WHERE id = ?", [changed])
            with pytest.raises(libdqlitepy.OperationalError, match="locked") if changed == 1 else ExitStack():
                db.execute("INSERT INTO mark VALUES (1)")
            db.execute("COMMIT")


MIXED = pytest.param(EARLIER, marks=[needs_earlier, pytest.mark.long], id="mixed")


@pytest.mark.parametrize("earlier", [pytest.param(None, id="present"), MIXED])
def test_lost_leaders_amid_and_after_early_closes(tmp_path, earlier):
    with voters(tmp_path, 1) as members, closing(members.connect(replay=True)) as db, closing(members.connect()) as other:
        node, present = members[1], members[1].library

        def restart(number):
            node.kill()
            node.library = earlier if earlier and number % 2 else present
            node.start()

        db.executescript(ITEMS)
        play(2, db, other, 24 if earlier else 6, restart)


def test_go_dqlite_as_the_leader(go, tmp_path, address):
    demo = godqlite.Demo(go, tmp_path, address)
    with ExitStack() as stack:
        stack.callback(demo.end)
        options = {"addresses": [address], "database": "a.db", "autocommit": True, "replay": True}
        db, other = (stack.enter_context(closing(libdqlitepy.connect(**options))) for _ in range(2))
        db.executescript(ITEMS)
        assert [first(db, f"{ENDLESS} SELECT n FROM s") for _ in range(3)] == [(1,)] * 3
        play(3, db, other, 10)
