#!/usr/bin/env python3
"""Measures jobs that POST, without traces and with a span for each, interleaved. A second nginx stands in for the collector.

usage: scripts/bench/peers/traces.py [ROUNDS [JOBS [BINARY]]]
"""

import statistics
import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

from nginx import Nginx, make_certificates
from posts import Post, rate
from processes import Failure, Redis
from queues import ROOT, Hourhand, Job


@dataclass(frozen=True)
class TracedPost(Post):
    # An empty one turns traces off.
    endpoint: str

    def to(self, port: int) -> Job:
        job = super().to(port)
        return replace(job, env=job.env | {"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": self.endpoint})


def measure(hourhand: Hourhand, folder: Path, authority: Path, jobs: int, traces: bool) -> dict[str, float]:
    with Redis(folder / "redis") as redis, Nginx(redis.folder / "collector", "http", authority) as collector:
        endpoint = f"http://127.0.0.1:{collector.port}/v1/traces" if traces else ""
        seen = rate(hourhand, redis, TracedPost("http", authority, endpoint), jobs)
        sent = sum(int(line.split()[-1]) for line in collector.requests())
    if traces != (sent > 0):
        raise Failure(f"expected spans only with traces; with traces={traces}, the collector got {sent} bytes")
    return {"jobs/s": seen["per_second"], "µs of the runner for a job": seen["workers_us"], "bytes of spans for a job": sent / jobs}


def main(rounds: str = "5", jobs: str = "50000", binary: str = str(ROOT / "target/release/hourhand")) -> None:
    hourhand = Hourhand(Path(binary), ROOT / "target/guests/fetch.wasm")
    seen: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    with tempfile.TemporaryDirectory() as folder:
        authority = make_certificates(Path(folder) / "certificates")
        for turn in range(int(rounds)):
            for traces in (turn % 2 == 1, turn % 2 == 0):
                seen[traces].append(measure(hourhand, Path(folder), authority, int(jobs), traces))
    print(f"{'':<30}{'without':>30}{'with traces':>30}")
    for name in seen[False][0]:
        columns = [sorted(run[name] for run in runs) for runs in seen.values()]
        print(f"{name:<30}" + "".join(f"{statistics.median(it):,.0f} ({it[0]:,.0f} to {it[-1]:,.0f})".rjust(30) for it in columns))


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Failure as why:
        sys.exit(f"error: {why}")
