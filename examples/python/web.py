"""An ordinary web service of FastAPI and SQLAlchemy, which continues when a worker or a host dies.

    pip install libdqlitepy fastapi uvicorn sqlalchemy[asyncio]
    export CLUSTER=127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003
    NODE=127.0.0.1:9001 DATA=data1 uvicorn web:app --workers 4 --port 8001 &
    NODE=127.0.0.1:9002 DATA=data2 uvicorn web:app --workers 4 --port 8002 &
    NODE=127.0.0.1:9003 DATA=data3 uvicorn web:app --workers 4 --port 8003 &
    curl -X POST '127.0.0.1:8001/notes?text=hello'; curl 127.0.0.1:8002/notes

The workers of a host share one node, and their transactions outlive its process and the leader.
"""

import asyncio
import os
from uuid import UUID, uuid4

from fastapi import Depends, FastAPI
from sqlalchemy import URL, select
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

FIRST = UUID(int=0)


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "note"
    # A replay fails if another writer has taken its row id meanwhile, as can happen on an overloaded host. This table has none.
    __table_args__ = ({"sqlite_with_rowid": False},)
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    text: Mapped[str]


keys = {"dir": os.environ["DATA"], "address": os.environ["NODE"], "cluster": os.environ["CLUSTER"]}
engine = create_async_engine(URL.create("libdqlitepy", database="notes.db", query=keys))
Session = async_sessionmaker(engine, expire_on_commit=False)
has_tables = asyncio.Event()


async def create_tables() -> None:
    """Runs before requests and not at the start, because after a power cut a host has to stay up until the others return."""
    if not has_tables.is_set():
        # Only one of the workers may find the table missing.
        async with engine.execution_options(isolation_level="SERIALIZABLE").begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
        has_tables.set()


app = FastAPI(dependencies=[Depends(create_tables)])


@app.post("/notes")
async def add(text: str) -> UUID:
    note = Note(text=text)
    async with Session.begin() as session:
        session.add(note)
    return note.id


@app.get("/notes")
async def notes(first: UUID = FIRST) -> dict[UUID, str]:
    async with Session() as session:
        page = await session.scalars(select(Note).where(Note.id >= first).order_by(Note.id).limit(50))
        return {note.id: note.text for note in page}
