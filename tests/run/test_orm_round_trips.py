"""Counts the round trips of SQLAlchemy's requests to a leader on another host. A commit's replication would add one."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from support.slow_links import SlowLinks, why_no_slow_links

from .distant import Program

ENGINES = """
import asyncio, sqlalchemy, sqlalchemy.ext.asyncio
from run import orm_requests
engine, async_engine = sqlalchemy.create_engine(url), sqlalchemy.ext.asyncio.create_async_engine(url)
orm_requests.create(engine)
loop = asyncio.new_event_loop()
def with_threads(request):
    orm_requests.serve(engine, request)
def with_asyncio(request):
    async def serve():
        async with sqlalchemy.ext.asyncio.AsyncSession(async_engine) as session, session.begin():
            await session.run_sync(request, 1)
    loop.run_until_complete(serve())
"""
# This host has no copy, so the read of `update` and `order` takes one too.
ROUND_TRIPS = {"add": 2, "add_all": 2, "update": 3, "order": 5}


def test_new_objects_share_a_round_trip(tmp_path):
    if reason := why_no_slow_links():
        pytest.skip(reason)

    def program(number):
        return Program(SimpleNamespace(folder=tmp_path, command=lambda *words: [*net.enter(number), *words]), attached=False)

    def round_trips(code):
        with net.counting(2) as counts:
            far(code)
        return counts["exchanges"]

    with closing(SlowLinks(2)) as net, program(1) as near, program(2) as far:
        address = f"{net.host(1)}:9001"
        near(f"import libdqlitepy; node = libdqlitepy.Node({address!r}, 'data'); node.start()")
        far(f"url = 'libdqlitepy://{address}/shop.db?replay=yes'{ENGINES}")
        for way in ("with_threads", "with_asyncio"):
            # The first request prepares its statements, and a slow answer makes the client look for another leader.
            least = {name: min(round_trips(f"{way}(orm_requests.{name})") for _ in range(5)) for name in ROUND_TRIPS}
            assert least == ROUND_TRIPS, way
