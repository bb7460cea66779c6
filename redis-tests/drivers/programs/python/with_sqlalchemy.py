"""SQLAlchemy's ORM, with the driver that the argument names. Two of the drivers are asynchronous."""

import asyncio
import sys
from datetime import datetime
from decimal import Decimal

from requests_of_scene import URL, serve
from sqlalchemy import ForeignKey, create_engine, make_url, select
from sqlalchemy.dialects.postgresql import JSONB, TIMESTAMP
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    def __repr__(self):
        return repr([getattr(self, column.name) for column in self.__table__.columns])


class Owner(Base):
    __tablename__ = "owners"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    owner_id: Mapped[int] = mapped_column(ForeignKey(Owner.id))
    name: Mapped[str]
    price: Mapped[Decimal]
    added: Mapped[datetime] = mapped_column(TIMESTAMP(timezone=True))
    details: Mapped[dict | None] = mapped_column(JSONB)


def get(session, id):
    return session.get(Item, int(id))


def join(session, time):
    recent = Item.added > datetime.fromisoformat(time)
    return session.execute(select(Item, Owner).join(Owner).where(recent).order_by(Item.id)).all()


def rename(session, name):
    get(session, 1).name = name
    session.commit()


def rename_get_rollback(session, name):
    get(session, 1).name = name
    session.flush()
    session.expire_all()
    return get(session, 1)


url = make_url(URL).set(drivername=f"postgresql+{sys.argv[1]}")
is_async = "async" in sys.argv[1]
engine = (create_async_engine if is_async else create_engine)(url, pool_pre_ping=True)
loop = asyncio.new_event_loop()


def in_session(action):
    """A session always has a transaction, which it rolls back at its end."""

    def synchronous(*arguments):
        with Session(engine) as session:
            return repr(action(session, *arguments))

    async def asynchronous(*arguments):
        async with AsyncSession(engine) as session:
            return await session.run_sync(lambda inner: repr(action(inner, *arguments)))

    return (lambda *arguments: loop.run_until_complete(asynchronous(*arguments))) if is_async else synchronous


actions = {
    "get": get,
    "list": lambda session, *ids: session.scalars(select(Item).where(Item.id.in_(map(int, ids))).order_by("id")).all(),
    "join": join,
    "get-in-transaction": get,
    "rename": rename,
    "rename-get-rollback": rename_get_rollback,
}
serve({name: in_session(action) for name, action in actions.items()})
