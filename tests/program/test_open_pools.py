"""A new session that stands in for an earlier one stays with its cluster: in a pool, and in a forked child."""

import asyncio
from contextlib import closing

import libdqlitepy
import pytest
from libdqlitepy._binding.state import set_used_cluster, used_cluster
from stores import sql
from support.ancestors import cluster_id, record_ancestor
from support.program import servers, status
from support.projects import project
from support.sharing import Interpreter, Raised

REFUSAL = "the wrong cluster answers.*close all of its connections and pools"
READ, DELETE = "SELECT a FROM t", "DELETE FROM t"
URLS = {"keys": "libdqlitepy:///app.db?cluster={}", "host": "libdqlitepy://{}/app.db"}


@pytest.fixture
def sa():
    sqlalchemy = pytest.importorskip("sqlalchemy")
    sqlalchemy.dialects.registry.register("libdqlitepy", "libdqlitepy.sqlalchemy", "Dialect")
    return sqlalchemy


def test_a_forked_child_stays_with_its_parents_cluster(tmp_path, address):
    with closing(Interpreter()) as parent:
        with project(tmp_path / "shop", address):
            parent(f"c = db.open('app.db', cluster={address!r}, autocommit=True); c.execute({READ!r}).fetchall()")
        with project(tmp_path / "blog", address):
            child = parent.fork()
            for process in (child.fork(), child):
                with pytest.raises(Raised, match=REFUSAL):
                    process(f"c.execute({DELETE!r})")
            record_ancestor(address, cluster_id(tmp_path / "shop"))
            assert child(f"c.execute({READ!r}).fetchall()") == [["blog"]]


@pytest.mark.parametrize("form", ["keys", pytest.param("host", marks=pytest.mark.long)])
def test_an_engine_stays_with_its_cluster_until_it_is_disposed(sa, tmp_path, address, form):
    engine = sa.create_engine(URLS[form].format(address))

    def run(statement):
        with engine.begin() as connection:
            return connection.exec_driver_sql(statement).scalar()

    with project(tmp_path / "shop", address):
        held = engine.connect()
        assert held.exec_driver_sql(READ).scalar() == "shop"
    with project(tmp_path / "blog", address):
        with pytest.raises(sa.exc.DBAPIError, match=REFUSAL):
            run(DELETE)
        engine.dispose()
        held.close()
        assert run(READ) == "blog"
    engine.dispose()


@pytest.mark.long
@pytest.mark.parametrize("form", URLS)
def test_an_engine_without_idle_connections_follows_only_a_restore(sa, tmp_path, address, form):
    engines = pytest.importorskip("sqlalchemy.ext.asyncio")
    engine = engines.create_async_engine(URLS[form].format(address), poolclass=sa.NullPool)

    async def run(statement):
        async with engine.begin() as connection:
            return (await connection.exec_driver_sql(statement)).scalar()

    with project(tmp_path / "shop", address):
        assert asyncio.run(run(READ)) == "shop"
    with project(tmp_path / "blog", address):
        with pytest.raises(sa.exc.DBAPIError, match=REFUSAL):
            asyncio.run(run(DELETE))
        record_ancestor(address, cluster_id(tmp_path / "shop"))
        assert asyncio.run(run(READ)) == "blog"


@pytest.mark.long
@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("is_bound", [False, True])
def test_reads_from_a_local_node_bind_and_are_bound(tmp_path, is_bound):
    with servers(tmp_path, 3) as cluster:
        sql(cluster, "CREATE TABLE t(a); INSERT INTO t VALUES (1); DELETE FROM t")
        follower = next(it for it in cluster.nodes if it.address != status(cluster)["leader"])
        with closing(libdqlitepy.open("app.db", cluster=cluster.list, local_node=follower.address, autocommit=True)) as reader:
            if is_bound:
                set_used_cluster(reader._session, "a" * 32)
                with pytest.raises(libdqlitepy.Error, match=REFUSAL):
                    reader.execute(READ)
            else:
                assert reader.execute(READ).fetchall() == []
                assert used_cluster(reader._session) == cluster_id(follower.dir)


@pytest.mark.parametrize("entries", ["used=1", "used={0},used={0}", "used={0},member=1@{0}"])
def test_a_used_cluster_is_not_ignored(address, entries):
    with pytest.raises(libdqlitepy.ProgrammingError, match="not a cluster id|twice|only with addresses"):
        libdqlitepy.Client([address, entries.format("a" * 32)])
