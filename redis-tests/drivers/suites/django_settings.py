"""The settings of Django's tests."""

import os

# Some tests expect this key.
SECRET_KEY = "django_tests_secret_key"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False

server = {key: os.environ[f"PG{key}"] for key in ("HOST", "PORT", "USER")}
# The node caches test_default, and only relays the connections to test_other.
DATABASES = {name: {"ENGINE": "django.db.backends.postgresql", "NAME": name, **server} for name in ("default", "other")}
