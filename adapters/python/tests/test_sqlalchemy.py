"""SQLAlchemy with `module=forebay.dbapi(…)`, compared with SQLAlchemy alone."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from uuid import UUID

import psycopg
import pytest
from sqlalchemy import ForeignKey, create_engine, func, make_url, select, text
from sqlalchemy.dialects.postgresql import JSONB, TIMESTAMP
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from support import cached, hit, warm_up

import forebay


class Base(DeclarativeBase):
    def __repr__(self):
        return repr([getattr(self, column.name) for column in self.__table__.columns])


class Author(Base):
    __tablename__ = "python_authors"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


class Book(Base):
    __tablename__ = "python_books"
    id: Mapped[int] = mapped_column(primary_key=True)
    author_id: Mapped[int] = mapped_column(ForeignKey(Author.id))
    title: Mapped[str]
    price: Mapped[Decimal]
    published: Mapped[datetime] = mapped_column(TIMESTAMP(timezone=True))
    length: Mapped[timedelta]
    details: Mapped[dict] = mapped_column(JSONB)
    code: Mapped[UUID]


READS = {
    "get": lambda session: session.get(Author, 3),
    "join": lambda session: session.execute(
        select(Book, Author).join(Author).where(Book.published > datetime(2020, 1, 1, tzinfo=UTC)).order_by(Book.id)
    ).all(),
    "count": lambda session: session.scalar(select(func.count()).where(Book.id.in_([1, 2, 5]))),
    "text": lambda session: session.execute(text("SELECT title FROM python_books WHERE id = :id"), {"id": 2}).all(),
}


def outcome(engine, name):
    with Session(engine) as session:
        return repr(READS[name](session))


@pytest.fixture(scope="module")
def engines(database_url, forebay_url):
    url = make_url(database_url).set(drivername="postgresql+psycopg")
    engines = create_engine(url, module=forebay.dbapi(forebay_url), pool_pre_ping=True), create_engine(url)
    yield engines
    for engine in engines:
        engine.dispose()


@pytest.fixture(scope="module")
def outcomes(engines):
    return warm_up({name: partial(outcome, engines[0], name) for name in READS})


@pytest.mark.parametrize("name", READS)
def test_hit_equals_the_result_from_postgres(engines, outcomes, name):
    assert outcomes[name] == outcome(engines[1], name)


def test_session_of_hits_sends_neither_begin_nor_sync(engines, outcomes, syncs):
    def status_after_read():
        syncs.clear()
        with Session(engines[0]) as session:
            session.get(Author, 3)
            return session.connection().connection.driver_connection.info.transaction_status

    assert cached(status_after_read) == psycopg.pq.TransactionStatus.IDLE
    assert not syncs


def test_session_reads_its_own_write_and_others_read_it_after_the_commit(engines, outcomes):
    with Session(engines[0]) as session:
        session.get(Author, 3).name = "Alchemist"
        session.flush()
        session.expire_all()
        assert hit(lambda: session.get(Author, 3).name) == ("Alchemist", False)
        assert "Alchemist" not in outcome(engines[0], "get")
        session.commit()
        assert "Alchemist" in outcome(engines[0], "get")
