"""The web server that jobs call, and what its access log shows."""

import os
import shutil
from dataclasses import dataclass
from pathlib import Path

from processes import Failure, Process, free_port, run

# One process, which therefore ends with the benchmark. Keep-alive has nginx's defaults: 1,000 requests on a connection.
SETTINGS = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr notice;
events { worker_connections 8192; }
http {
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    log_format bench '$msec $connection $status $request_method $content_length';
    access_log access.log bench buffer=64k;
    server {
        listen 127.0.0.1:%(port)d %(ssl)s backlog=4096;
        ssl_protocols TLSv1.2 TLSv1.3;
        ssl_session_cache shared:sessions:10m;
        ssl_certificate "%(certificates)s/server.pem";
        ssl_certificate_key "%(certificates)s/server.key";
        default_type application/json;
        location / { %(answer)s }
    }
}
"""


def program() -> str:
    found = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if not found:
        raise Failure("nginx is missing: make setup installs it")
    return found


def make_certificates(folder: Path) -> Path:
    """A new certificate authority, and its certificate for 127.0.0.1. Returns the authority's file."""
    folder.mkdir(parents=True, exist_ok=True)
    new = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]
    run([*new, "-subj", "/CN=bench authority", "-keyout", "ca.key", "-out", "ca.pem"], folder)
    run([*new, "-subj", "/CN=bench server", "-keyout", "server.key", "-out", "server.pem", "-CA", "ca.pem", "-CAkey", "ca.key",
         "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"], folder)
    return folder / "ca.pem"


@dataclass
class Served:
    per_second: float
    # The rate of the second half of the jobs. Node.js needs thousands of jobs to reach its full speed.
    warm_per_second: float
    connections: int


def served(log: list[str], jobs: int, body_bytes: int) -> Served:
    """Checks that each job has posted once, with success. The rate is that between the first POST and the last.

    >>> log = ["1.000 7 200 POST 150", "1.375 8 200 POST 150", "1.500 7 200 POST 150"]
    >>> served(log, 3, 150)
    Served(per_second=4.0, warm_per_second=8.0, connections=2)
    >>> served(log, 2, 150)
    Traceback (most recent call last):
    processes.Failure: expected 2 POSTs in the log of nginx, got 3
    >>> served([*log, "1.600 9 499 POST 150"], 4, 150)
    Traceback (most recent call last):
    processes.Failure: expected status 200 and POSTs of 150 bytes in the log of nginx, got: 1.600 9 499 POST 150
    """
    posts: list[float] = []
    connections: set[str] = set()
    for line in log:
        at, connection, status, method, length = line.split()
        if status != "200" or method != "POST" or length != str(body_bytes):
            raise Failure(f"expected status 200 and POSTs of {body_bytes} bytes in the log of nginx, got: {line}")
        connections.add(connection)
        posts.append(float(at))
    if len(posts) != jobs:
        raise Failure(f"expected {jobs} POSTs in the log of nginx, got {len(posts)}")
    return Served(per_second(posts), per_second(posts[(jobs - 1) // 2:]), len(connections))


def per_second(times: list[float]) -> float:
    # The log has whole milliseconds.
    return (len(times) - 1) / max(times[-1] - times[0], 0.001)


class Nginx(Process):
    """A server, by default on a free port. It answers with `body`."""

    def __init__(self, folder: Path, scheme: str, authority: Path, port: int = 0, body: str = "{}"):
        self.folder = folder
        self.port = port or free_port()
        answer = f"return 200 '{body}';"
        folder.mkdir()
        (folder / "nginx.conf").write_text(SETTINGS % {
            "port": self.port, "ssl": "ssl" if scheme == "https" else "", "certificates": authority.parent, "answer": answer})
        super().__init__([program(), "-p", str(folder), "-c", "nginx.conf"], folder / "error.log", folder)
        # It logs its limits when its port is open.
        self.wait_for("RLIMIT_NOFILE")

    def requests(self) -> list[str]:
        """Ends the server, which flushes its access log. Returns the lines of that log."""
        self.end()
        return (self.folder / "access.log").read_text().splitlines()
