"""Prints the recording of SQLAlchemy's calls."""

from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import sqlalchemy as sa
from psycopg_recording import capture, record
from sqlalchemy import BigInteger, Column, ForeignKey, Text, func, select
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.orm import DeclarativeBase, Session, joinedload, mapped_column, relationship


class Base(DeclarativeBase):
    id = mapped_column(BigInteger, primary_key=True)


class Author(Base):
    __tablename__ = "authors"
    uid = mapped_column(sa.Uuid)
    name = mapped_column(sa.String(80))
    email = mapped_column(Text)
    active = mapped_column(sa.Boolean)
    born = mapped_column(sa.Date)
    mentor_id = mapped_column(ForeignKey("authors.id"))


class Tag(Base):
    __tablename__ = "tags"
    name = mapped_column(Text)


class Book(Base):
    __tablename__ = "books"
    author_id = mapped_column(ForeignKey("authors.id"))
    title = mapped_column(sa.String(200))
    subtitle = mapped_column(Text)
    status = mapped_column(sa.Enum("draft", "published", "archived", name="status"))
    price = mapped_column(sa.Numeric(10, 2))
    pages = mapped_column(sa.Integer)
    published_at = mapped_column(sa.DateTime(timezone=True))
    details = mapped_column(JSONB)
    formats = mapped_column(ARRAY(Text))
    author = relationship(Author)
    reviews = relationship("Review")
    tags = relationship(Tag, secondary=sa.Table(
        "books_tags", Base.metadata,
        Column("book_id", ForeignKey("books.id")), Column("tag_id", ForeignKey("tags.id"))))


class Review(Base):
    __tablename__ = "reviews"
    book_id = mapped_column(ForeignKey("books.id"))
    stars = mapped_column(sa.SmallInteger)
    body = mapped_column(Text)


titles = select(Book.id, Book.title)
new_year = datetime(2025, 1, 1, tzinfo=UTC)
month = func.date_trunc("month", Book.published_at).label("month")
rank = func.row_number().over(partition_by=Book.author_id, order_by=Book.price.desc())
ranked = titles.add_columns(rank.label("rank")).subquery()
pupils = select(Author.id, sa.literal(0).label("depth")).where(Author.id == 1).cte(recursive=True)

CALLS = {
    "get": select(Author).where(Author.id == 9007199254740993),
    "uuid": select(Author).filter_by(uid=UUID("00000000-0000-4000-8000-00000000000b"), active=False),
    "join": select(Book, Author).join(Book.author).where(Author.name == "Bob O'Neil").order_by(Book.id),
    "joinedload": select(Book).options(joinedload(Book.tags), joinedload(Book.author)).where(Book.id == 12).limit(1),
    "in_list": titles.where(Book.id.in_(range(2, 12)), Book.status.not_in(["draft", "archived"])),
    "page": select(Book).filter_by(status="published").order_by(Book.price.desc(), Book.id).limit(3).offset(3),
    "keyset": titles.where(sa.tuple_(Book.published_at, Book.id) > (new_year, 4))
        .order_by(Book.published_at, Book.id).limit(3),
    "many_to_many": titles.where(Book.tags.any(Tag.name == "lang:rust")),
    "blank": titles.where(func.coalesce(Book.subtitle, "") == ""),
    "null": select(Author).where(Author.email.is_not_distinct_from(sa.bindparam("email", None, Text))),
    "search": titles.where(Book.title.ilike("%sql%") | Book.title.contains("100%", autoescape=True)),
    "count": select(func.count()).select_from(titles.where(Book.price.between(Decimal("9.90"), 25)).subquery()),
    "exists": select(sa.exists().where(func.lower(Author.email) == "ann@example.com", Author.born < date(1980, 1, 1))),
    "having": titles.add_columns(func.round(func.avg(Review.stars), 2)).outerjoin(Book.reviews)
        .group_by(Book.id).having(func.count(Review.id) > 2),
    "case": select(Book.id, sa.case((Book.pages < 200, "short"), else_="long"), Book.price * Decimal("1.19")),
    "subquery": titles.where(Book.price > select(func.avg(Book.price)).filter_by(author_id=2).scalar_subquery()),
    "date_parts": titles.where(sa.extract("year", Book.published_at) == 2024),
    "by_month": select(month, func.sum(Book.price)).where(Book.published_at >= new_year)
        .group_by(month).order_by(month),
    "json_path": titles.where(Book.details["language"].astext == "en",
                              Book.details["print", "edition"].as_integer() >= 2),
    "json_contains": titles.where(Book.details.contains({"language": "de"}), Book.details.has_key("award")),
    "array": titles.where(Book.formats.contains(["paper", "ebook"]) | (sa.any_(Book.formats) == "audio")),
    "window": select(ranked).where(ranked.c.rank <= 2),
    "union": sa.union_all(titles.where(Book.pages < 170), select(Tag.id, Tag.name).where(Tag.name.startswith("data"))),
    "recursive": select(pupils.union_all(select(Author.id, pupils.c.depth + 1).where(Author.mentor_id == pupils.c.id))),
    "distinct_on": select(Review).distinct(Review.book_id).where(Review.stars >= 4)
        .order_by(Review.book_id, Review.id.desc()),
}

engine = sa.create_engine("postgresql+psycopg://")


@sa.event.listens_for(engine, "after_cursor_execute", named=True)
def after_execute(statement, parameters, cursor, **_):
    capture(statement, parameters, cursor)


with Session(engine) as session:
    record("sqlalchemy", CALLS, lambda call: session.execute(call).unique().all())
