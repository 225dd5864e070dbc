"""SQLAlchemy's URLs name every node, and never a local file."""

import asyncio

import pytest
from sqlalchemy import URL, create_engine, exc, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.pool import NullPool
from support.tools import RECIPES

import libdqlitepy

UTILS = RECIPES / "sqlalchemy-utils"


@pytest.mark.parametrize("host", ["10.0.0.1", "[::1]", "[2001:DB8:0::1]", "[::ffff:10.0.0.1]", "Db_1.example.", "a-b"])
def test_every_form_of_address_reaches_the_driver_unchanged(host):
    address = f"{host}:9001"
    for url in (
        f"libdqlitepy://{address}/a.db",
        f"libdqlitepy://{address}?timeout=5",
        f"libdqlitepy://{host}/a.db",
        f"libdqlitepy:///a.db?host={address}",
        URL.create("libdqlitepy", host=host),
        URL.create("libdqlitepy", host=host.strip("[]"), port=9001),
    ):
        engine = create_engine(url)
        assert engine.dialect.create_connect_args(engine.url)[1]["addresses"] == [address]


@pytest.mark.needs("ipv6")
def test_a_node_with_an_ipv6_address(tmp_path):
    async def query(url):
        async with create_async_engine(url, poolclass=NullPool).connect() as connection:
            return await connection.scalar(text("SELECT count(*) FROM t"))

    with libdqlitepy.Node("[::1]:0", tmp_path) as node:
        url = f"libdqlitepy://{node.address}/a.db"
        with create_engine(url, poolclass=NullPool).begin() as connection:
            connection.execute(text("CREATE TABLE t AS SELECT 1"))
        assert asyncio.run(query(url)) == 1


def test_check_same_thread_means_the_same_as_in_connect(node):
    url = f"libdqlitepy://{node.address}/a.db?check_same_thread="

    async def query():
        async with create_async_engine(url + "False", poolclass=NullPool).connect() as connection:
            return await connection.scalar(text("SELECT 1"))

    with create_engine(url + "false").connect() as connection:
        assert connection.scalar(text("SELECT 1")) == asyncio.run(query()) == 1
    with pytest.raises(exc.NotSupportedError, match="threads may share"):
        create_engine(url + "true").connect()


def test_port_0_is_not_replaced_by_the_default(node):
    host = node.address.rpartition(":")[0]
    with pytest.raises(exc.DBAPIError, match="port 0"):
        create_engine(f"libdqlitepy://{host}:0/a.db").connect()


@pytest.mark.needs(UTILS)
def test_drop_database_deletes_no_local_file(node, database, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(UTILS)
    monkeypatch.chdir(tmp_path)
    from sqlalchemy_utils import create_database, drop_database  # noqa: PLC0415

    url, file = f"libdqlitepy://{node.address}/{database}", tmp_path / database
    file.write_text("the only copy")
    create_database(url)
    with pytest.raises(libdqlitepy.NotSupportedError, match="drop_all"):
        drop_database(url)
    assert file.read_text() == "the only copy"
    drop_database(f"sqlite:///{database}")
    assert not file.exists()
