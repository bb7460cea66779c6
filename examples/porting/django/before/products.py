import logging
from collections.abc import Callable
from decimal import Decimal
from typing import Any
from uuid import uuid4

from django.core.cache import cache
from django.db import connection, transaction
from django.db.models import F
from django.db.models.signals import post_delete, post_save
from django.dispatch import receiver
from redis import RedisError
from shop.models import Brand, Product


def get_product(pk: int) -> Product:
    return cached(f"product:{pk}", lambda: Product.objects.select_related("brand").get(pk=pk))


def affordable(brand: int, budget: Decimal) -> list[Product]:
    products = Product.objects.filter(brand=brand, price__lte=budget).order_by("price", "pk")[:10]
    return cached(f"affordable:{brand}:{budget}", lambda: list(products), is_list=True)


def count_products(brand: int) -> int:
    return cached(f"count:{brand}", Product.objects.filter(brand=brand).count, is_list=True)


def discount(pks: list[int], amount: Decimal) -> None:
    Product.objects.filter(pk__in=pks).update(price=F("price") - amount)
    forget(pks)  # update() sends no signal.


def cached(key: str, query: Callable[[], Any], is_list: bool = False) -> Any:
    if not connection.in_atomic_block:
        try:
            # A write cannot name the lists that it affects, so all lists share one version.
            version = cache.get_or_set("lists", uuid4) if is_list else None
            return cache.get_or_set(key, query, timeout=300, version=version)
        except RedisError as error:
            logging.getLogger("cached").warning("%s: %s", key, error)
    return query()


@receiver([post_save, post_delete], sender=Product)
def product_changed(instance: Product, **_: object) -> None:
    forget([instance.pk])


@receiver(post_save, sender=Brand)
def brand_changed(instance: Brand, **_: object) -> None:
    forget(list(instance.product_set.values_list("pk", flat=True)))


def forget(pks: list[int]) -> None:
    keys = ["lists", *(f"product:{pk}" for pk in pks)]
    transaction.on_commit(lambda: cache.delete_many(keys), robust=True)
