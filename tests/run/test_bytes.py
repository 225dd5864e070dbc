"""Counts the bytes that commits send between hosts, with all headers.

Timers cause short packets too, and more for each commit on a busy machine. So these tests count the long packets, and add
a constant for a commit's own short ones. benches/network.py counts everything.
"""

from contextlib import ExitStack

import pytest
from support.slow_links import why_no_slow_links

from .distant import Program, leader_first, three_hosts

FETCH, COMMIT = "request 211", "request 213"
PAGE, ROWS = 4096, 80
# Answers, notices of the commit and acknowledgements; a follower also asks for the lock.
SHORT_ON_LEADER, SHORT_ON_FOLLOWER = 1300, 1800
# On every host, this option keeps the leadership where it is.
STAYS = "--preferred-leader"
SCHEMA = """
BEGIN;
CREATE TABLE log(v text); CREATE INDEX by_v ON log(v);
CREATE TABLE post(id integer NOT NULL PRIMARY KEY AUTOINCREMENT, slug text NOT NULL UNIQUE, author int, at datetime, body text);
CREATE INDEX by_author ON post(author); CREATE INDEX by_time ON post(at);
COMMIT
"""
ROW = "INSERT INTO log VALUES (noise(100))"
POST = "INSERT INTO post VALUES (NULL, noise(16), unicode(noise(1)), datetime(), noise(100)) RETURNING id"


class Site:
    """Has a program on each host, the leader's first."""

    def __init__(self, cluster, path, stack):
        self.cluster, self.path, self.stack, self.hosts = cluster, path, stack, leader_first(cluster)
        self.near, self.far, self.other = map(self.program, self.hosts)
        self.near(f"db.executescript({SCHEMA!r})")
        self.near(f"db.executescript('BEGIN;' + {f'{ROW}; {POST};'!r} * 100 + 'COMMIT')")

    def program(self, host):
        program = self.stack.enter_context(Program(host))
        program(f"db = connect({self.path!r}, timeout=60)")
        program(f"import random; chance = random.Random({self.hosts.index(host)})")
        program("db.create_function('noise', 1, lambda length: chance.randbytes(length).hex()[:length])")
        return program

    def cost(self, sql, *writers, hosts=(), readers=()):
        """Returns the mean counts for one commit, once the writers are connected."""
        for writer in writers:
            writer.sql(sql)
        with self.cluster.net.counting(*(host.number for host in hosts)) as counts:
            for row in range(ROWS):
                writers[row % len(writers)].sql(sql)
                for reader in readers:
                    reader.sql("SELECT max(id) FROM post")
        return {name: counts[name] / ROWS for name in ("long sent", "long received", FETCH, COMMIT)}

    def make_leader(self, host):
        host.id = next(id for id, it in self.cluster.members().items() if it[0] == host.address)
        self.cluster.make_leader(host)

    def check_copies(self, *programs):
        question = "SELECT (SELECT group_concat(v) FROM log), group_concat(slug || body) FROM post"
        for program in programs:
            assert program.sql("PRAGMA integrity_check") == [["ok"]]
            assert program.sql(question) == self.near.sql(question)
        assert not [host for host in self.hosts if "whoever speaks" in host.log()]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    with three_hosts(tmp_path_factory.mktemp("bytes"), STAYS) as cluster:
        yield cluster


@pytest.fixture
def site(cluster, tmp_path):
    with ExitStack() as stack:
        yield Site(cluster, f"{tmp_path.name}.db", stack)


def test_an_indexed_row_from_the_leaders_host_takes_4_kb(site):
    cost = site.cost(ROW, site.near)
    assert cost["long sent"] + SHORT_ON_LEADER <= 4000
    site.check_copies(site.far, site.other)


@pytest.mark.parametrize("writers", [1, 2], ids=["alone", "in_turns"])
@pytest.mark.long
def test_an_orms_insert_from_a_follower_takes_8_kb(site, writers):
    # A writer gets whole pages while its node lags. These readers wait for the nodes, and fill no writer's cache.
    readers = [site.program(host) for host in site.hosts[1:] if writers > 1]
    cost = site.cost(POST, *[site.far, site.other][:writers], readers=readers)
    assert cost["long sent"] + SHORT_ON_FOLLOWER <= 8000 and (cost[COMMIT], cost[FETCH]) == (1, 0), cost
    site.check_copies(site.far, site.other)


def test_a_writer_does_not_wait_for_its_lagging_node_under_the_lock(site):
    follower, count = site.hosts[1], "UPDATE counter SET n = n + 1 RETURNING n"
    site.near.sql("CREATE TABLE counter AS SELECT 0 AS n")
    site.cluster.settle()
    site.far.sql(count)
    follower.worker.pause()
    site.stack.callback(follower.worker.resume)
    site.near.sql(count)
    with site.cluster.net.counting(follower.number) as counts:
        assert site.far.sql(count) == [[3]]
    assert counts[FETCH] == 0, counts


@pytest.mark.long
def test_a_commit_to_two_databases_sends_no_whole_page(site):
    site.far("db.executescript(\"ATTACH 'second.db' AS second; CREATE TABLE second.t(a)\")")
    with site.cluster.net.counting(site.hosts[1].number) as counts:
        site.far(f"db.executescript('BEGIN; {POST}; INSERT INTO t VALUES (1); COMMIT;' * 10)")
    assert counts["long sent"] < 10 * PAGE
    assert site.far.sql("SELECT count(*) FROM t") == [[10]]
    site.check_copies(site.other)


@pytest.mark.long
def test_a_new_leader_reads_the_bases_from_its_disk(site):
    leader, follower, _ = site.hosts
    # The large rows cause a checkpoint, so the start does not replay the small ones into the cache.
    site.near("db.executescript('CREATE TABLE big(a);' + 'INSERT INTO big VALUES (zeroblob(5000000));' * 5)")
    leader.stop()
    leader.start(STAYS).ready()
    site.cluster.settle()
    site.make_leader(leader)
    with site.cluster.net.counting(follower.number) as counts:
        site.far.sql(POST)
    assert counts[COMMIT] == 1, counts
    site.check_copies(site.far, site.other)
