"""Serves a receiver on a port of its own."""

import faulthandler
import logging
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, NoReturn

from .._rules import require
from ._attempt import CANCEL_GRACE_S
from ._endpoint import Endpoint
from ._protocol import log

LISTEN = "127.0.0.1:7677"


class _Server(ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 1024
    # In seconds. A stop frees the port within this time.
    timeout = 0.05

    def __init__(self, host: str, port: int, endpoint: Endpoint) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.endpoint = endpoint
        self._has_timed_out = False
        super().__init__((host.strip("[]"), port), _Request)

    def handle_timeout(self) -> None:
        self._has_timed_out = True

    def free_port(self) -> None:
        """Accepts the connections that wait. After a reset, the runner could not know that their jobs have not run."""
        self.timeout = 0
        self._has_timed_out = False
        for _ in range(self.request_queue_size):
            self.handle_request()
            if self._has_timed_out:
                break
        self.socket.close()


class _Request(BaseHTTPRequestHandler):
    server: Any
    # In seconds, for each read and write.
    timeout = 10

    def do_POST(self) -> None:
        # If the runner has gone, it repeats the request.
        with suppress(ConnectionError):
            answer = self.server.endpoint.answer(self.command, self.headers.get, self.rfile.read)
            self.send_response(answer.status)
            for name, value in answer.headers.items():
                self.send_header(name, value)
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(answer.body)

    do_GET = do_HEAD = do_POST

    def log_message(self, format: str, *args: object) -> None:
        log.debug(format, *args)


class _StopSignals:
    """Takes the first SIGTERM or SIGINT. A second one ends the process at once."""

    def __init__(self, server: _Server) -> None:
        self.received: int | None = None
        self._server = server
        self._earlier = {int(number): signal.signal(number, self._take) for number in (signal.SIGTERM, signal.SIGINT)}
        if sys.platform != "win32":
            # A child would lose a signal that came before `_leave`.
            block = partial(signal.pthread_sigmask, signal.SIG_BLOCK, self._earlier)
            self._unblock = partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, self._earlier)
            os.register_at_fork(before=block, after_in_parent=self._unblock, after_in_child=self._leave)

    def call_own_handler(self) -> None:
        own = self.received and self._earlier[self.received]
        if callable(own) and own is not signal.default_int_handler:
            own(self.received or 0, None)

    def _take(self, number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        self.received = self.received or number

    def _leave(self) -> None:
        """A forked child, as in multiprocessing, must end at SIGTERM and must not hold the port."""
        self._server.socket.close()
        for number, handler in self._earlier.items():
            if signal.getsignal(number) == self._take:
                signal.signal(number, handler)
        self._unblock()


def serve(endpoint: Endpoint, listen: str) -> None:
    host, _, port = listen.rpartition(":")
    require(host and port.isdecimal() and int(port) < 65536, f"expected an address such as {LISTEN}, got {listen!r}")

    has_stopped = threading.Event()
    # The end of this block waits until each request has its answer.
    with _Server(host, int(port), endpoint) as server:
        signals = _StopSignals(server)
        if endpoint.hard_limit_s:
            threading.Thread(target=_guard, args=[endpoint, endpoint.hard_limit_s, has_stopped], daemon=True).start()
        print(f"receiving jobs at http://{host}:{server.server_address[1]}", file=sys.stderr, flush=True)

        while not signals.received and not endpoint.needs_restart.is_set():
            server.handle_request()

        endpoint.slots.close()
        server.free_port()
        print("the receiver stops after its running jobs", file=sys.stderr, flush=True)

    if endpoint.needs_restart.is_set():
        _exit_for_supervisor()
    has_stopped.set()
    signals.call_own_handler()


def _guard(endpoint: Endpoint, hard_limit_s: float, has_stopped: threading.Event) -> None:
    """A runaway regular expression keeps the GIL, and so stops all threads but that of faulthandler."""
    while not has_stopped.is_set():
        faulthandler.dump_traceback_later(hard_limit_s + CANCEL_GRACE_S, exit=True, file=2)
        has_stopped.wait(1)
    faulthandler.cancel_dump_traceback_later()


def _exit_for_supervisor() -> NoReturn:
    """A usual exit would wait for the function's thread."""
    log.error("the receiver exits, because a function has passed the hard limit: have a supervisor restart it")
    logging.shutdown()
    with suppress(OSError, ValueError):
        sys.stdout.flush()
    os._exit(1)
