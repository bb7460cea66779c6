import os
import sys
from pathlib import Path

# Selects the modules of before/ or after/.
sys.path.append(str(Path(__file__).parent.parent / os.environ["SHOP_VERSION"]))

INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
# PGHOST and PGPORT lead to Postgres before the port, and to a sidecar after it.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop"}}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ["REDIS_URL"]}}
