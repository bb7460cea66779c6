"""Sends commands to a node."""

import socket
from io import BufferedIOBase
from typing import Self

from harness.servers import Node
from launcher import HOST


class Client:
    def __init__(self, node: Node) -> None:
        self.socket = socket.create_connection((HOST, node.port))
        self.replies = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.replies.close()
        self.socket.close()

    def call(self, *arguments: object) -> list[str]:
        """Returns the bulk strings of the reply."""
        self.socket.sendall(array(*map(str, arguments)))
        frame, strings = read_frame(self.replies)
        if frame.startswith(b"-"):
            raise RuntimeError(f"{arguments[0]}: {frame.decode().strip()}")
        return strings


def command(node: Node, *arguments: object) -> list[str]:
    with Client(node) as client:
        return client.call(*arguments)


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
