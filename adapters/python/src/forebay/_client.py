"""Sends commands on redis-py's connections.

`redis.Redis` is not used, because its pool, retries and metrics cost as much as a hit.
"""

from collections import deque
from functools import partial
from typing import Any

import redis


class Client:
    """A pool of connections with one time limit. Any thread may use it."""

    def __init__(self, options: dict[str, Any], timeout: float) -> None:
        options = options | {
            "socket_timeout": timeout,
            "socket_connect_timeout": timeout,
            "decode_responses": False,
            "protocol": 2,
        }
        self._new_connection = partial(options.pop("connection_class", redis.Connection), **options)
        # This opens no socket, but it reports a misspelled option before the first request.
        self._idle = deque([self._new_connection()])

    def call(self, *arguments: bytes) -> Any:
        request = b"*%d\r\n" % len(arguments) + b"".join([b"$%d\r\n%b\r\n" % (len(a), a) for a in arguments])
        try:
            return self._exchange(self._idle.pop(), request)
        except IndexError:
            pass
        except redis.ConnectionError:
            # The node may have restarted since the last call. All commands can be repeated.
            self.drop_connections()
        return self._exchange(self._new_connection(), request)

    def drop_connections(self) -> None:
        """Also safe after a fork, because redis-py shuts down only its own process' sockets."""
        self._idle.clear()

    def _exchange(self, connection: Any, request: bytes) -> Any:
        try:
            connection.send_packed_command([request], check_health=False)
            reply = connection.read_response()
        except redis.ResponseError:
            self._idle.append(connection)
            raise
        self._idle.append(connection)
        return reply
