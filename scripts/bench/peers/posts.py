"""The measurements of jobs that POST to a web server: their rate, the duration of one, and the memory of many that wait."""

import json
import os
import socket
import statistics
import time
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from pathlib import Path

from nginx import Nginx, served
from processes import Failure, Process, Redis, run
from queues import HOME, PAYLOAD, ROOT, Hourhand, Job, Peer
from relay import Relay, measured_round_trip_ms

ROUND_TRIP_MS = 20
# The server's log times these runs, so the counters are read less often than for the no-op.
EVERY_S = 0.1
PATIENCE_S = 120
MANIFEST = """timeout = "5m"
retry.attempts = 1
allow.http = ["%s"]
allow.http_limits.timeout = "5m"
"""
SETTINGS = 'ceiling.private = ["127.0.0.1/32"]\n'


@dataclass(frozen=True)
class Post:
    """A job that POSTs the 150 bytes of `PAYLOAD`."""

    scheme: str
    authority: Path
    body_bytes: int = field(default=len(PAYLOAD), kw_only=True)

    def server(self, folder: Path, upstream: int | None = None) -> Nginx:
        return Nginx(folder / "nginx", self.scheme, self.authority, upstream)

    def to(self, port: int) -> Job:
        origin = f"{self.scheme}://127.0.0.1:{port}"
        post = {"url": f"{origin}/hook", "method": "POST", "headers": [["content-type", "application/json"]], "body": PAYLOAD, "must": True}
        return Job("fetch", json.dumps([post], separators=(",", ":")), MANIFEST % origin,
                   {"SSL_CERT_FILE": str(self.authority), "NODE_EXTRA_CA_CERTS": str(self.authority)}, SETTINGS)


def built(binary: Path, part: str) -> Hourhand:
    """Hourhand with the handler of a part in JavaScript or Python."""
    command = [str(ROOT / "scripts/bench/peers/handlers/build.sh"), str(binary.resolve()), part]
    run(command, ROOT, os.environ | {"HOURHAND_CACHE_DIR": str(HOME / "cache")}, patience_s=1800)
    return Hourhand(binary, HOME / part / "fetch.wasm")


def rate(queue: Hourhand | Peer, redis: Redis, post: Post, count: int) -> dict[str, float]:
    """Jobs a second and connections, by the server's log, and microseconds of core time for a job."""
    with post.server(redis.folder) as nginx:
        queue = queue.doing(post.to(nginx.port))
        queue.fill(redis, count)
        filled_s = redis.process.core_s()
        workers_s = queue.work(redis, count, EVERY_S).core_s
        core_s = {"workers_us": workers_s, "redis_us": redis.process.core_s() - filled_s, "nginx_us": nginx.core_s()}
        seen = served(nginx.requests(), count, post.body_bytes)
    return asdict(seen) | {name: s * 1e6 / count for name, s in core_s.items()}


def distant(hourhand: Hourhand, redis: Redis, post: Post, count: int) -> dict[str, float]:
    """The median duration that the runner records, of jobs that run one after another, with a server that is a round trip away."""
    round_trip_ms = measured_round_trip_ms(redis.folder, ROUND_TRIP_MS)
    with post.server(redis.folder) as nginx, Relay(redis.folder, nginx.port, ROUND_TRIP_MS) as relay:
        hourhand = hourhand.doing(post.to(relay.port))
        hourhand.enqueue(redis, count, lambda _: 0)
        with hourhand.start(redis, "--concurrency", "1") as runner:
            hourhand.until_settled(redis, runner, count, PATIENCE_S, EVERY_S)
        connections = served(nginx.requests(), count, post.body_bytes).connections
    job_ms = statistics.median(hourhand.recorded(redis, "duration_ms"))
    return {"job_ms": job_ms, "round_trip_ms": round_trip_ms, "extra_ms": job_ms - round_trip_ms, "connections": connections}


def waiting(hourhand: Hourhand, redis: Redis, post: Post, count: int) -> dict[str, float]:
    """The memory of a runner whose jobs all wait for an answer. nginx passes their requests on to here, where they are held."""
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=count))
        nginx = stack.enter_context(post.server(redis.folder, listener.getsockname()[1]))
        hourhand = hourhand.doing(post.to(nginx.port))
        hourhand.enqueue(redis, count, lambda _: 0)
        runner = stack.enter_context(hourhand.start(redis, "--concurrency", str(count)))
        held = hold(listener, count, runner, stack)
        proportional = runner.proportional_bytes()
        for request in held:
            request.sendall(b"HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\n{}")
        hourhand.until_settled(redis, runner, count, PATIENCE_S, EVERY_S)
        peak = runner.peak_bytes()
        # A request that the runner had given up before its answer would have status 499 in the log.
        served(nginx.requests(), count, post.body_bytes)
    return {"peak_mib": peak / 2**20, "pss_mib": proportional / 2**20}


def hold(listener: socket.socket, count: int, runner: Process, stack: ExitStack) -> list[socket.socket]:
    """Accepts so many requests, reads each to its end, and answers none."""
    held: list[socket.socket] = []
    give_up = time.monotonic() + PATIENCE_S
    listener.settimeout(1)
    while len(held) < count:
        runner.check()
        if time.monotonic() > give_up:
            raise Failure(f"expected {count} open requests, got {len(held)} after {PATIENCE_S} s")
        try:
            wire = stack.enter_context(listener.accept()[0])
        except TimeoutError:
            continue
        wire.settimeout(PATIENCE_S)
        request = b""
        while not request.endswith(PAYLOAD.encode()):
            if not (more := wire.recv(4096)):
                raise Failure(f"request {len(held) + 1} ended before its body")
            request += more
        held.append(wire)
    return held
