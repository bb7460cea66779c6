"""Records the queries of the two ORMs that use psycopg."""

import json

from psycopg.types.json import Json, Jsonb

executions = []


def capture(sql, parameters, cursor):
    """Keeps the statement that `cursor` has just run, with the texts that libpq has received."""
    result = cursor.pgresult
    rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    executions.append((sql, parameters, rows))


def record(orm, calls, run):
    for call_name, call in calls.items():
        executions.clear()
        run(call)
        [(sql, parameters, rows)] = executions
        if isinstance(parameters, dict):
            parameters = [parameters[it] for it in sorted(parameters, key=lambda it: sql.index(f"%({it})s"))]
        name = f"{orm}_{call_name}"
        key = f"{name}:{json.dumps(parameters, default=plain)}"
        print(json.dumps({"name": name, "sql": sql, "key": key, "rows": rows}, default=bytes.decode))


def plain(value):
    return value.obj if isinstance(value, Json | Jsonb) else str(value)
