from decimal import Decimal

from cached import cached
from django.db.models import F
from shop.models import Product


def get_product(pk: int) -> Product:
    with cached("product"):
        return Product.objects.select_related("brand").get(pk=pk)


def affordable(brand: int, budget: Decimal) -> list[Product]:
    with cached("affordable"):
        return list(Product.objects.filter(brand=brand, price__lte=budget).order_by("price", "pk")[:10])


def count_products(brand: int) -> int:
    with cached("count"):
        return Product.objects.filter(brand=brand).count()


def discount(pks: list[int], amount: Decimal) -> None:
    Product.objects.filter(pk__in=pks).update(price=F("price") - amount)
