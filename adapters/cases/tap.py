"""A proxy between an agent and the node, with which a case watches, delays or answers commands."""

import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from io import BufferedIOBase

from .servers import HOST

# Gets a command's arguments. Returns a reply in RESP, or None to pass the command to the node.
Handler = Callable[[list[str]], bytes | None]


class Tap(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, node_port: int) -> None:
        super().__init__((HOST, 0), Relay)
        self.node_port = node_port
        self.url = f"redis://{HOST}:{self.server_address[1]}"
        self.handlers: dict[str, Handler] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    @contextmanager
    def intercept(self, command: str, handler: Handler) -> Iterator[None]:
        self.handlers[command] = handler
        try:
            yield
        finally:
            del self.handlers[command]

    @contextmanager
    def record(self, command: str, reply: bytes | None = None) -> Iterator[list[list[str]]]:
        """Collects the arguments of each call. With a reply, the node does not get the calls."""
        calls: list[list[str]] = []

        def handler(arguments: list[str]) -> bytes | None:
            calls.append(arguments)
            return reply

        with self.intercept(command, handler):
            yield calls


class Relay(socketserver.StreamRequestHandler):
    server: Tap
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError, EOFError), socket.create_connection((HOST, self.server.node_port)) as node:
            replies = node.makefile("rb")
            while True:
                request, (command, *arguments) = read_frame(self.rfile)
                handler = self.server.handlers.get(command.upper())
                reply = handler(arguments) if handler else None
                if reply is None:
                    node.sendall(request)
                    reply, _ = read_frame(replies)
                self.wfile.write(reply)


def read_frame(stream: BufferedIOBase) -> tuple[bytes, list[str]]:
    """Reads one frame of RESP2 or RESP3. Returns its bytes, and the bulk strings in it."""
    frame = stream.readline()
    if not frame:
        raise EOFError
    kind, size = frame[:1], frame[1:]
    strings: list[str] = []
    if kind in b"$=" and int(size) >= 0:
        body = stream.read(int(size) + 2)
        return frame + body, [body[:-2].decode()]
    if kind in b"*~%":
        for _ in range(int(size) * (2 if kind == b"%" else 1)):
            element, inner = read_frame(stream)
            frame += element
            strings += inner
    return frame, strings


def array(*strings: str) -> bytes:
    elements = (b"$%d\r\n%b\r\n" % (len(data), data) for data in map(str.encode, strings))
    return b"*%d\r\n%b" % (len(strings), b"".join(elements))
