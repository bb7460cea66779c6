"""The backend `forebay.django`, compared with Django's own."""

import os
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial

import django
import psycopg
import pytest
from django.conf import settings
from django.db import OperationalError, connections, models, transaction
from django.test.utils import CaptureQueriesContext
from support import cached, django_database, hit, warm_up

database = partial(django_database, os.environ["DATABASE_URL"], os.environ["FOREBAY_URL"])
with psycopg.connect(os.environ["DATABASE_URL"]) as login:
    USER = login.info.user

settings.configure(
    USE_TZ=True,
    INSTALLED_APPS=["django.contrib.postgres"],
    DATABASES={
        "plain": django_database(os.environ["DATABASE_URL"], None),
        "default": database(),
        "server_side": database(server_side_binding=True),
        "pooled": database(pool={"min_size": 1}) | {"CONN_HEALTH_CHECKS": True},
        "persistent": database() | {"CONN_HEALTH_CHECKS": True, "CONN_MAX_AGE": None},
        "configured": database(assume_role=USER, options="-c TimeZone=Asia/Tokyo"),
        "serializable": database(isolation_level=psycopg.IsolationLevel.SERIALIZABLE),
        "tokyo": database() | {"TIME_ZONE": "Asia/Tokyo"},
        "missing": database() | {"NAME": "python_missing"},
    },
)
django.setup()
CACHED = ["default", "server_side", "pooled", "persistent", "configured"]


class Author(models.Model):
    name = models.TextField()

    class Meta:
        app_label = "python"
        db_table = "python_authors"


class Book(models.Model):
    author = models.ForeignKey(Author, models.DO_NOTHING)
    title = models.CharField(max_length=40)
    price = models.DecimalField(max_digits=6, decimal_places=2)
    published = models.DateTimeField()
    length = models.DurationField()
    details = models.JSONField()
    code = models.UUIDField()

    class Meta:
        app_label = "python"
        db_table = "python_books"
        ordering = ["id"]


def raw_cursor(alias):
    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT id, name FROM python_authors WHERE name = %s", ["O'Brien \\ 100%"])
        return [tuple(column) for column in cursor.description], cursor.fetchall()


def books(alias):
    return Book.objects.using(alias)


READS = {
    "get": lambda alias: Author.objects.using(alias).get(pk=3).name,
    "all types": lambda alias: list(books(alias).filter(id__in=[1, 2]).values()),
    "join": lambda alias: list(
        books(alias)
        .filter(published__gt=datetime(2020, 1, 1, tzinfo=UTC), price__lt=Decimal("20.5"), title__icontains="s")
        .values("author__name", "published", "price", "details", "code")
    ),
    "exists": lambda alias: books(alias).filter(author_id=1).exists(),
    "raw": lambda alias: [b.title for b in books(alias).raw("SELECT id, title FROM python_books WHERE id = %s", [2])],
    "raw cursor": raw_cursor,
}


def request(alias, name):
    """Reads between the calls that Django makes when a request begins and ends."""
    connections[alias].close_if_unusable_or_obsolete()
    try:
        return repr(READS[name](alias))
    finally:
        connections[alias].close_if_unusable_or_obsolete()


@pytest.fixture(scope="module", autouse=True)
def outcomes(database_url):
    yield warm_up({(alias, name): partial(request, alias, name) for alias in CACHED for name in READS})
    connections.close_all()
    connections["pooled"].close_pool()


@pytest.fixture
def logins(monkeypatch):
    """A list that grows with each login to Postgres."""
    calls, connect = [], psycopg.connect
    monkeypatch.setattr(psycopg, "connect", lambda **params: calls.append(params) or connect(**params))
    return calls


@pytest.mark.parametrize("name", READS)
@pytest.mark.parametrize("alias", CACHED)
def test_hit_equals_the_result_from_postgres(outcomes, alias, name):
    assert outcomes[alias, name] == request("plain", name)


@pytest.mark.parametrize("alias", ["default", "server_side", "configured"])
def test_request_of_hits_opens_no_connection(alias, logins):
    def read():
        logins.clear()
        with transaction.atomic(alias):
            result = repr(READS["join"](alias))
        connections[alias].close()
        return result

    # A request opens a connection whenever the check is due, but the one after it does not.
    results = [(cached(read), len(logins)) for _ in range(3)]
    assert (request("plain", "join"), 0) in results


@pytest.mark.parametrize("alias", CACHED)
def test_setup_and_health_check_are_no_writes(alias, syncs):
    def syncs_of_a_request():
        syncs.clear()
        connections[alias].close_pool()
        request(alias, "all types")
        return len(syncs)

    assert cached(syncs_of_a_request) == 0


@pytest.mark.parametrize("alias", CACHED)
def test_atomic_block_commits_and_rolls_back(alias):
    authors = Author.objects.using(alias).filter(pk=3)
    before = cached(partial(request, alias, "get"))
    with pytest.raises(KeyError), transaction.atomic(alias):
        READS["get"](alias)
        authors.update(name="undone")
        assert hit(partial(READS["get"], alias)) == ("undone", False)
        raise KeyError
    assert request(alias, "get") == request("plain", "get") == before

    with transaction.atomic(alias), transaction.atomic(alias):
        authors.update(name=alias)
    assert request("default", "get") == repr(alias)


def test_changed_session_does_not_share_the_verdict():
    cached(partial(request, "default", "join"))
    with connections["default"].cursor() as cursor:
        cursor.execute("SET TIME ZONE 'Asia/Tokyo'")
    assert not hit(partial(READS["join"], "default"))[1]
    cached(partial(request, "default", "join"))


def test_other_time_zone_is_not_cached():
    for _ in range(2):
        assert not hit(partial(request, "tokyo", "join"))[1]


def test_serializable_block_is_not_cached():
    cached(partial(request, "serializable", "get"))
    with transaction.atomic("serializable"), connections["serializable"].cursor() as cursor:
        assert not hit(partial(READS["get"], "serializable"))[1]
        assert cursor.execute("SHOW transaction_isolation").fetchone() == ("serializable",)


def test_iterator_uses_a_named_cursor():
    assert [book.title for book in books("default").iterator(1)] == ["Notes", "Straße"]


def test_query_log_shows_hits():
    def log(alias):
        with CaptureQueriesContext(connections[alias]) as queries:
            READS["join"](alias)
        return [query["sql"] for query in queries]

    assert cached(partial(log, "default")) == log("plain")


def test_failed_login_is_reported_each_time():
    for _ in range(2):
        with pytest.raises(OperationalError, match="python_missing"):
            connections["missing"].ensure_connection()
