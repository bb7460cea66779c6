"""A WSGI application that reads while it loads, which is before uWSGI forks its workers."""

import os

from django.core.handlers.wsgi import WSGIHandler
from django.db import connection
from django.http import JsonResponse
from django.urls import path
from django_models import Item, Owner


def show(_, id):
    return JsonResponse({"id": Item.objects.get(pk=id).id, "worker": os.getpid()})


def get_or_create(_, name):
    owner, is_created = Owner.objects.get_or_create(name=name)
    return JsonResponse({"id": owner.id, "is_created": is_created})


def exists(_, name):
    try:
        return JsonResponse({"id": Owner.objects.get(name=name).id})
    except Owner.DoesNotExist:
        return JsonResponse({"id": None})


urlpatterns = [path("items/<int:id>", show), path("owners/<name>", exists), path("owners/<name>/new", get_or_create)]
application = WSGIHandler()

Item.objects.get(pk=1)
# Workers must not share a connection, with or without Forebay.
connection.close()
