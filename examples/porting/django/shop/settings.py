import os
import sys
from pathlib import Path

# Selects before/products.py or after/products.py.
sys.path.append(str(Path(__file__).parent.parent / os.environ["SHOP_VERSION"]))

INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
# Django connects even for a cached read, so requests reuse their connection.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "CONN_MAX_AGE": 600}}

REDIS_URL = os.environ["REDIS_URL"] + "?socket_connect_timeout=1&socket_timeout=5"
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS_URL}}
