"""A server that gives the answers of tests/clients/cases.json in turn, and records the requests."""

import json
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from types import SimpleNamespace


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def do_POST(self):
        server = self.server
        body = self.rfile.read(int(self.headers["Content-Length"]))
        request = SimpleNamespace(method=self.command, target=self.path, headers=self.headers, body=body, by=self)
        server.seen.append(request)
        answer = server.answers[min(len(server.seen), len(server.answers)) - 1]
        answer = answer(request) if callable(answer) else answer
        self.close_connection = isinstance(answer, str)
        if answer == "cut":
            self.wfile.write(b'HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{"id": "x"')
        elif answer == "hang":
            self.rfile.read()
        elif answer != "close":
            content = answer["text"] if "text" in answer else json.dumps(answer["json"])
            headers = answer.get("headers", {}) | {"Content-Length": len(content.encode())}
            head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
            self.wfile.write(f"HTTP/1.1 {answer['status']} Any\r\n{head}\r\n{content}".encode())

    do_GET = do_POST


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def handle_error(self, *_):
        pass

    def accept_all(self):
        with suppress(OSError):
            while True:
                self.process_request(*self.get_request())


class UnixServer(Server):
    address_family = socket.AF_UNIX


@contextmanager
def serving(*answers, tls=None, path=None):
    """An answer can also be a function of the request. With "refuse", the port is taken, but nothing listens."""
    with (UnixServer if path else Server)(path or ("127.0.0.1", 0), Handler, bind_and_activate=False) as server:
        server.server_bind()
        server.answers, server.seen = answers, []
        server.url = f"unix:{path}" if path else f"{'https' if tls else 'http'}://127.0.0.1:{server.server_address[1]}"
        if answers != ("refuse",):
            server.server_activate()
            if tls:
                server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
            threading.Thread(target=server.accept_all, daemon=True).start()
        try:
            yield server
        finally:
            with suppress(OSError):
                server.socket.shutdown(socket.SHUT_RDWR)
