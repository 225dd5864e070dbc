"""SQLAlchemy's joined INSERTs on a leader of go-dqlite, which has another SQLite and may accept only 255 parameters."""

from run.orm_requests import Customer, create
from sqlalchemy import NullPool, create_engine, select
from sqlalchemy.exc import DatabaseError
from sqlalchemy.orm import Session

from .mixed import start


def test_new_objects_get_their_own_random_keys(place):
    (theirs,) = start(place, "theirs", voters=1)
    engine = create_engine(f"libdqlitepy://{theirs.address}/shop.db", poolclass=NullPool)
    try:
        create(engine)
    except DatabaseError as error:  # dqlite 1.18
        assert "Leave RETURNING out" in str(error)
        engine = create_engine(engine.url.set(database="plain.db"), poolclass=NullPool, use_insertmanyvalues=False)
        create(engine)
    with Session(engine, expire_on_commit=False) as session:
        customers = [Customer(id=2**63 - 1, visits=1), *(Customer(visits=visits) for visits in range(2, 600))]
        session.add_all(customers)
        session.commit()
        stored = session.scalars(select(Customer.id).where(Customer.visits > 0).order_by(Customer.visits)).all()
        assert [it.id for it in customers] == stored != sorted(stored)
