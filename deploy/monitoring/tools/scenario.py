"""Input series for promtool. A scenario has three phases: healthy, faulty, and healthy again."""

from itertools import accumulate

# A phase has one sample a minute. It is longer than any alert's range and `for` together.
PHASE_MINUTES = 30


def gauge(healthy: float, faulty: float) -> list[float]:
    return [value for value in (healthy, faulty, healthy) for _ in range(PHASE_MINUTES)]


def steady(value: float) -> list[float]:
    return gauge(value, value)


def counter(healthy: float, faulty: float) -> list[float]:
    """A series that rises by these amounts in each minute."""
    return list(accumulate(gauge(healthy, faulty)))


def end_of_phase(phase: int) -> str:
    """The time of the last sample of a phase. Phases count from 1."""
    return f"{phase * PHASE_MINUTES - 1}m"
