"""The same tests run before and after the port. SHOP_CACHE is redis, forebay or down."""

import logging
import os
import re
import time
from decimal import Decimal
from unittest import skipIf
from urllib.request import ProxyHandler, build_opener

import psycopg
from django.core.cache import cache
from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase
from django.test.utils import CaptureQueriesContext
from products import affordable, count_products, discount, get_product
from shop.models import Brand, Product

CACHE = os.environ["SHOP_CACHE"]
# Only a failure waits this long, so the limit can suit a slow and busy machine.
TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.05

# Hides the log lines for each 404 and each error of the cache.
logging.getLogger().addHandler(logging.NullHandler())


def attempts():
    """Repeats the body of a `for` loop until it leaves the loop."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        yield
        time.sleep(POLL_SECONDS)
    raise TimeoutError(f"no success in {TIMEOUT_SECONDS} seconds")


def hits():
    """The number of reads that the sidecar has answered from the cache."""
    if CACHE == "redis":
        return 0
    with build_opener(ProxyHandler({})).open(os.environ["METRICS_URL"]) as metrics:
        return int(re.search(rb"^forebay_port_hits_total (\d+)", metrics.read(), re.MULTILINE)[1])


def with_query_count(read):
    """Counts the queries that reach Postgres. assertNumQueries also counts the reads that Forebay answers."""
    before = hits()
    with CaptureQueriesContext(connection) as queries:
        result = read()
    return result, len(queries) - (hits() - before)


def from_cache(read):
    """Repeats a read until it runs no query. While the cache is down, reads once."""
    for _ in attempts():
        result, queries = with_query_count(read)
        if queries == 0 or CACHE == "down":
            return result


def fields(model):
    return model and [repr(getattr(model, field.attname)) for field in model._meta.concrete_fields]


class Committed(TransactionTestCase):
    def setUp(self):
        self.acme = Brand.objects.create(name="Acme")
        self.kettle = Product.objects.create(brand=self.acme, name="Kettle", price=Decimal("24.90"))
        self.pk = self.kettle.pk
        from_cache(self.read_all)

    def read_all(self):
        product, cheap = get_product(self.pk), affordable(self.acme.pk, Decimal("30.00"))
        return fields(product), fields(product.brand), list(map(fields, cheap)), count_products(self.acme.pk)

    def read_all_from_postgres(self):
        # Cache-aside skips the cache in a transaction, and Forebay skips it at this isolation level.
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            result, queries = with_query_count(self.read_all)
        self.assertEqual(queries, 3)
        return result

    def test_reads_query_postgres_only_without_a_cache(self):
        expected = self.read_all_from_postgres(), 3 if CACHE == "down" else 0
        for _ in attempts():
            if with_query_count(self.read_all) == expected:
                break

    def test_reads_equal_those_of_postgres_after_each_write(self):
        for model, field, value in [
            (self.acme, "name", 'Äpex "\\'),
            (self.kettle, "name", ""),
            (self.kettle, "details", {"litres": 1.7, "colours": ["red", None]}),
            (self.kettle, "price", Decimal("30.01")),
            (self.kettle, "brand", None),
        ]:
            setattr(model, field, value)
            model.save()
            first, cached = self.read_all(), from_cache(self.read_all)
            self.assertEqual([first, cached], [self.read_all_from_postgres()] * 2)

    def test_a_cached_model_keeps_every_digit_and_can_be_saved(self):
        yacht = Product.objects.create(name="Yacht", price=Decimal("123456789012345678.90"))
        cached = from_cache(lambda: get_product(yacht.pk))
        self.assertEqual((repr(cached.price), cached.created), (repr(yacht.price), yacht.created))
        cached.save()
        self.assertEqual(Product.objects.get(name="Yacht").created, yacht.created)

    def test_the_page_after_a_redirect_shows_the_commit(self):
        response = self.client.post(f"/products/{self.pk}/price", {"price": "19.90"}, follow=True)
        self.assertEqual(response.json(), {"name": "Kettle", "price": "19.90"})

    def test_each_read_sees_the_bulk_update_before_it(self):
        for times in range(1, 21):
            discount([self.pk], Decimal(1))
            self.assertEqual(get_product(self.pk).price, Decimal("24.90") - times)
            from_cache(lambda: get_product(self.pk))

    def test_a_deleted_product_is_gone(self):
        self.kettle.delete()
        self.assertEqual(self.client.get(f"/products/{self.pk}").status_code, 404)

    def test_a_transaction_sees_its_own_write_and_a_rollback_leaves_no_trace(self):
        with transaction.atomic():
            discount([self.pk], Decimal(5))
            self.assertEqual(get_product(self.pk).price, Decimal("19.90"))
            transaction.set_rollback(True)
        self.assertEqual(get_product(self.pk).price, Decimal("24.90"))

    def test_only_cache_aside_misses_plain_sql(self):
        with connection.cursor() as cursor:
            cursor.execute("UPDATE shop_product SET name = 'Teapot'")
        self.assertEqual(get_product(self.pk).name, "Kettle" if CACHE == "redis" else "Teapot")

    @skipIf(CACHE == "redis", "cache-aside misses it")
    def test_a_write_of_another_program_arrives(self):
        with psycopg.connect(os.environ["DIRECT_URL"]) as other:
            other.execute("UPDATE shop_product SET name = 'Teapot'")
        for _ in attempts():
            if from_cache(lambda: get_product(self.pk)).name == "Teapot":
                break

    @skipIf(CACHE == "down", "Django's cache has no fallback")
    def test_djangos_cache_works_on_the_same_server(self):
        cache.set("page", {"any": "value"})
        self.assertEqual(cache.get("page"), {"any": "value"})


class NeverCommitted(TestCase):
    def test_a_test_case_sees_its_own_rows(self):
        mug = Product.objects.create(name="Mug", price=Decimal("6.50"))
        self.assertEqual(get_product(mug.pk).name, "Mug")
