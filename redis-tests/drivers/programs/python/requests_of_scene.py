"""Reads the requests of a scene, and prints the answers."""

import os
import sys
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

URL = os.environ["DATABASE_URL"]
TYPES = {
    "int": int,
    "float": float,
    "decimal": Decimal,
    "bool": lambda text: text == "true",
    "text": str,
    "null": lambda _: None,
    "bytes": bytes.fromhex,
    "uuid": UUID,
    "date": date.fromisoformat,
    "time": datetime.fromisoformat,
    "ints": lambda text: [int(each) for each in text.split(",")],
    "texts": lambda text: text.split(","),
}


def values(parameters):
    return [TYPES[kind](text) for kind, _, text in (parameter.partition(":") for parameter in parameters)]


def serve(actions, error_type=(), sqlstate=lambda error: error.sqlstate):
    for line in sys.stdin:
        action, *arguments = line.rstrip("\n").split("\t")
        try:
            print(repr(actions[action](*arguments)), flush=True)
        except error_type as error:
            print("error", sqlstate(error), repr(str(error)), flush=True)
