"""The requests that each program gets. README.md describes their format."""

from dataclasses import dataclass, replace
from enum import Enum, auto


class Source(Enum):
    """Where the answer of a step must come from."""

    ANY = auto()
    # The step is repeated until it hits.
    CACHE = auto()
    POSTGRES = auto()


@dataclass(frozen=True)
class Step:
    request: tuple[str, ...]
    # A part of the answer. It shows that the program has understood the request.
    expected: str = ""
    source: Source = Source.ANY


def step(*request: str, expected: str = "", source: Source = Source.ANY) -> Step:
    return Step(request, expected, source)


def read(expected: str, sql: str, *parameters: str) -> Step:
    return step("query", sql, *parameters, expected=expected, source=Source.CACHE)


def find(expected: str, condition: str, *parameters: str) -> Step:
    return read(expected, f"SELECT id, label FROM samples WHERE {condition} ORDER BY id", *parameters)


def name_is(name: str, source: Source, item: int = 1) -> Step:
    return step("query", "SELECT id, name FROM items WHERE id = $1", f"int:{item}", expected=name, source=source)


def rename(name: str) -> Step:
    return step("execute", "UPDATE items SET name = $1 WHERE id = 1", f"text:{name}")


def sees(*steps: Step) -> list[Step]:
    """The first read after a commit must see it, and a later one must hit again."""
    return [replace(each, source=source) for each in steps for source in (Source.ANY, Source.CACHE)]


ALL_TYPES = "SELECT * FROM samples WHERE id = $1"
EXPRESSIONS = """/* a comment */ WITH chosen AS (SELECT id, label, big FROM samples WHERE id >= $1 AND id <= $2) \
SELECT label, id, big AS "Größe", id + 1 AS next, count(*) OVER () FROM chosen ORDER BY 2"""
JOIN = "SELECT i.name, o.name AS owner FROM items i JOIN owners o ON o.id = i.owner_id WHERE i.id = $1 LIMIT $2"
BEGIN, COMMIT, ROLLBACK = step("begin"), step("commit"), step("rollback")
CACHE, POSTGRES = Source.CACHE, Source.POSTGRES

READS = [
    read("everyday", ALL_TYPES, "int:1"),
    read("extreme", ALL_TYPES, "int:2"),
    read("special", ALL_TYPES, "int:3"),
    read("nulls", ALL_TYPES, "int:4"),
    read("", ALL_TYPES, "int:5"),
    find("everyday", "big = $1", "int:42"),
    find("extreme", "small = $1", "int:-32768"),
    find("everyday", "double = $1", "float:0.1"),
    find("everyday", "exact = $1", "decimal:12.5"),
    find("everyday", "flag = $1", "bool:true"),
    find("extreme", "flag = $1", "bool:false"),
    find("everyday", "words = $1", "text:plain"),
    find("extreme", "words = $1", 'text:it\'s "ü" \\ 😀 $1 %s ?'),
    find("", "words = $1", "text:' OR '' = '"),
    find("extreme", "bounded = $1", "text:"),
    find("nulls", "words IS NOT DISTINCT FROM $1 AND id > 3", "null:"),
    find("everyday", "bytes = $1", "bytes:00ff5c"),
    find("everyday", "identifier = $1", "uuid:6ba7b810-9dad-11d1-80b4-00c04fd430c8"),
    find("everyday", "day = $1", "date:2024-02-29"),
    find("everyday", "instant > $1", "time:2024-02-29T12:00:00+05:30"),
    find("nulls", "id IN ($1, $2)", "int:1", "int:4"),
    find("special", "id IN ($1, $2, $3)", "int:2", "int:3", "int:7"),
    find("special", "id = ANY($1)", "ints:1,3"),
    find("extreme", "label = ANY($1)", "texts:extreme,other"),
    find("everyday", "single IN (1.5, 4.7)"),
    read("extreme", EXPRESSIONS, "int:1", "int:4"),
    read("Brien", JOIN, "int:2", "int:10"),
    read("4", "SELECT count(*) FROM samples"),
    name_is("kettle", CACHE),
    name_is("", CACHE, item=9),
]

DRIVER_SCENE = [
    *READS,
    step("query", "SELECT 42 AS answer", expected="42", source=POSTGRES),
    step("query", "SELECT label, random() < 2 AS low FROM samples WHERE id = 1", expected="everyday", source=POSTGRES),
    rename("committed"),
    *sees(name_is("committed", CACHE)),
    step("query", "UPDATE items SET name = $1 WHERE id = 1 RETURNING name", "text:returned", expected="returned"),
    *sees(name_is("returned", CACHE)),
    # A transaction hits until its first write.
    *(BEGIN, name_is("returned", CACHE), rename("undone"), name_is("undone", POSTGRES), ROLLBACK),
    *sees(name_is("returned", CACHE)),
    *(BEGIN, name_is("returned", CACHE), rename("kept"), COMMIT),
    *sees(name_is("kept", CACHE)),
    *(BEGIN, step("execute", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"), name_is("kept", POSTGRES), COMMIT),
    step("query", "SELECT missing FROM items WHERE id = $1", "int:1", expected="error 42703"),
    step("execute", "INSERT INTO items (id, name) VALUES ($1, 'twin')", "int:1", expected="error 23505"),
    name_is("kept", CACHE),
    # A failed transaction refuses a read that is in the cache.
    BEGIN,
    step("query", "SELECT 1 / (id - id) FROM items", expected="error 22012"),
    name_is("error 25P02", POSTGRES),
    ROLLBACK,
    name_is("kept", CACHE),
]

COPY_SCENE = [
    step("copy-in", "COPY items (id, name) FROM STDIN", "9", "copied"),
    *sees(name_is("copied", CACHE, item=9)),
]

ORM_SCENE = [
    step("get", "1", expected="kettle", source=CACHE),
    step("get", "2", expected="teapot", source=CACHE),
    step("list", "2", "3", expected="teapot", source=CACHE),
    step("list", "2", "4", "5", expected="teapot", source=CACHE),
    step("join", "2020-01-01T00:00:00Z", expected="Brien", source=CACHE),
    step("get-in-transaction", "1", expected="kettle", source=CACHE),
    step("rename", "committed"),
    *sees(step("get", "1", expected="committed")),
    step("rename-get-rollback", "undone", expected="undone"),
    *sees(step("get", "1", expected="committed")),
]
