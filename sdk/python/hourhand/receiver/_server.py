"""Serves a receiver on a port of its own."""

import signal
import socket
import sys
import threading
from contextlib import suppress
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
        threading.Thread(target=lambda: (endpoint.slots.close(), server.shutdown())).start()

    with Server((host.strip("[]"), int(port)), Request) as server:
        signal.signal(signal.SIGTERM, stop)
        signal.signal(signal.SIGINT, stop)
        print(f"receiving jobs at http://{host}:{server.server_address[1]}", file=sys.stderr, flush=True)
        server.serve_forever()
