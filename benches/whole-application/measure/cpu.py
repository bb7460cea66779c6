"""The CPU time of a server, from Linux' /proc."""

import os
from contextlib import suppress
from pathlib import Path

# Positions in /proc/PID/stat, counted after the name. The times are those of the process and of
# its exited children, in user and in kernel mode.
PARENT = 1
TIMES = slice(11, 15)
TICKS_A_SECOND = os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid: int) -> float:
    """Covers the process and all its children, including those that have exited."""
    while True:
        own = ticks(stat(pid))
        children = sum(cpu_seconds_of_children(pid).values())
        # The time of a child that has exited meanwhile has moved to its parent.
        if ticks(stat(pid)) == own:
            return own / TICKS_A_SECOND + children


def cpu_seconds_of_children(pid: int) -> dict[int, float]:
    children = {child: fields for child, fields in all_stats().items() if int(fields[PARENT]) == pid}
    return {child: ticks(fields) / TICKS_A_SECOND for child, fields in children.items()}


def busy_seconds(pid: int, only_main_thread: bool) -> float:
    """The time for which the threads of a process and of its children have run, or have waited for a core."""
    processes = [pid, *cpu_seconds_of_children(pid)]
    threads = (thread for own in processes for thread in Path(f"/proc/{own}/task").iterdir())
    counted = [Path(f"/proc/{pid}")] if only_main_thread else threads
    return sum(sum(map(int, (thread / "schedstat").read_text().split()[:2])) for thread in counted) / 1e9


def all_stats() -> dict[int, list[str]]:
    stats = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(FileNotFoundError, ProcessLookupError):
            stats[int(name)] = stat(int(name))
    return stats


def stat(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def ticks(fields: list[str]) -> int:
    return sum(map(int, fields[TIMES]))
