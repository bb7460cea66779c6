"""asyncpg, which uses the binary format."""

import asyncio
import sys

import asyncpg
from requests_of_scene import URL, serve, values

run = asyncio.new_event_loop().run_until_complete
connection = run(asyncpg.connect(URL, statement_cache_size=100 if sys.argv[1] == "prepared" else 0))
transactions = []


def begin():
    transactions.append(connection.transaction())
    run(transactions[-1].start())


actions = {
    "query": lambda sql, *parameters: [dict(row) for row in run(connection.fetch(sql, *values(parameters)))],
    "execute": lambda sql, *parameters: run(connection.execute(sql, *values(parameters))),
    "begin": begin,
    "commit": lambda: run(transactions.pop().commit()),
    "rollback": lambda: run(transactions.pop().rollback()),
    "copy-in": lambda _, id, name: run(
        connection.copy_records_to_table("items", records=[(int(id), name)], columns=["id", "name"])
    ),
}
serve(actions, asyncpg.PostgresError)
