import json
import logging
from typing import Any
from zlib import crc32

from django.db import connection
from psycopg import adapt, pq
from redis import RedisError
from shop.connections import redis

column_types: dict[str, list[int]] = {}  # Learned from the first run of each query, on Postgres.


def cached(name: str, *constants: object) -> Any:
    def read(execute: Any, sql: str, params: Any, many: bool, context: Any) -> None:
        cursor, group = context["cursor"], f"{name}_{crc32(sql.encode()):08x}"  # Changed SQL matches no old group.
        key = json.dumps([*params, *constants], default=lambda v: json.dumps(v.obj) if hasattr(v, "dumps") else str(v))
        try:
            if sql in column_types and not connection.in_atomic_block and (reply := redis.get(f"{group}:{key}")):
                decoder = adapt.Transformer(cursor.cursor)
                decoder.set_loader_types(column_types[sql], pq.Format.TEXT)
                rows = (decoder.load_sequence([t if t is None else t.encode() for t in r]) for r in json.loads(reply))
                cursor.fetchone, cursor.fetchmany = lambda: next(rows, None), lambda size: list(rows)
                return
        except RedisError as error:
            logging.getLogger(__name__).warning("%s: %s", group, error)
        logging.getLogger(__name__).debug("-- name: %s\n%s;", group, sql)  # Input for `groups suggest --sql`.
        execute(sql, params, many, context)
        column_types[sql] = [column.type_code for column in cursor.description or []]
    return connection.execute_wrapper(read)
