"""psycopg 3."""

import sys

import psycopg
from requests_of_scene import URL, serve, values

mode = sys.argv[1]
options = {
    "unprepared": {"prepare_threshold": None},
    "prepared": {"prepare_threshold": 0},
    "binary": {},
    "literals": {"cursor_factory": psycopg.ClientCursor},
}
connection = psycopg.connect(URL, autocommit=True, **options[mode])


def query(sql, *parameters):
    cursor = connection.execute(sql, values(parameters), binary=mode == "binary")
    columns = [(*column, column.type_display) for column in cursor.description or []]
    return cursor.statusmessage, cursor.rowcount, columns, columns and cursor.fetchall()


def end(how):
    how()
    connection.autocommit = True


def copy_in(sql, *row):
    with connection.cursor().copy(sql) as copy:
        copy.write_row(row)


actions = {
    "query": query,
    "execute": query,
    "begin": lambda: connection.set_autocommit(False),
    "commit": lambda: end(connection.commit),
    "rollback": lambda: end(connection.rollback),
    "copy-in": copy_in,
}
serve(actions, psycopg.Error)
