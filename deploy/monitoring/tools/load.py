"""A light load that moves the metrics: hits, misses, a herd, writes, commits and errors."""

import random
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack

from launcher import Failure

Command = list[str]

PAUSE_SECONDS = 0.1
TIMEOUT_SECONDS = 30
# The rows of deploy/postgres/shop.sql. Most reads ask for the first few products.
PRODUCTS, POPULAR, CUSTOMERS = 10_000, 50, 1000
# Large enough to fill the nodes, so that they evict.
VALUE = "x" * 65536


def run_load(ports: list[int], seconds: float, run_sql: Callable[[str], None]) -> None:
    try:
        with ExitStack() as stack:
            nodes = [stack.enter_context(socket.create_connection(("127.0.0.1", p), TIMEOUT_SECONDS)) for p in ports]
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                run_round(nodes)
                run_sql(f"UPDATE products SET price = price + 1 WHERE id = {random.randint(1, POPULAR)}")
                time.sleep(PAUSE_SECONDS)
    except OSError as error:
        raise Failure(f"A node stopped answering ({error}). Try again when the machine is less busy.") from error


def run_round(nodes: list[socket.socket]) -> None:
    """Sends a pipeline to each node. All pipelines begin with the same key, so that they share its load."""
    herd = ["GET", f"stock:{random.randint(1, PRODUCTS)}:north"]
    for node in nodes:
        node.sendall(b"".join(map(encoded, [herd, *commands(), ["ECHO", "end"]])))
    for node in nodes:
        replies = b""
        while not replies.endswith(b"$3\r\nend\r\n"):
            if not (received := node.recv(1 << 16)):
                raise ConnectionError("the connection was closed")
            replies += received


def commands() -> list[Command]:
    return [
        *(["GET", f"product:{random.randint(1, POPULAR)}"] for _ in range(30)),
        # Some of these products do not exist.
        *(["GET", f"product:{random.randint(1, PRODUCTS * 11 // 10)}"] for _ in range(4)),
        ["HGETALL", f"customer:{random.randint(1, CUSTOMERS)}"],
        ["SET", f"session:{random.getrandbits(32)}", "a", "EX", "2"],
        *(["SET", f"page:{random.getrandbits(32)}", VALUE] for _ in range(3)),
        ["INCRBY", "visits", random.choice(["1", "1", "1", "not a number"])],
    ]


def encoded(command: Command) -> bytes:
    return (f"*{len(command)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in command)).encode()
