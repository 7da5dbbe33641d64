"""The measurements of jobs that POST to a web server."""

import json
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path

from nginx import Nginx, served
from processes import Redis, run
from queues import HOME, PAYLOAD, ROOT, Hourhand, Job, Peer

# The server's log times these runs, so the counters are read less often than for the no-op.
EVERY_S = 0.1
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

    def server(self, folder: Path) -> Nginx:
        return Nginx(folder / "nginx", self.scheme, self.authority)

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
