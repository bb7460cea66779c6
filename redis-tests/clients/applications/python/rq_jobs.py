"""The job queue rq, with a worker process that is restarted if it exits.

A fault can strand a job, also on Redis: rq then keeps it in the intermediate queue or in a
registry, and marks it as failed after more than a minute. No setting shortens that minute. So the
program checks that each job has its result or is still in one of these places, and that a stranded
job runs when it is queued again. A job runs twice only if a fault makes the producer add it twice.
"""

import rq
import workers
from parcels import deliver
from redis import Redis
from rounds import HOST, PORT, finish_round, is_over
from rq.job import Job
from workers import BATCH, SECONDS_PER_BATCH, eventually, until_it_succeeds

client = Redis(HOST, PORT)
queue = rq.Queue(connection=client)


def has_result(parcel: str) -> bool:
    result = Job.fetch(parcel, connection=client).return_value()
    assert result in (None, parcel), f"{parcel} has the result {result}"
    return result == parcel


def is_kept(parcel: str) -> bool:
    """True if rq can still find the job. The order of the reads is the order in which jobs move."""
    return (
        parcel in queue.intermediate_queue.get_job_ids()
        or parcel in queue.started_job_registry.get_job_ids()
        or parcel in queue.failed_job_registry.get_job_ids()
        or has_result(parcel)
    )


parcels: list[str] = []
finished: set[str] = set()
with workers.running("-m", "rq.cli", "worker", "--url", workers.URL):
    while not is_over():
        batch = [f"parcel-{len(parcels) + number}" for number in range(BATCH)]
        parcels += batch
        for parcel in batch:
            until_it_succeeds(queue.enqueue, deliver, parcel, job_id=parcel)
        # The worker runs the jobs in order.
        if eventually(SECONDS_PER_BATCH, has_result, batch[-1]):
            finish_round()
        # A job expires 500 s after its result, which can come later than the end of its batch.
        finished.update(parcel for parcel in set(parcels) - finished if until_it_succeeds(has_result, parcel))
    assert eventually(60, queue.is_empty), "the worker takes no jobs"
    for parcel in set(parcels) - finished:
        assert eventually(SECONDS_PER_BATCH, is_kept, parcel), f"{parcel} is lost"
        if eventually(1, has_result, parcel):
            finished.add(parcel)
    counts = workers.check_runs(parcels, finished)
    for parcel in set(parcels) - finished:
        queue.enqueue_job(Job.fetch(parcel, connection=client))
        assert eventually(SECONDS_PER_BATCH, has_result, parcel), f"{parcel} cannot run again"
print(f"rq {rq.VERSION}: {counts}")
