"""Helpers for the tests and the agent."""

import time

from psycopg.conninfo import conninfo_to_dict

import forebay

# Forebay learns at a limited rate. Only a failing test waits this long.
WARM_UP_SECONDS = 120


def django_database(url, cache, **options):
    """Returns an entry of DATABASES: Forebay's backend if `cache` is a URL, and else Django's."""
    params = conninfo_to_dict(url)
    return {
        "ENGINE": "forebay.django" if cache else "django.db.backends.postgresql",
        "FOREBAY": cache,
        "NAME": params.pop("dbname"),
        "OPTIONS": params | options,
    }


def hit(read):
    """Returns the result of `read()`, and whether Forebay has answered all its queries."""
    before = forebay.counters()
    result = read()
    after = forebay.counters()
    return result, after["hits"] > before["hits"] and after["bypasses"] == before["bypasses"]


def warm_up(reads):
    """Repeats the named reads together, so that Forebay learns them in few rounds.

    Returns each read's result from the cache.
    """
    results = {}
    deadline = time.monotonic() + WARM_UP_SECONDS
    while missing := [name for name in reads if name not in results]:
        assert time.monotonic() < deadline, f"these reads never hit: {missing}"
        for name in missing:
            result, is_hit = hit(reads[name])
            if is_hit:
                results[name] = result
        time.sleep(0.05)
    return results


def cached(read):
    return warm_up({"read": read})["read"]
