"""A TCP relay on loopback with the delays of a network.

usage: relay.py PORT TARGET_PORT ROUND_TRIP_MS

Bytes take half a round trip in each direction. The kernel accepts a connection at once, so the relay holds a client's first bytes for one
more round trip, which the TCP handshake would take. It suits a few connections with small messages.
"""

import heapq
import itertools
import select
import socket
import statistics
import sys
import time
from contextlib import suppress
from pathlib import Path

from processes import Process, free_port

# A sleeping process wakes late, so the relay polls for the end of each delay.
POLL_S = 0.0005


def without_nagle(wire: socket.socket) -> socket.socket:
    wire.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return wire


def serve(port: int, target: int, round_trip_s: float) -> None:
    listener = socket.create_server(("127.0.0.1", port))
    print("listening", flush=True)
    # For each socket that is read: where its bytes go, and from when on. Python closes a socket with its last reference.
    routes: dict[socket.socket, tuple[socket.socket, float]] = {}
    # Due time, order of arrival, receiver, and the bytes: none for the end of the stream.
    delayed: list[tuple[float, int, socket.socket, bytes]] = []
    order = itertools.count()
    while True:
        # select waits for microseconds; poll and epoll round up to a millisecond.
        wait_s = max(0, delayed[0][0] - POLL_S - time.monotonic()) if delayed else None
        for wire in select.select([listener, *routes], [], [], wait_s)[0]:
            now = time.monotonic()
            if wire is listener:
                client = without_nagle(listener.accept()[0])
                server = without_nagle(socket.create_connection(("127.0.0.1", target)))
                routes |= {client: (server, now + round_trip_s), server: (client, now)}
                continue
            data = b""
            with suppress(ConnectionError):
                data = wire.recv(65536)
            receiver, connected = routes[wire] if data else routes.pop(wire)
            heapq.heappush(delayed, (max(now, connected) + round_trip_s / 2, next(order), receiver, data))
        while delayed and delayed[0][0] <= time.monotonic():
            _, _, receiver, data = heapq.heappop(delayed)
            with suppress(OSError):
                if data:
                    receiver.sendall(data)
                else:
                    receiver.shutdown(socket.SHUT_WR)


class Relay(Process):
    """A relay on a free port, in a process of its own."""

    def __init__(self, folder: Path, target: int, round_trip_ms: float):
        self.port = free_port()
        super().__init__([sys.executable, __file__, str(self.port), str(target), str(round_trip_ms)],
                         folder / f"relay{self.port}.log", folder)
        self.wait_for("listening")


def measured_round_trip_ms(folder: Path, round_trip_ms: float) -> float:
    """The median time of one byte through a relay and back, with nothing else on its way."""
    with socket.create_server(("127.0.0.1", 0)) as listener, Relay(folder, listener.getsockname()[1], round_trip_ms) as relay:
        listener.settimeout(10)
        with socket.create_connection(("127.0.0.1", relay.port), 10) as client, listener.accept()[0] as server:
            server.settimeout(10)
            times: list[float] = []
            for _ in range(21):
                begun = time.monotonic()
                client.sendall(b".")
                server.sendall(server.recv(1))
                client.recv(1)
                times.append((time.monotonic() - begun) * 1000)
    return statistics.median(times)


if __name__ == "__main__":
    serve(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]) / 1000)
