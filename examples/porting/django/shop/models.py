from django.db import models


class Brand(models.Model):
    name = models.TextField()


class Product(models.Model):
    brand = models.ForeignKey(Brand, models.CASCADE, null=True)
    name = models.TextField()
    price = models.DecimalField(max_digits=20, decimal_places=2)
    details = models.JSONField(default=dict)
    created = models.DateTimeField(auto_now_add=True)
