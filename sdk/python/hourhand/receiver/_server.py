"""Serves a receiver on a port of its own."""

import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

from .._rules import require
from ._endpoint import Endpoint
from ._protocol import log

LISTEN = "127.0.0.1:7677"


def serve(endpoint: Endpoint, listen: str) -> None:
    host, _, port = listen.rpartition(":")
    require(host and port.isdecimal() and int(port) < 65536, f"expected an address such as {LISTEN}, got {listen!r}")

    class Server(ThreadingTCPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        allow_reuse_address = True
        request_queue_size = 1024

    class Request(BaseHTTPRequestHandler):
        # In seconds, for each read and write.
        timeout = 10

        def do_POST(self) -> None:
            # If the runner has gone, it repeats the request.
            with suppress(ConnectionError):
                answer = endpoint.answer(self.command, self.headers.get, self.rfile.read)
                self.send_response(answer.status)
                for name, value in answer.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(answer.body)

        do_GET = do_POST

        def log_message(self, format: str, *args: object) -> None:
            log.debug(format, *args)

    def stop(number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        received.append(number)
        threading.Thread(target=lambda: (endpoint.slots.close(), server.shutdown())).start()

    def leave() -> None:
        """A forked child, as in multiprocessing, must end at SIGTERM and must not hold the port."""
        server.socket.close()
        # Python 3.11 would have the child join its own thread at the end, and exit with 1.
        getattr(sys.modules["concurrent.futures.thread"], "_threads_queues", set[object]()).clear()
        for number in earlier:
            if signal.getsignal(number) is stop:
                signal.signal(number, earlier[number])
        unblock()

    received: list[int] = []
    with Server((host.strip("[]"), int(port)), Request) as server:
        earlier = {int(number): signal.signal(number, stop) for number in (signal.SIGTERM, signal.SIGINT)}
        if sys.platform != "win32":
            # A child would lose a signal that came before `leave`.
            block = partial(signal.pthread_sigmask, signal.SIG_BLOCK, earlier)
            unblock = partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, earlier)
            os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=leave)
        print(f"receiving jobs at http://{host}:{server.server_address[1]}", file=sys.stderr, flush=True)
        server.serve_forever()
    if callable(own := earlier[received[0]]) and own is not signal.default_int_handler:
        own(received[0], None)
