"""Prints the SQL that Django emits. It connects with PGHOST, PGPORT, PGUSER and PGDATABASE.

django_sql.py schema    the migration; needs an empty database
django_sql.py calls     one JSON line for each call; needs the rows, and rolls its writes back
"""

import json
import os
import sys

import django
from django.apps import apps
from django.conf import settings
from django.contrib.postgres.operations import CITextExtension, CreateCollation
from django.db import connection, transaction
from django.db.migrations import RunSQL
from django.db.migrations.autodetector import MigrationAutodetector
from django.db.migrations.graph import MigrationGraph
from django.db.migrations.questioner import MigrationQuestioner
from django.db.migrations.state import ProjectState

FUNCTION = """CREATE FUNCTION published_count(author bigint) RETURNS bigint LANGUAGE sql STABLE
AS $$ SELECT count(*) FROM blog_article WHERE author_id = author AND status = 'published' $$"""


def print_schema() -> None:
    """Runs the steps of makemigrations and sqlmigrate, without a migration file."""
    detector = MigrationAutodetector(
        ProjectState(), ProjectState.from_apps(apps), MigrationQuestioner(specified_apps={"blog"})
    )
    [migration] = detector.changes(MigrationGraph())["blog"]
    collation = CreateCollation("case_insensitive", "und-u-ks-level2", provider="icu", deterministic=False)
    migration.operations = [CITextExtension(), collation, *migration.operations, RunSQL(FUNCTION)]
    with connection.schema_editor(collect_sql=True) as editor:
        # Django looks the collation up, to decide whether the column can have an index for LIKE.
        with connection.schema_editor() as temporary:
            collation.create_collation(temporary)
        migration.apply(ProjectState(), editor, collect_sql=True)
        transaction.set_rollback(True)
    print("\n".join(editor.collected_sql))


def print_calls() -> None:
    from blog.calls import CALLS  # Models can be imported only after django.setup().

    with transaction.atomic():
        for name, call in CALLS.items():
            connection.queries_log.clear()
            call()
            [query] = connection.queries
            print(json.dumps({"name": name, "sql": query["sql"]}))
        transaction.set_rollback(True)


if __name__ == "__main__":
    if sys.argv[1:] not in (["schema"], ["calls"]):
        sys.exit(__doc__)
    settings.configure(
        DEBUG=True,
        INSTALLED_APPS=["blog"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}},
    )
    django.setup()
    if sys.argv[1] == "schema":
        print_schema()
    else:
        print_calls()
