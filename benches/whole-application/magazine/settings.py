"""The settings of `wagtail start`, for production, and django-cachalot if CACHALOT_URL is set."""

import os
from typing import Any
from urllib.parse import urlsplit

SECRET_KEY = "only for the benchmark"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "magazine.urls"
TIME_ZONE = "UTC"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
# The benchmark generates the migrations, and keeps them with the content.
MIGRATION_MODULES = {"magazine": "magazine_migrations"}
STATIC_URL = "/static/"
MEDIA_URL = "/media/"
MEDIA_ROOT = os.environ["MEDIA_ROOT"]
WAGTAIL_SITE_NAME = "Magazine"
WAGTAILADMIN_BASE_URL = "http://localhost"
WAGTAIL_ENABLE_UPDATE_CHECK = False
WAGTAIL_GRAVATAR_PROVIDER_URL = None
# The users' sessions are part of the generated database, which is kept between runs.
SESSION_COOKIE_AGE = 10 * 365 * 24 * 3600

INSTALLED_APPS = [
    "magazine",
    "wagtail.api.v2",
    "wagtail.contrib.forms",
    "wagtail.contrib.redirects",
    "wagtail.contrib.routable_page",
    "wagtail.embeds",
    "wagtail.sites",
    "wagtail.users",
    "wagtail.snippets",
    "wagtail.documents",
    "wagtail.images",
    "wagtail.search",
    "wagtail.admin",
    "wagtail",
    "modelcluster",
    "taggit",
    "django_filters",
    "rest_framework",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.postgres",
    "django.contrib.staticfiles",
]

MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
    "wagtail.contrib.redirects.middleware.RedirectMiddleware",
]

TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ],
        },
    },
]

LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}

database_url = urlsplit(os.environ["DATABASE_URL"])
database: dict[str, Any] = {
    "ENGINE": "django.db.backends.postgresql",
    "HOST": database_url.hostname,
    "PORT": database_url.port,
    "USER": database_url.username,
    "NAME": database_url.path.removeprefix("/"),
    # With Django's default of 0, logins would take much of Postgres' CPU time, with any cache.
    "CONN_MAX_AGE": 600,
}
DATABASES = {"default": database}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}

if cachalot_url := os.environ["CACHALOT_URL"]:
    INSTALLED_APPS.append("cachalot")
    # Processes that don't share this cache would miss each other's writes.
    CACHES["cachalot"] = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": cachalot_url}
    CACHALOT_CACHE = "cachalot"
