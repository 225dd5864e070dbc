"""The requests of a small shop with SQLAlchemy's ORM, for test_orm_round_trips.py and benches/orm_network.py."""

from collections.abc import Callable

from sqlalchemy import Engine, ForeignKey, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

CUSTOMERS = 18


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Customer(Base):
    __tablename__ = "customer"
    visits: Mapped[int] = mapped_column(default=0)


class Line(Base):
    __tablename__ = "line"
    purchase: Mapped[int] = mapped_column(ForeignKey("purchase.id"), index=True)
    article: Mapped[str]


class Purchase(Base):
    __tablename__ = "purchase"
    customer: Mapped[int] = mapped_column(ForeignKey("customer.id"), index=True)
    lines: Mapped[list[Line]] = relationship()


def create(engine: Engine) -> None:
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all(Customer() for _ in range(CUSTOMERS))


def read(session: Session, customer: int) -> None:
    session.get_one(Customer, customer)
    session.scalars(select(Purchase).filter_by(customer=customer).limit(5)).all()
    session.scalars(select(Line).limit(5)).all()


def add(session: Session, customer: int) -> None:
    session.add(Purchase(customer=customer))


def update(session: Session, customer: int) -> None:
    session.get_one(Customer, customer).visits = Customer.visits + 1


def order(session: Session, customer: int) -> None:
    update(session, customer)
    session.add(Purchase(customer=customer, lines=[Line(article=name) for name in ("tea", "milk", "sugar")]))


def add_all(session: Session, customer: int) -> None:
    session.add_all(Purchase(customer=customer) for _ in range(20))


def serve(engine: Engine, request: Callable[[Session, int], None], customer: int = 1) -> None:
    with Session(engine) as session, session.begin():
        request(session, customer)
