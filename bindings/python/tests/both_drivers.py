"""Lets one test drive the blocking driver with threads, and that of asyncio with tasks."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy as db
from libdqlitepy import aio


class Threads:
    def __init__(self, shared):
        self.shared = shared

    async def call(self, function, *, elsewhere):
        if not elsewhere:
            return function(self.shared)
        with ThreadPoolExecutor(1) as helper:
            return helper.submit(function, self.shared).result()

    @staticmethod
    def rows(it, sql):
        cursor = it.execute(sql)
        return cursor.description and cursor.fetchall()

    @staticmethod
    def transaction(it, work, **options):
        with it.transaction(**options) as tx:
            return work(tx)


class Tasks(Threads):
    async def call(self, function, *, elsewhere):
        async def helper():
            return await function(self.shared)

        return await (asyncio.create_task(helper()) if elsewhere else helper())

    @staticmethod
    def rows(it, sql):
        return it.execute_fetchall(sql)

    @staticmethod
    async def transaction(it, work, **options):
        async with it.transaction(**options) as tx:
            return await work(tx)


async def connected(work, driver, node, database, **options):
    if driver is Tasks:
        async with aio.connect(node, database, **options) as shared:
            return await work(shared)
    with closing(db.connect(node, database, **options)) as shared:
        return await work(shared)
