"""Translates psycopg's placeholders and Python values into the arguments of FOREBAY.QUERY.

Forebay must run the statement that Postgres would have got from the cursor. In any doubt, a
function here raises an error, and the read goes to Postgres.
"""

import re
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import Any, NamedTuple

from psycopg import postgres, pq
from psycopg.abc import Params, Transformer
from psycopg.adapt import PyFormat

from ._sql import MAX_TEXT_BYTES, MAX_TEXTS, tokens

UNKNOWN = 0
BOOL, BYTEA, INT4, INT8, NUMERIC = (postgres.types[name].oid for name in ("bool", "bytea", "int4", "int8", "numeric"))

_PLACEHOLDER = re.compile(r"%(?:\(([^)]+)\))?(.)")
_LITERAL = re.compile(
    r"""\ ?(?:
        (?P<integer> -?\d+ )
      | (?P<decimal> -?\d+ (?:\.\d+)? (?:[eE][-+]?\d+)? )
      | (?P<boolean> true | false )
      | (?: '(?P<plain> (?:[^']++|'')*+ )' | E'(?P<escaped> (?:[^'\\]++|''|\\\\)*+ )' ) (?: ::(?P<cast> .+ ) )?
    )""",
    re.VERBOSE | re.ASCII,
)
# A literal would merge with these neighbors, or take its unit from a cast: '1'::interval day.
_LITERAL_ONLY = re.compile(
    r"[\w.'\"$&]\$\d|\$\d++[\w.'\"$\[]|\binterval\s+(?:year|month|day|hour|minute|second)\b", re.IGNORECASE
)
_BEFORE_LIST_ITEM = frozenset("BY ON DISTINCT ALL ROLLUP CUBE SETS , ( -".split())


class Binding(Enum):
    SERVER = auto()
    """`Cursor` sends the values as parameters."""
    CLIENT = auto()
    """`ClientCursor` writes the values into the text, as literals."""
    RAW = auto()
    """`RawCursor` has Postgres' own placeholders."""


class Request(NamedTuple):
    sql: bytes
    values: list[str | None]
    types: tuple[int, ...]


class Template(NamedTuple):
    sql: bytes
    names: tuple[str | None, ...]
    """The name of each parameter, or None for a positional one."""


class Untranslatable(Exception):
    pass


def bind(text: str, params: Params | None, binding: Binding, transformer: Transformer) -> Request:
    if params is None:
        return Request(_encode(text), [], ())
    if binding is Binding.RAW:
        return _bind_parameters(_encode(text), _positional(params), transformer)
    template = _template(text, binding is Binding.CLIENT)
    if not template:
        raise Untranslatable
    if binding is Binding.CLIENT:
        return _bind_literals(template.sql, _in_order(params, template), transformer)
    return _bind_parameters(template.sql, _in_order(params, template), transformer)


def _encode(sql: str) -> bytes:
    encoded = sql.encode()
    if len(encoded) > MAX_TEXT_BYTES:
        raise Untranslatable
    return encoded


@lru_cache(MAX_TEXTS)
def _template(text: str, literals: bool) -> Template | None:
    names: list[str | None] = []

    def number(placeholder: re.Match[str]) -> str:
        name, letter = placeholder.groups()
        if placeholder[0] == "%%":
            return "%"
        if letter not in "st" or text[placeholder.end() : placeholder.end() + 1].isdigit():
            raise Untranslatable
        # Each literal gets its type from its own place, while a repeated parameter has one type.
        if name and name in names and not literals:
            return f"${names.index(name) + 1}"
        names.append(name)
        return f"${len(names)}"

    try:
        sql = _PLACEHOLDER.sub(number, text)
        if literals and names and not _parameters_equal_literals(sql, len(names)):
            return None
        return Template(_encode(sql), tuple(names))
    except Untranslatable:
        return None


def _parameters_equal_literals(sql: str, count: int) -> bool:
    """False if a placeholder is in quotes or in a comment, or is a position, as in `ORDER BY 2`."""
    parameters = []
    takes_positions = [False]  # for each level of parentheses
    previous = ""
    for token in tokens(sql):
        word = token[0].upper()
        starts_item = takes_positions[-1] and previous in _BEFORE_LIST_ITEM
        if token["unsure"]:
            return False
        if word == "(":
            takes_positions.append(starts_item or previous == "DISTINCT ON")
        elif word == ")" and len(takes_positions) > 1:
            takes_positions.pop()
        elif word in ("BY", "SELECT"):
            takes_positions[-1] = word == "BY"
        elif word[0] == "$" and word[1:].isdigit():
            if starts_item:
                return False
            parameters.append(int(word[1:]))
        previous = "DISTINCT ON" if (previous, word) == ("DISTINCT", "ON") else word
    return parameters == list(range(1, count + 1)) and not _LITERAL_ONLY.search(sql)


def _in_order(params: Params, template: Template) -> Sequence[Any]:
    if not isinstance(params, (tuple, list)) and isinstance(params, Mapping):
        return [params[name] for name in template.names]  # type: ignore[index]
    if len(params) != len(template.names) or any(template.names):
        raise Untranslatable
    return _positional(params)


def _positional(params: Params) -> Sequence[Any]:
    if not isinstance(params, (tuple, list)):
        raise Untranslatable
    return params


def _bind_parameters(sql: bytes, values: Sequence[Any], transformer: Transformer) -> Request:
    dumped = transformer.dump_sequence(values, [PyFormat.TEXT] * len(values))
    types = transformer.types or ()
    for value, oid in zip(values, types, strict=True):
        # psycopg may prefer a binary dumper with another type. The dumpers of `int` always agree.
        if value is not None and type(value) is not int and transformer.get_dumper(value, PyFormat.AUTO).oid != oid:
            raise Untranslatable
    return _request(sql, [None if value is None else str(value, "utf-8") for value in dumped], types)


def _bind_literals(sql: bytes, values: Sequence[Any], transformer: Transformer) -> Request:
    texts: list[str | None] = []
    types: list[int] = []
    for value in values:
        literal = "NULL" if value is None else transformer.as_literal(value).decode()
        # A cast binds more tightly than a minus sign: -1::text is -(1::text).
        if literal.startswith((" -", "-")) and b"$%d::" % (len(types) + 1) in sql:
            raise Untranslatable
        text, oid = _parse_literal(literal, transformer)
        texts.append(text)
        types.append(oid)
    return _request(sql, texts, tuple(types))


def _request(sql: bytes, texts: list[str | None], types: tuple[int, ...]) -> Request:
    if BYTEA in types:
        texts = [_as_hex(text) if oid == BYTEA else text for text, oid in zip(texts, types, strict=True)]
    return Request(sql, texts, types)


def _as_hex(text: str | None) -> str | None:
    """Without a connection, libpq writes bytes in the escape format. A value must have one key."""
    return None if text is None else "\\x" + pq.Escaping().unescape_bytea(text.encode()).hex()


def _parse_literal(literal: str, transformer: Transformer) -> tuple[str | None, int]:
    """Returns the value and the type that Postgres' parser would find."""
    if literal == "NULL":
        return None, UNKNOWN
    match = _LITERAL.fullmatch(literal)
    if not match:
        raise Untranslatable
    if text := match["integer"]:
        return text, INT4 if -(2**31) <= int(text) < 2**31 else INT8 if -(2**63) <= int(text) < 2**63 else NUMERIC
    if text := match["decimal"]:
        return text, NUMERIC
    if text := match["boolean"]:
        return text[0], BOOL
    text = match["plain"] if match["escaped"] is None else match["escaped"].replace("\\\\", "\\")
    return text.replace("''", "'"), transformer.adapters.types.get_oid(match["cast"]) if match["cast"] else UNKNOWN
