"""Reads and completes the text of queries. Only Prometheus itself parses them."""

import re

# A metric of Forebay or of YACE, or a recorded one, with its labels.
SELECTOR = re.compile(r"\b((?:forebay[_:]|aws_)[\w:]+)(?:\{([^}]*)\})?")


def metrics_in(query: str) -> set[str]:
    return {name for name, _ in SELECTOR.findall(query)}


def fixed_selectors_in(query: str) -> set[str]:
    """The selectors with only the labels that must equal a value."""
    equal = re.compile(r'\w+="[^"]*"')
    return {f"{name}{{{', '.join(equal.findall(labels))}}}" for name, labels in SELECTOR.findall(query)}


def variables_in(query: str) -> set[str]:
    return set(re.findall(r"\$(\w+)", query))


def filled(query: str, values: dict[str, str]) -> str:
    """Replaces Grafana's variables, as Grafana does."""
    return re.sub(r"\$(\w+)", lambda variable: values[variable[1]], query)
