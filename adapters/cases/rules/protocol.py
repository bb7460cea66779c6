"""The adapter uses digests, pauses and errors as the specification of FOREBAY.QUERY says."""

from ..case import case
from ..stage import READ, Stage, without_failure
from ..tap import array

LONGEST_TEXT = 64 * 1024


@case
def digest_replaces_the_text_after_a_hit(stage: Stage) -> None:
    def sends_digest() -> bool:
        item, connection = stage.cached_item()
        with stage.tap.record("FOREBAY.QUERY") as calls:
            connection.run(READ, item.id)
        return [call[0][0] for call in calls] == ["#"]

    assert without_failure(stage.agent, sends_digest)


@case
def error_of_the_origin_forgets_the_digest_and_is_no_failure(stage: Stage) -> None:
    def sends_text_again() -> bool:
        item, connection = stage.cached_item()
        with stage.tap.record("FOREBAY.QUERY", b"-ORIGINERR the query has failed\r\n") as calls:
            for _ in range(3):
                item.assert_read_from_postgres(connection)
        return [call[0].startswith("#") for call in calls] == [True, False, False]

    assert without_failure(stage.agent, sends_text_again)


@case
def text_is_not_offered_during_its_pause(stage: Stage) -> None:
    def is_offered_once() -> bool:
        item, connection = stage.cached_item()
        with stage.tap.record("FOREBAY.QUERY", array("bypass", "read", "600000", "it does not pay")) as calls:
            for _ in range(3):
                connection.run(f"SELECT name AS name_{item.id} FROM items WHERE id = $1", item.id)
        return len(calls) == 1

    assert without_failure(stage.agent, is_offered_once)


@case
def long_text_is_not_offered(stage: Stage) -> None:
    item, connection = stage.cached_item()
    with stage.tap.record("FOREBAY.QUERY") as calls:
        assert connection.run(f"{READ} /* {'x' * LONGEST_TEXT} */", item.id) == item.committed()
    assert not any(len(call[0]) > LONGEST_TEXT for call in calls)
