"""Prints results as Markdown, and progress to stderr."""

import sys
from collections.abc import Sequence


def print_table(title: str, rows: Sequence[dict[str, object]]) -> None:
    lines = [f"### {title}", "", f"| {' | '.join(rows[0])} |", "|---" * len(rows[0]) + "|"]
    lines += [f"| {' | '.join(map(str, row.values()))} |" for row in rows]
    print("\n".join(lines), end="\n\n", flush=True)


def progress(text: str) -> None:
    print(f"whole-application: {text}", file=sys.stderr, flush=True)


def milliseconds(seconds: float) -> str:
    return f"{seconds * 1e3:.2f} ms"


def microseconds(seconds: float) -> str:
    return f"{seconds * 1e6:.1f} µs"


def ratio(value: float, reference: float) -> str:
    return f"{value / reference:.2f}" if reference else ""


def percentile(values: Sequence[float], percent: int) -> float:
    return sorted(values)[(len(values) - 1) * percent // 100]
