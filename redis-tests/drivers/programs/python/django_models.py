"""Django's settings and models. DJANGO_MODE selects the options of the database."""

import os
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.db import models

url = urlsplit(os.environ["DATABASE_URL"])
login = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "PASSWORD": url.password, "NAME": url.path[1:]}
modes = {
    "literals": {},
    "parameters": {"OPTIONS": {"server_side_binding": True}, "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True},
    "pool": {"OPTIONS": {"pool": {"min_size": 1}}, "CONN_HEALTH_CHECKS": True},
    "role": {"OPTIONS": {"assume_role": url.username}, "TIME_ZONE": "Asia/Tokyo"},
}
database = {"ENGINE": "django.db.backends.postgresql", **login, **modes[os.environ.get("DJANGO_MODE", "literals")]}
settings.configure(DATABASES={"default": database}, ROOT_URLCONF="django_site", ALLOWED_HOSTS=["*"], TIME_ZONE="UTC")
django.setup()


class Owner(models.Model):
    name = models.TextField(unique=True)

    class Meta:
        app_label = "shop"
        db_table = "owners"


class Item(models.Model):
    owner = models.ForeignKey(Owner, models.DO_NOTHING)
    name = models.TextField()
    price = models.DecimalField(max_digits=6, decimal_places=2)
    added = models.DateTimeField()
    details = models.JSONField(null=True)

    class Meta:
        app_label = "shop"
        db_table = "items"
        ordering = ["id"]
