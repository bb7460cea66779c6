"""A TCP proxy that delays each request, as a network does: delay_line.py PORT TARGET SECONDS"""

import socket
import sys
import time
from contextlib import suppress
from threading import Thread

HOST = "127.0.0.1"
PIECE_BYTES = 1 << 18


def serve(port: int, target: int, delay: float) -> None:
    with socket.create_server((HOST, port), backlog=1024) as listener:
        while True:
            Thread(target=relay, args=(listener.accept()[0], target, delay), daemon=True).start()


def relay(client: socket.socket, target: int, delay: float) -> None:
    """Requests take the whole delay, because most are one piece."""
    with suppress(OSError), client, socket.create_connection((HOST, target)) as server:
        for side in (client, server):
            side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        replies = Thread(target=copy, args=(server, client, 0), daemon=True)
        replies.start()
        copy(client, server, delay)
        replies.join()


def copy(source: socket.socket, sink: socket.socket, delay: float) -> None:
    with suppress(OSError):
        while piece := source.recv(PIECE_BYTES):
            if delay:
                time.sleep(delay)
            sink.sendall(piece)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


if __name__ == "__main__":
    serve(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))
