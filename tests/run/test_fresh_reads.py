"""Reads on a follower miss no write that they must see, on any way into a database. The simulator checks the rules."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from cluster.own_copy import connect, fresh_index
from support import wait_until
from support.harness import Cluster
from support.slow_links import SlowLinks, why_no_slow_links

from .distant import Program, leader_first

OPENERS = {
    "session": """
node = libdqlitepy.Node(ADDRESS, DIR, cluster=CLUSTER.split(",")); node.start()
def open_db(name, mode):
    return libdqlitepy.connect(node, name, autocommit=True, read_mode=mode)
""",
    "extension": """
libdqlitepy.register_vfs()
def open_db(name, mode):
    return connect(f"file:{name}?vfs=dqlitepy&address={ADDRESS}&dir={DIR}&cluster={CLUSTER}&read_mode={mode}", uri=True)
""",
}
KEEP_READING = """
def keep_reading():
    other = open_db("a.db", "linearizable")
    while True:
        other.execute("SELECT count(*) FROM sqlite_schema").fetchall()
        time.sleep(0.003)
reader = threading.Thread(target=keep_reading, daemon=True); reader.start()
"""
long = pytest.mark.long


@pytest.fixture
def stack():
    if reason := why_no_slow_links():
        pytest.skip(reason)
    with ExitStack() as stack:
        yield stack


def embedded(stack, work, way):
    """Returns a cluster whose first node leads, and the program that runs its third node."""
    cluster = stack.enter_context(Cluster(work, 3, network=SlowLinks))
    for node in cluster.nodes:
        node.id = cluster.observer.ok("generate_id", address=node.address)
    cluster.start().make_leader(cluster[1])
    for name in ("a.db", "b.db"):
        cluster[1].open_db(name).exec("CREATE TABLE t(a); INSERT INTO t VALUES (0)")
    cluster.settle()
    cluster[3].kill()
    host = SimpleNamespace(folder=work, command=lambda *words: [*cluster.net.enter(3), *words])
    program = stack.enter_context(Program(host, attached=False))
    program(f"import libdqlitepy; ADDRESS, DIR, CLUSTER = {cluster[3].address!r}, {str(cluster[3].dir)!r}, {cluster.list!r}")
    program(OPENERS[way])
    program("open_db('b.db', 'linearizable').execute('SELECT a FROM t').fetchall()")
    with connect(cluster[3]) as link:
        wait_until(lambda: fresh_index(link), 30, "the leader reaches the follower again")
    return cluster, program


def read_behind_lost_commits(net, number, program, write):
    """The follower has each entry, and its link fails before it learns that the entry is committed."""
    net.shape(number, rtt=200)
    program(KEEP_READING)
    for value in range(1, 4):
        # The lease adapts to the link meanwhile.
        program("for _ in range(20): db.execute('SELECT a FROM t').fetchall(); time.sleep(0.05)")
        write(f"UPDATE t SET a = {value}")
        net.inside(number, "link set eth0 down")  # unlike `unplug`, this drops what is under way
        program(
            "found = []; read = threading.Thread(target=lambda: found.extend(db.execute('SELECT a FROM t')))\n"
            "time.sleep(0.02); read.start(); read.join(0.7)"
        )
        net.inside(number, "link set eth0 up")
        assert program("read.join(); result = found, reader.is_alive()") == [[[value]], True]


@pytest.mark.parametrize(
    ("way", "mode"),
    [
        ("session", "linearizable"),
        pytest.param("session", "bounded:15", marks=long),
        pytest.param("extension", "linearizable", marks=long),
        pytest.param("extension", "bounded:15", marks=long),
    ],
)
def test_a_reader_of_another_database_makes_no_read_stale(stack, tmp_path, way, mode):
    cluster, program = embedded(stack, tmp_path, way)
    program(f"db = open_db('b.db', {mode!r})")
    read_behind_lost_commits(cluster.net, 3, program, cluster[1].exec)


@long
@pytest.mark.parametrize("options", [pytest.param(["--mount"], marks=pytest.mark.needs("fuse")), []], ids=["mount", "preload"])
def test_nor_does_it_under_run(hosts, stack, options):
    cluster = hosts(3, network=SlowLinks)
    for host in [host.start(*options) for host in cluster.nodes]:
        host.ready()
    leader, follower, _ = leader_first(cluster)
    near, far = (stack.enter_context(Program(host, attached=not options)) for host in (leader, follower))
    near("for name in 'a.db', 'b.db': db = connect(name); db.executescript('CREATE TABLE t(a); INSERT INTO t VALUES (0)')")
    far("open_db = lambda name, mode: connect(name); db = connect('b.db')")
    read_behind_lost_commits(cluster.net, follower.number, far, near.sql)


@long
def test_a_bounded_read_sees_a_write_of_its_session_whose_rows_were_fetched_slowly(stack, tmp_path):
    """The leader commits only when the client has taken most rows. Another reader proves the copy fresh before that."""
    cluster, program = embedded(stack, tmp_path, "session")
    program("db = open_db('b.db', 'bounded:600000')")
    cluster.net.shape(3, rtt=20, mbit=40)
    program("open_db('b.db', 'bounded:0').execute('SELECT a FROM t').fetchall()")
    found = program(
        "db.execute('INSERT INTO t SELECT randomblob(100000) FROM json_each(?) RETURNING a', [str([1] * 100)]).fetchall()\n"
        "result = db.execute('SELECT max(rowid) FROM t').fetchall()"
    )
    assert found == [[101]]
