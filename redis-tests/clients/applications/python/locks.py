"""redis-py's `lock()`, which uses SET NX and Lua scripts.

The lock never has two holders within a lease, and stays with its holder until it is released.

Not the default: the lease is 5 s. Without a lease, a lost reply would block the lock for ever.
"""

import collections
import threading
import time

import redis
from redis.exceptions import LockNotOwnedError
from redis.lock import Lock
from rounds import HOST, PORT, failed_sends, is_failure_of_the_server, repeat

WORKERS = 4
LEASE_SECONDS = 5

client = redis.Redis(HOST, PORT)
guard = threading.Lock()
# For each thread that holds the lock, the earliest time at which its lease can end.
holders: dict[int, float] = {}
counts: collections.Counter[str] = collections.Counter()


def hold(lock: Lock, lease_end: float) -> None:
    with guard:
        assert all(end < time.monotonic() for end in holders.values()), "the lock has two holders"
        holders[threading.get_ident()] = lease_end
        counts["held"] += 1
    try:
        lock.reacquire()
        lock.extend(1)
    finally:
        with guard:
            del holders[threading.get_ident()]


def try_lock() -> bool:
    lock = client.lock("lock:account", timeout=LEASE_SECONDS)
    lease_end = time.monotonic() + LEASE_SECONDS
    failures = failed_sends.of_this_thread()
    try:
        if not lock.acquire(blocking=False):
            return False
        hold(lock, lease_end)
        lock.release()
        return True
    except LockNotOwnedError:
        # A release that redis-py sends again finds the lock released.
        was_repeated = failed_sends.of_this_thread() > failures
        assert was_repeated or time.monotonic() > lease_end, "the lock was lost within its lease"
    except redis.RedisError as error:
        if not is_failure_of_the_server(error):
            raise
    with guard:
        counts["interrupted"] += 1
    return False


def take_turn(_number: int) -> None:
    deadline = time.monotonic() + 60
    while not try_lock():
        assert time.monotonic() < deadline, "the lock is never free"
        time.sleep(0.005)
    # Gives the other threads a chance.
    time.sleep(0.005)


repeat([take_turn] * WORKERS)
print(f"redis-py {redis.__version__}: lock held {counts['held']} times, {counts['interrupted']} turns interrupted")
