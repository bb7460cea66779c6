"""The counters of this process."""

import os
import threading
from typing import Literal, get_args

Counter = Literal["hits", "bypasses", "failures", "comparisons", "differences"]

_lock = threading.Lock()
_counts: dict[Counter, int] = dict.fromkeys(get_args(Counter), 0)


def counters() -> dict[Counter, int]:
    """Returns the counts of all connections since this process started."""
    with _lock:
        return dict(_counts)


def count(counter: Counter) -> None:
    with _lock:
        _counts[counter] += 1


def _reset() -> None:
    global _lock, _counts
    _lock = threading.Lock()
    _counts = dict.fromkeys(_counts, 0)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset)
