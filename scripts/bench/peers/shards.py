#!/usr/bin/env python3
"""Measures one queue in 1, 2 and 4 shards, interleaved, on a new cluster of four nodes each time.

usage: scripts/bench/peers/shards.py [ROUNDS] [JOBS]

All nodes share this machine's cores with the runner, so more shards can't raise the rate here. The core time of the busiest node
shows what they would carry on machines of their own. It includes the enqueue, in bulk and with ids.
"""

import contextlib
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

from processes import Redis, free_port, run

TOP = Path(__file__).resolve().parents[3]
BINARY = str(Path(os.environ.get("HOURHAND_BIN", TOP / "target" / "release" / "hourhand")).resolve())
NODES = 4
SHARDS = [1, 2, 4]
PAYLOAD = {"n": 1, "text": "x" * 133}


def core_us(node: Redis) -> float:
    return int(Path(f"/proc/{node.process.child.pid}/schedstat").read_text().split()[0]) / 1_000


def measure(folder: Path, shards: int, jobs: int) -> list[float]:
    """Jobs a second, and microseconds for a job: of the busiest node, and of all."""
    with contextlib.ExitStack() as stack:
        nodes = [
            stack.enter_context(Redis(folder / f"node{n}", {"cluster-enabled": "yes", "cluster-port": str(free_port())}))
            for n in range(NODES)
        ]
        hosts = [f"127.0.0.1:{node.port}" for node in nodes]
        run(["redis-cli", "--cluster", "create", *hosts, "--cluster-yes"], folder)
        for node in nodes:
            while "cluster_state:ok" not in run(["redis-cli", "-p", str(node.port), "cluster", "info"], folder):
                time.sleep(0.1)

        def hourhand(*words: str) -> str:
            return run([BINARY, *words, "--store", f"redis+cluster://{','.join(hosts)}"], folder)

        work = ["run", "--until-idle", "--http", "off", "--state-dir", "."]
        hourhand("shards", "set", str(shards))
        hourhand("shards", "buckets", "noop", str(shards))
        # This compiles the handler.
        hourhand(*work)
        before = [core_us(node) for node in nodes]
        hourhand("enqueue", "--ndjson", "jobs.ndjson")
        began = time.monotonic()
        hourhand(*work)
        rate = jobs / (time.monotonic() - began)
        used = [(core_us(node) - us) / jobs for node, us in zip(nodes, before)]
        if json.loads(hourhand("queue", "show", "noop", "--json"))["completed_total"] != jobs:
            sys.exit("not all jobs have completed")
        return [rate, max(used), sum(used)]


def main(rounds: int = 5, jobs: int = 100_000) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "handlers").mkdir()
        shutil.copy(TOP / "target" / "guests" / "noop.wasm", folder / "handlers")
        lines = (json.dumps({"kind": "noop", "id": f"order-{n}", "payload": PAYLOAD}, separators=(",", ":")) for n in range(jobs))
        (folder / "jobs.ndjson").write_text("\n".join(lines))
        measured = [[measure(folder, shards, jobs) for shards in SHARDS] for _ in range(rounds)]
    print("shards   jobs/s  busiest node, µs  all nodes, µs")
    for shards, runs in zip(SHARDS, zip(*measured)):
        rate, busiest, total = map(statistics.median, zip(*runs))
        print(f"{shards:6} {rate:8,.0f} {busiest:17.1f} {total:14.1f}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:3]))
