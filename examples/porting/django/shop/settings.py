import os
import sys
from importlib import import_module
from pathlib import Path

# Selects the modules of before/ or after/.
sys.path.append(str(Path(__file__).parent.parent / os.environ["SHOP_VERSION"]))

INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = import_module("databases").DATABASES
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ["REDIS_URL"]}}
