"""A hit has the rows, the types and the description of columns that the plain driver returns."""

from ..agent import Parameter
from ..case import case, case_for_each
from ..stage import READ, Stage

ALL_TYPES = "SELECT * FROM samples WHERE id = $1"
BY_TEXT = "SELECT id, words FROM samples WHERE words = $1"
EXPRESSIONS = """/* a comment */ WITH chosen AS (SELECT id, big FROM samples WHERE id >= $1 AND id <= $2)
    SELECT id, id, big AS "Größe", id + 1, count(*) OVER () FROM chosen ORDER BY 1"""

READS: list[tuple[str, list[Parameter]]] = [
    (ALL_TYPES, [1]),  # everyday values
    (ALL_TYPES, [2]),  # extreme values
    (ALL_TYPES, [3]),  # NaN, infinity and -0
    (ALL_TYPES, [4]),  # NULLs
    (ALL_TYPES, [5]),  # no row
    (BY_TEXT, ["plain"]),
    (BY_TEXT, ['it\'s "ü" \\ 😀\n\t$1 %s']),
    (BY_TEXT, ["' OR '' = '"]),
    (BY_TEXT, [""]),
    (BY_TEXT, [None]),
    (EXPRESSIONS, [1, 4]),
    ("SELECT count(*) FROM samples", []),
]

# The node learns a query after a few equal calls.
CALLS_TO_LEARN = 5


@case
def hits_equal_the_answers_of_the_plain_driver(stage: Stage) -> None:
    connection = stage.agent.connect()
    # The node then learns all queries in one round.
    for sql, parameters in READS * CALLS_TO_LEARN:
        connection.run(sql, *parameters)
    for sql, parameters in READS:
        connection.await_hit(stage.plain.run(sql, *parameters), sql, *parameters)


@case
def volatile_read_is_never_cached(stage: Stage) -> None:
    item, connection = stage.cached_item()
    before = stage.agent.counters()
    answers = {str(connection.run("SELECT random() FROM items WHERE id = $1", item.id)) for _ in range(10)}
    assert len(answers) == 10
    assert stage.agent.counters().hits == before.hits


@case_for_each((READ, "not a number"), ("SELECT no_such_column FROM items WHERE name = $1", "old"))
def error_equals_that_of_the_plain_driver(stage: Stage, read: tuple[str, str]) -> None:
    item, connection = stage.cached_item()
    expected = stage.plain.attempt(*read)
    assert "error" in expected
    for _ in range(CALLS_TO_LEARN):
        answer = connection.attempt(*read)
        assert answer == expected, f"{answer} is not {expected}"
    item.await_hit(connection)
