"""The list of cases. A decorator adds a function to it."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from .stage import Stage

Value = TypeVar("Value")
Outage = Callable[[list[Stage]], None]


@dataclass(frozen=True)
class Case:
    rule: str
    name: str
    run: Callable[[Stage], None]


CASES: list[Case] = []
OUTAGES: list[Outage] = []


def case(function: Callable[[Stage], None]) -> None:
    CASES.append(Case(rule_of(function), function.__name__, function))


def case_for_each(*values: Value) -> Callable[[Callable[[Stage, Value], None]], None]:
    def add(function: Callable[[Stage, Value], None], value: Value) -> None:
        name = f"{function.__name__}[{value!r:.100}]"
        CASES.append(Case(rule_of(function), name, lambda stage: function(stage, value)))

    def add_all(function: Callable[[Stage, Value], None]) -> None:
        for value in values:
            add(function, value)

    return add_all


def outage(function: Outage) -> None:
    """Adds a case that stops the shared node. It runs after the others, for all variants at once."""
    OUTAGES.append(function)


def rule_of(function: Callable[..., None]) -> str:
    return function.__module__.rpartition(".")[2]
