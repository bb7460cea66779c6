"""The same tests run before and after the port. SHOP_CACHE is redis, forebay, off or down."""

import logging
import os
import re
import tomllib
from decimal import Decimal
from pathlib import Path
from unittest import mock, skipIf, skipUnless
from zlib import crc32

import products
from django.core.cache import cache
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase
from products import affordable, count_products, discount, get_product
from psycopg import Cursor
from shop.connections import redis
from shop.models import Brand, Product

CACHE = os.environ["SHOP_CACHE"]

# Hides the log lines for each 404 and each error of the cache.
logging.getLogger().addHandler(logging.NullHandler())


def driver_queries():
    """Counts at the driver, because assertNumQueries also counts reads that the helper answers."""
    return mock.patch.object(Cursor, "execute", autospec=True, side_effect=Cursor.execute)


def fields(model):
    return model and [repr(getattr(model, field.attname)) for field in model._meta.concrete_fields]


class Committed(TransactionTestCase):
    def setUp(self):
        self.acme = Brand.objects.create(name="Acme")
        self.kettle = Product.objects.create(brand=self.acme, name="Kettle", price=Decimal("24.90"))
        self.pk = self.kettle.pk
        self.read_all()

    def read_all(self):
        product, cheap = get_product(self.pk), affordable(self.acme.pk, Decimal("30.00"))
        return fields(product), fields(product.brand), list(map(fields, cheap)), count_products(self.acme.pk)

    def test_reads_query_postgres_only_without_a_cache(self):
        with driver_queries() as queries:
            self.read_all()
        self.assertEqual(queries.call_count, 0 if CACHE in ("redis", "forebay") else 3)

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
            with transaction.atomic(), driver_queries() as queries:
                expected = self.read_all()
            self.assertEqual(queries.call_count, 3)
            self.assertEqual([self.read_all(), self.read_all()], [expected, expected])

    @skipUnless(CACHE == "forebay", "needs the groups")
    def test_changed_sql_does_not_read_the_old_group(self):
        for _ in range(2):
            with products.cached("product"):
                self.assertEqual(Product.objects.values_list("name").get(pk=self.pk), ("Kettle",))

    @skipUnless(CACHE == "forebay", "needs the helper")
    def test_the_key_has_the_parameters_and_then_the_constants(self):
        with products.cached("details", 21), mock.patch.object(redis, "get", wraps=redis.get) as get:
            for _ in range(2):
                Product.objects.get(details={}, price=Decimal("24.90"))
        self.assertEqual(get.call_args.args[0].partition(":")[2], '["{}", "24.90", 21]')

    def test_only_errors_of_the_cache_are_logged(self):
        with (self.assertLogs if CACHE == "down" else self.assertNoLogs)("cached", "WARNING"):
            self.read_all()

    def test_a_cached_model_keeps_every_digit_and_can_be_saved(self):
        yacht = Product.objects.create(name="Yacht", price=Decimal("123456789012345678.90"))
        get_product(yacht.pk)
        cached = get_product(yacht.pk)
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

    @skipIf(CACHE == "down", "Django's cache has no fallback")
    def test_djangos_cache_works_on_the_same_server(self):
        cache.set("page", {"any": "value"})
        self.assertEqual(cache.get("page"), {"any": "value"})


class NeverCommitted(TestCase):
    def test_a_test_case_sees_its_own_rows(self):
        mug = Product.objects.create(name="Mug", price=Decimal("6.50"))
        self.assertEqual(get_product(mug.pk).name, "Mug")


class Files(SimpleTestCase):
    def test_the_helper_has_at_most_30_lines(self):
        self.assertLessEqual(len(Path("after/cached.py").read_text().splitlines()), 30)

    def test_each_group_has_the_sql_that_its_key_names(self):
        for group in tomllib.loads(Path("after/forebay.toml").read_text())["group"]:
            sql = re.sub(r"\$\d+", "%s", group["load"].strip())
            self.assertIn(f"_{crc32(sql.encode()):08x}:", group["key"])
