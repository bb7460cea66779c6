"""psycopg2, which writes the parameters into the SQL."""

import io

import psycopg2.extras
from requests_of_scene import URL, serve, values

psycopg2.extras.register_uuid()
connection = psycopg2.connect(URL)
connection.autocommit = True
cursor = connection.cursor()


def query(sql, *parameters):
    cursor.execute(sql, values(parameters))
    rows = cursor.fetchall() if cursor.description else []
    rows = [[bytes(value) if isinstance(value, memoryview) else value for value in row] for row in rows]
    return cursor.statusmessage, [(*column, column.table_oid) for column in cursor.description or []], rows


def begin():
    connection.autocommit = False


def end(how):
    how()
    connection.autocommit = True


actions = {
    "query": query,
    "execute": query,
    "begin": begin,
    "commit": lambda: end(connection.commit),
    "rollback": lambda: end(connection.rollback),
    "copy-in": lambda sql, *row: cursor.copy_expert(sql, io.StringIO("\t".join(row))),
}
serve(actions, psycopg2.Error, lambda error: error.pgcode)
