"""Celery, with the server as broker and result backend. Results arrive by pub/sub.

Celery takes a task with a plain BRPOP, so it loses the task if the connection breaks before the
reply, also on Redis. A fault can also lose a result, or make Celery send or restore a task twice.
So the program checks that each result is right, and that faults affect only the tasks in progress.

Not the default: visibility_timeout is 10 s instead of an hour, and each attempt to send a task
uses a new connection.
"""

import importlib
import time

import celery
import workers
from celery.result import AsyncResult
from redis import Redis
from rounds import HOST, PORT, finish_round, is_over
from workers import BATCH, SECONDS_PER_BATCH, eventually, until_it_succeeds

# The worker looks for unacknowledged tasks every 100 s, whatever the visibility timeout is.
SECONDS_TO_RESTORE = 150

# This module reads the environment that the import of `workers` has set.
deliver = importlib.import_module("celery_worker").deliver
client = Redis(HOST, PORT)


def send(parcel: str) -> AsyncResult:
    # After an error, Celery's own retry can use a closed channel, and raises AttributeError.
    with deliver.app.connection_for_write() as connection:
        return deliver.apply_async([parcel], task_id=parcel, connection=connection, retry=False)


def has_result(parcel: str, result: AsyncResult, seconds: float) -> bool:
    try:
        value = until_it_succeeds(result.get, timeout=seconds, propagate=False)
    except celery.exceptions.TimeoutError:
        return False
    if isinstance(value, Exception):
        # The worker could not store the result, and has stored that error instead.
        assert workers.TOLERATED.search(f".{type(value).__name__}: {value}"), f"{parcel} has failed: {value}"
        return False
    assert value == parcel, f"{parcel} has the result {value}"
    return True


parcels: list[str] = []
finished: set[str] = set()
with workers.running("-m", "celery", "--app", "celery_worker", "worker"):
    while not is_over():
        batch = [f"parcel-{len(parcels) + number}" for number in range(BATCH)]
        parcels += batch
        results = [until_it_succeeds(send, parcel) for parcel in batch]
        deadline = time.monotonic() + SECONDS_PER_BATCH
        for parcel, result in zip(batch, results, strict=True):
            if has_result(parcel, result, max(0.1, deadline - time.monotonic())):
                finished.add(parcel)
        if finished.intersection(batch):
            finish_round()
    assert eventually(SECONDS_TO_RESTORE, lambda: not client.exists("celery", "unacked")), "tasks are left"
    finished |= {parcel for parcel in set(parcels) - finished if has_result(parcel, deliver.AsyncResult(parcel), 1)}
print(f"Celery {celery.__version__}: {workers.check_runs(parcels, finished)}")
