"""Worker processes and checks for the job queues rq and Celery."""

import collections
import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator

import redis
from rounds import DIRECTORY, HOST, PORT, is_failure_of_the_server

URL = f"redis://{HOST}:{PORT}"
DELIVERED = DIRECTORY / "delivered"
LOG = DIRECTORY / "workers.log"
BATCH = 5

# A power failure can affect the job that is in progress. The other tests inject at most four faults,
# and each can affect the batch that is in progress.
MOST_AFFECTED = int(os.environ.get("POWER_FAILURES", 4 * BATCH))

# After this time, the producer leaves a batch to the final check.
SECONDS_PER_BATCH = 10

# The last line of a traceback.
LOGGED_ERROR = re.compile(r"^redis\.exceptions\..*", re.MULTILINE)
# Besides faults: redis-py handles NoScriptError, and replaces ExecAbortError with its cause.
TOLERATED = re.compile(r"\.(Connection|Timeout|ClusterDown|TryAgain|Watch|NoScript|ExecAbort)Error|UNSURE|NOREPLICAS")

os.environ |= {"REDIS_URL": URL, "DELIVERED": str(DELIVERED)}


def until_it_succeeds[T](step: Callable[..., T], *arguments: object, **options: object) -> T:
    """Repeats a step that fails because of a fault."""
    while True:
        try:
            return step(*arguments, **options)
        except Exception as error:
            # Celery wraps the errors of redis-py.
            cause: BaseException | None = error
            while cause and not isinstance(cause, redis.RedisError):
                cause = cause.__cause__
            if not cause or not is_failure_of_the_server(cause):
                raise
            time.sleep(0.05)


def eventually(seconds: float, holds: Callable[..., object], *arguments: object) -> bool:
    """Returns False if the condition does not hold in time."""
    deadline = time.monotonic() + seconds
    while not until_it_succeeds(holds, *arguments):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True


@contextlib.contextmanager
def running(*arguments: str) -> Iterator[None]:
    """Runs Python with these arguments, and restarts it if it exits. Checks its log at the end."""
    has_ended = threading.Event()
    supervisor = threading.Thread(target=_supervise, args=(arguments, has_ended))
    supervisor.start()
    try:
        yield
    finally:
        has_ended.set()
        supervisor.join()
        unexpected = {line for line in LOGGED_ERROR.findall(LOG.read_text()) if not TOLERATED.search(line)}
        assert not unexpected, f"a worker has logged {unexpected}"


def _supervise(arguments: tuple[str, ...], has_ended: threading.Event) -> None:
    folder = pathlib.Path(__file__).parent
    with open(LOG, "a") as log:
        while not has_ended.is_set():
            process = subprocess.Popen(
                [sys.executable, *arguments], cwd=folder, stdout=log, stderr=log, process_group=0
            )
            while not has_ended.wait(0.1) and process.poll() is None:
                pass
            # The group includes the worker's child processes.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def check_runs(parcels: list[str], finished: set[str]) -> str:
    """Compares the jobs and their results with the runs that the workers have recorded."""
    runs = collections.Counter(DELIVERED.read_text().splitlines())
    assert finished <= runs.keys() <= set(parcels), "a result has no run, or a run has no job"
    unfinished, repeated = len(parcels) - len(finished), runs.total() - len(runs)
    counts = f"{len(parcels)} jobs, {unfinished} without a result, {len(parcels) - len(runs)} never ran"
    counts += f", {repeated} extra runs"
    assert max(unfinished, repeated) <= MOST_AFFECTED, counts
    return counts
