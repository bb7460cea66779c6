"""Runs the statements of adapters/cases: one JSON request a line, and one JSON reply a line."""

import json
import os
import re
import sys
from contextlib import nullcontext

import psycopg

import forebay


def open_psycopg(url, cache):
    if cache:
        return forebay.Connection.connect(url, forebay=cache, autocommit=True)
    return psycopg.connect(url, autocommit=True)


def open_django(url, cache):
    import django
    from django.conf import settings
    from django.db.utils import ConnectionHandler
    from support import django_database

    if not settings.configured:
        settings.configure(USE_TZ=True)
        django.setup()
    return ConnectionHandler({"default": django_database(url, cache)})["default"]


class Agent:
    def __init__(self, open_connection):
        self.open_connection = open_connection
        self.connections = {}
        self.cache = os.environ["FOREBAY_URL"]
        if os.environ.get("FOREBAY_SHADOW") == "1":
            self.cache += "&shadow=1" if "?" in self.cache else "?shadow=1"

    def answer(self, request):
        try:
            return {"query": self.query, "copy": self.copy, "counters": self.counters}[request["op"]](request)
        except Exception as error:
            return {"error": str(error)}

    def query(self, request):
        sql, parameters = request["sql"], request.get("parameters") or None
        if parameters:
            sql = re.sub(r"\$\d+", "%s", sql.replace("%", "%%"))
        with forebay.uncached() if request.get("uncached") else nullcontext(), self.cursor(request) as cursor:
            cursor.execute(sql, parameters)
            rows = [] if cursor.description is None else cursor.fetchall()
            return {
                "columns": [list(column) for column in cursor.description or []],
                "rows": [[repr(value) for value in row] for row in rows],
                "count": cursor.rowcount,
            }

    def copy(self, request):
        with self.cursor(request) as cursor, cursor.copy(request["sql"]) as copy:
            copy.write(request["data"])
        return {}

    def counters(self, request):
        return forebay.counters()

    def cursor(self, request):
        plain = bool(request.get("plain"))
        key = request["connection"], plain
        if key not in self.connections:
            url = request.get("url") or os.environ["DATABASE_URL"]
            self.connections[key] = self.open_connection(url, None if plain else self.cache)
        return self.connections[key].cursor()


if __name__ == "__main__":
    variant = sys.argv[1] if len(sys.argv) > 1 else "default"
    agent = Agent({"default": open_psycopg, "django": open_django}[variant])
    for line in sys.stdin:
        print(json.dumps(agent.answer(json.loads(line))), flush=True)
