"""The decisions that need no server."""

from datetime import date
from decimal import Decimal

import pytest
from psycopg.adapt import Transformer

from forebay._binding import Binding, Untranslatable, bind
from forebay._sql import Kind, classify


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("-- a\n /* b */ ((select 1))", Kind.READ),
        ("SELECT ';', \";\", $x$;$x$, E'\\';' /* ; */;", Kind.READ),
        ("SELECT 1; DELETE FROM t", Kind.SCRIPT),
        ("SELECT '\\'; DELETE FROM t; --'", Kind.SCRIPT),
        ("SELECT a$x$; DELETE FROM t; SELECT b$x$", Kind.SCRIPT),
        ("/* /* */ SELECT */ DELETE FROM t", Kind.OTHER),
        (";", Kind.NEUTRAL),
        ("; DELETE FROM t", Kind.SCRIPT),
        ("start transaction isolation level read committed, read only", Kind.NEUTRAL),
        ("BEGIN ISOLATION LEVEL REPEATABLE READ", Kind.STRICT_BEGIN),
        ("COMMIT AND CHAIN", Kind.COMMIT),
        ("COMMIT PREPARED 'x'", Kind.OTHER),
        ("SET search_path = a", Kind.OTHER),
    ],
)
def test_statement_is_classified(text, kind):
    assert classify(text) is kind


@pytest.mark.parametrize(
    ("value", "text", "oid"),
    [
        (7, "7", 23),
        (-(2**31), "-2147483648", 23),
        (2**31, "2147483648", 20),
        (2**63, "9223372036854775808", 1700),
        (Decimal(5), "5", 23),
        (1.5, "1.5", 1700),
        (float("inf"), "Infinity", 701),
        (True, "t", 16),
        (None, None, 0),
        ("it's \\", "it's \\", 0),
        (date(2020, 1, 2), "2020-01-02", 1082),
        (b"\x00\\'", "\\x005c27", 17),
        (b"", "\\x", 17),
        ([1, 2], "{1,2}", 1005),
    ],
)
def test_literal_has_the_type_of_its_spelling(value, text, oid):
    request = bind("SELECT %s", [value], Binding.CLIENT, Transformer())
    assert (request.sql, request.values, request.types) == (b"SELECT $1", [text], (oid,))


@pytest.mark.parametrize(
    "text",
    [
        "SELECT a, b FROM t ORDER BY %s",
        "SELECT a, b FROM t GROUP BY lower(a), (%s)",
        "SELECT DISTINCT ON (%s) a FROM t",
        "SELECT '%s'",
        "SELECT 1 -- %s",
        "SELECT a%s",
        "SELECT %s0",
        "SELECT %s.5",
        "SELECT $1, %s",
        "SELECT %s::text",
        "SELECT CAST(%s AS interval day)",
    ],
)
def test_literal_that_a_parameter_cannot_replace_is_not_offered(text):
    with pytest.raises(Untranslatable):
        bind(text, [-2], Binding.CLIENT, Transformer())


def test_literal_inside_a_sort_expression_is_offered():
    request = bind("SELECT a %% 2 FROM t ORDER BY coalesce(a, %s) LIMIT %s", [1, 2], Binding.CLIENT, Transformer())
    assert request.sql == b"SELECT a % 2 FROM t ORDER BY coalesce(a, $1) LIMIT $2"
