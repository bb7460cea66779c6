"""Django. Each action is a request, so by default it has a new connection."""

import os
import sys
from datetime import datetime
from importlib import import_module

from django.db import close_old_connections, transaction
from requests_of_scene import serve

os.environ["DJANGO_MODE"] = sys.argv[1]
items = import_module("django_models").Item.objects


def get(id):
    return items.values().get(pk=id)


@transaction.atomic
def rename(name):
    return items.filter(pk=1).update(name=name)


@transaction.atomic
def rename_get_rollback(name):
    rename(name)
    item = get(1)
    transaction.set_rollback(True)
    return item


def as_request(action):
    def request(*arguments):
        result = action(*arguments)
        close_old_connections()
        return result

    return request


actions = {
    "get": get,
    "list": lambda *ids: list(items.filter(pk__in=ids).values()),
    "join": lambda time: list(items.filter(added__gt=datetime.fromisoformat(time)).values("price", "owner__name")),
    "get-in-transaction": transaction.atomic(get),
    "rename": rename,
    "rename-get-rollback": rename_get_rollback,
}
serve({name: as_request(action) for name, action in actions.items()})
