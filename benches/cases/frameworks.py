"""asyncio and SQLAlchemy."""

import asyncio
from collections.abc import Callable
from typing import Any

from . import Rounds, always, case
from .data import ADD, BY_KEY, items, keys, tables
from .side import Side


@case(50000, "row")
def aio_iterate(x: Side, n: int) -> Rounds:
    db, run = x.asyncio(*items(n))

    async def work() -> object:
        return len([row async for row in await db.execute("SELECT * FROM item")])

    yield from always(lambda: run(work()))


@case(1000, "query")
def aio_tasks(x: Side, n: int) -> Rounds:
    db, run = x.asyncio(*items(1000))

    async def read(key: tuple[int]) -> object:
        return await (await db.execute(BY_KEY, key)).fetchone()

    async def work() -> object:
        return len(await asyncio.gather(*map(read, keys(n))))

    yield from always(lambda: run(work()))


def mapped(engine: Any) -> tuple[Any, Callable[[], Any]]:
    from sqlalchemy import Table
    from sqlalchemy.orm import DeclarativeBase, Session

    class Base(DeclarativeBase):
        pass

    class Item(Base):
        __table__ = Table("item", Base.metadata, autoload_with=engine)

    return Item, lambda: Session(engine)


@case(3000, "object")
def orm_add_all(x: Side, n: int) -> Rounds:
    Item, Session = mapped(x.engine(*items(1)))

    def work() -> None:
        with Session() as session, session.begin():
            session.add_all(Item(kind=at, name="new", price=1.5, note="note") for at in range(n))

    yield from always(work)


@case(200, "request")
def orm_request(x: Side, n: int) -> Rounds:
    Item, Session = mapped(x.engine(*items(1000)))

    def work() -> None:
        for key in keys(n):
            with Session() as session, session.begin():
                session.get(Item, key).kind += 1

    yield from always(work)


@case(100, "table")
def orm_reflect(x: Side, n: int) -> Rounds:
    from sqlalchemy import MetaData

    engine = x.engine(*tables(n))
    yield from always(lambda: MetaData().reflect(engine))


@case(200, "commit")
def aio_commit(x: Side, n: int) -> Rounds:
    db, run = x.asyncio(*items(1000))

    async def work() -> None:
        for key in keys(n):
            await db.execute(ADD, key)
            await db.commit()

    yield from always(lambda: run(work()))
