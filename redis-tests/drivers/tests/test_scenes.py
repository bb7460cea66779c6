"""Each program gives the same answers through a port as directly, and its repeated reads hit."""

from functools import cache, partial
from itertools import takewhile

import pytest
from harness.programs import PROGRAMS
from harness.scenes import Source, step
from launcher import eventually

NAMES = [pytest.param(name, marks=[] if each.is_quick else [pytest.mark.long]) for name, each in PROGRAMS.items()]
# More than a port needs to learn a query.
REPEATS = 5


@cache
def direct_answers(name, url):
    with PROGRAMS[name].connect(url) as session:
        answers = [session.ask(each) for each in PROGRAMS[name].scene]
    for each, answer in zip(PROGRAMS[name].scene, answers, strict=True):
        assert each.expected in answer, each.request
        assert answer.startswith("error") == each.expected.startswith("error"), (each.request, answer)
    return answers


def await_hits(port, session, reads):
    """Repeats the reads in rounds, so that the port learns all of them at once."""
    missing = dict(reads)

    def another_has_hit():
        before = len(missing)
        for read, expected in list(missing.items()):
            answer, is_hit = port.counted(partial(session.ask, read))
            assert answer == expected, f"{read.request} from {'the cache' if is_hit else 'Postgres'}"
            if is_hit:
                del missing[read]
        return len(missing) < before

    try:
        while missing:
            eventually("hits", another_has_hit)
    except TimeoutError as error:
        pytest.fail("\n".join([f"{error} of these reads:", *(str(read.request) for read in missing)]), pytrace=False)


@pytest.mark.parametrize("name", NAMES)
def test_scene(name, port, direct_url):
    program = PROGRAMS[name]
    steps = list(zip(program.scene, direct_answers(name, direct_url), strict=True))
    first_reads = list(takewhile(lambda pair: pair[0].source is Source.CACHE, steps))
    port.reset()
    with program.connect(port.url) as session:
        await_hits(port, session, first_reads)
        for each, expected in steps[len(first_reads) :]:
            if each.source is Source.CACHE:
                await_hits(port, session, [(each, expected)])
            elif each.source is Source.POSTGRES:
                for _ in range(REPEATS):
                    assert port.counted(partial(session.ask, each)) == (expected, False), each.request
            else:
                assert session.ask(each) == expected, each.request


@pytest.mark.parametrize("name", [name for name in PROGRAMS if name.startswith(("pgx", "pq"))])
def test_time_for_a_date_column_finds_the_same_day(name, port, direct_url):
    """In UTC, two of these times are on another day. The day that pgx sends depends on its mode."""
    times = ["2024-02-29T23:30:00-05:00", "2024-03-01T00:30:00+09:00", "2024-03-02T12:00:00Z"]
    reads = [step("query", "SELECT label FROM days WHERE day = $1", f"time:{time}") for time in times]
    with PROGRAMS[name].connect(direct_url) as session:
        answers = {read: session.ask(read) for read in reads}
    assert all("day 2024-" in answer for answer in answers.values())
    with PROGRAMS[name].connect(port.url) as session:
        await_hits(port, session, answers)
