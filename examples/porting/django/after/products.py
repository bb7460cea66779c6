from decimal import Decimal

from django.db.models import F
from shop.models import Product


def get_product(pk: int) -> Product:
    return Product.objects.select_related("brand").get(pk=pk)


def affordable(brand: int, budget: Decimal) -> list[Product]:
    return list(Product.objects.filter(brand=brand, price__lte=budget).order_by("price", "pk")[:10])


def count_products(brand: int) -> int:
    return Product.objects.filter(brand=brand).count()


def discount(pks: list[int], amount: Decimal) -> None:
    Product.objects.filter(pk__in=pks).update(price=F("price") - amount)
