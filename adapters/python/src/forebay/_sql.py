"""Splits SQL into tokens, and tells from a statement's first words how it affects caching."""

import re
from collections.abc import Iterator
from enum import Enum, auto

# These two bound the memory that remembered texts take.
MAX_TEXTS = 4096
MAX_TEXT_BYTES = 64 * 1024


class Kind(Enum):
    READ = auto()
    """A SELECT or WITH. Only Forebay can tell whether it has other effects."""
    WRITE = auto()
    NEUTRAL = auto()
    STRICT_BEGIN = auto()
    """Begins a transaction whose isolation level may not be READ COMMITTED."""
    COMMIT = auto()
    ROLLBACK = auto()
    OTHER = auto()
    """May write, and may change the session."""
    SCRIPT = auto()
    """Several statements, which may also commit one transaction and begin another."""


_KINDS = {
    **dict.fromkeys(["SELECT", "WITH"], Kind.READ),
    **dict.fromkeys(["INSERT", "UPDATE", "DELETE", "MERGE", "COPY"], Kind.WRITE),
    **dict.fromkeys(["SAVEPOINT", "RELEASE", "SHOW", ""], Kind.NEUTRAL),
    **dict.fromkeys(["BEGIN", "START"], Kind.STRICT_BEGIN),
    **dict.fromkeys(["COMMIT", "END"], Kind.COMMIT),
    **dict.fromkeys(["ROLLBACK", "ABORT"], Kind.ROLLBACK),
}
_PLAIN_BEGIN = frozenset("BEGIN START WORK TRANSACTION ISOLATION LEVEL READ COMMITTED ONLY WRITE , ;".split())

# A nested comment, an unclosed quote, and a backslash that only a setting can explain are "unsure".
_TOKEN = re.compile(
    r"""
      (?P<comment> --[^\n\r]* | /\* (?: [^*/] | \*(?!/) | /(?!\*) )*+ \*/ )
    | [eE]' (?: [^'\\] | \\. | '' )*+ '
    | ' (?: [^'\\] | \\(?!') | '' )*+ '
    | " [^"]* "
    | (?P<tag> \$ (?: [^\W\d]\w* )? \$ ) .*? (?P=tag)
    | [\w$]+
    | (?P<unsure> /\* | ['"] )
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)


def classify(text: str) -> Kind:
    if ";" in text and _is_script(text):
        return Kind.SCRIPT
    if text.startswith("SELECT "):
        return Kind.READ
    words = (token[0].upper() for token in tokens(text))
    kind = _KINDS.get(next((word for word in words if word not in ("(", ";")), ""), Kind.OTHER)
    if kind is Kind.STRICT_BEGIN and _PLAIN_BEGIN.issuperset(words):
        return Kind.NEUTRAL
    if kind in (Kind.COMMIT, Kind.ROLLBACK) and next(words, "") == "PREPARED":
        return Kind.OTHER
    return kind


def tokens(text: str) -> Iterator[re.Match[str]]:
    return (token for token in _TOKEN.finditer(text) if not token["comment"])


def _is_script(text: str) -> bool:
    ended = False
    for token in tokens(text):
        if token["unsure"] or (ended and token[0] != ";"):
            return True
        ended = token[0] == ";"
    return False
