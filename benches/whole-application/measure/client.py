"""Sends commands to a node, without an adapter."""

import socket
from typing import Self

from cases.servers import HOST, Node
from cases.tap import array, read_frame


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
