"""The settings of Django's tests. With FOREBAY_URL, both databases use the adapter."""

import atexit
import os
from urllib.parse import urlsplit

import forebay

# Some tests expect this key.
SECRET_KEY = "django_tests_secret_key"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False

server = urlsplit(os.environ["DATABASE_URL"])
backend = {"ENGINE": "django.db.backends.postgresql"}
if cache_url := os.environ.get("FOREBAY_URL"):
    backend = {"ENGINE": "forebay.django", "FOREBAY": cache_url}
    atexit.register(lambda: print(f"counters: {forebay.counters()}"))

# The node caches test_default. The connections to test_other must bypass it.
DATABASES = {
    name: {"NAME": name, "HOST": server.hostname, "PORT": server.port, "USER": server.username, **backend}
    for name in ("default", "other")
}
