"""Prints the recording of Django's calls. Django has its default settings, so psycopg binds on the client."""

import os
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import django
from django.conf import settings
from django.contrib.postgres.aggregates import StringAgg
from django.contrib.postgres.fields import ArrayField
from django.db import connection, models
from django.db.models import Avg, Case, Count, Exists, F, Max, OuterRef, Q, Subquery, Sum, Value, When, Window
from django.db.models.functions import Coalesce, Concat, Rank, TruncMonth
from psycopg_recording import capture, record

database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["__main__"], TIME_ZONE="UTC",
                   DEFAULT_AUTO_FIELD="django.db.models.BigAutoField")
django.setup()


class Author(models.Model):
    uid = models.UUIDField(unique=True)
    name = models.CharField(max_length=80)
    email = models.TextField(null=True, unique=True)
    active = models.BooleanField()
    born = models.DateField(null=True)
    mentor = models.ForeignKey("self", models.PROTECT, null=True)

    class Meta:
        db_table = "authors"


class Tag(models.Model):
    name = models.TextField(unique=True)

    class Meta:
        db_table = "tags"


class Book(models.Model):
    author = models.ForeignKey(Author, models.PROTECT)
    title = models.CharField(max_length=200)
    subtitle = models.TextField(null=True)
    status = models.TextField()
    price = models.DecimalField(max_digits=10, decimal_places=2)
    pages = models.IntegerField()
    published_at = models.DateTimeField(null=True)
    details = models.JSONField()
    formats = ArrayField(models.TextField())
    tags = models.ManyToManyField(Tag, db_table="books_tags")

    class Meta:
        db_table = "books"


class Review(models.Model):
    book = models.ForeignKey(Book, models.PROTECT)
    stars = models.SmallIntegerField()
    body = models.TextField(null=True)

    class Meta:
        db_table = "reviews"


authors, books, reviews = Author.objects, Book.objects, Review.objects
titles = books.values("id", "title")
its_reviews = reviews.filter(book=OuterRef("pk"))
new_year = datetime(2025, 1, 1, tzinfo=UTC)

CALLS = {
    "get": lambda: authors.get(pk=9007199254740993),
    "uuid": lambda: authors.filter(uid=UUID("00000000-0000-4000-8000-00000000000a"), active=True).first(),
    "select_related": lambda: reviews.select_related("book__author__mentor").filter(book_id=3).order_by("id"),
    "in_list": lambda: titles.filter(id__in=range(2, 12)),
    "page": lambda: books.filter(status="published").order_by("-published_at", "id")[3:6],
    "many_to_many": lambda: titles.filter(tags__name="lang:rust").distinct(),
    "blank": lambda: titles.filter(Q(subtitle="") | Q(subtitle=None)).exclude(status="draft"),
    "search": lambda: titles.filter(Q(title__icontains="100%") | Q(author__name__startswith="Zoë")),
    "count": lambda: books.filter(price__range=(Decimal("9.90"), Decimal("25"))).count(),
    "exists": lambda: authors.filter(email__iexact="Ann@Example.com").exists(),
    "aggregate": lambda: books.filter(author=2).aggregate(Avg("pages"), Max("published_at"), Sum("price", default=0)),
    "having": lambda: authors.annotate(n=Count("book", filter=Q(book__status="published"))).filter(n__gte=3),
    "case": lambda: titles.annotate(band=Case(When(price__lt=15, then=2), When(price__lt=25, then=10), default=None))
        .order_by("band", "id"),
    "subquery": lambda: titles.annotate(latest=Subquery(its_reviews.order_by("-id").values("stars")[:1])),
    "not_exists": lambda: titles.filter(~Exists(its_reviews.filter(stars__lte=2))),
    "date_parts": lambda: titles.filter(published_at__year=2025, published_at__month=3),
    "by_month": lambda: books.filter(published_at__date__gte=date(2025, 1, 1))
        .values(month=TruncMonth("published_at")).annotate(n=Count("id")).order_by("month"),
    "interval": lambda: titles.annotate(due=F("published_at") + timedelta(days=30)).filter(due__lt=new_year),
    "json_path": lambda: titles.filter(details__language="en", details__print__edition__gte=2),
    "json_contains": lambda: titles.filter(details__contains={"language": "de"}, details__has_key="award"),
    "array": lambda: books.filter(formats__overlap=["ebook", "large print"]).values("id", "formats"),
    "window": lambda: titles.annotate(rank=Window(Rank(), partition_by="author", order_by="-price")).filter(rank=1),
    "union": lambda: titles.filter(pages__lt=170).union(titles.filter(status="archived")).order_by("id"),
    "expressions": lambda: books.filter(author=1).values(
        gross=F("price") * Decimal("1.19"),
        label=Concat("title", Value(": "), Coalesce("subtitle", Value(""), output_field=models.CharField()))),
    "string_agg": lambda: titles.filter(author=1).annotate(names=StringAgg("tags__name", ", ", order_by="tags__name")),
}


def execute_and_capture(execute, sql, parameters, many, context):
    execute(sql, parameters, many, context)
    capture(sql, parameters, context["cursor"])


with connection.execute_wrapper(execute_and_capture):
    # bool() evaluates a lazy QuerySet.
    record("django", CALLS, lambda call: bool(call()))
