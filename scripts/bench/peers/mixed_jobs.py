#!/usr/bin/env python3
"""Runs mixed jobs, from which an instrumented binary records a profile for profile-guided optimisation.

Needs `make guests`, Redis, PostgreSQL, nginx and openssl. Each command and runner exits normally, and so writes its profile.
The exit code is 1 unless all jobs end as expected."""

import argparse
import json
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import steps
import updates
import whole
from compare_builds import program
from nginx import make_certificates, served
from postgres import Postgres
from posts import Post
from processes import Embedded, Failure, Redis, Store, free_port
from queues import GUESTS, HOME, NOOP, RELEASED, Hourhand, Job
from receivers import webhook_job

FEWEST_JOBS = 10
FAILING = Job("boom", '{"msg":"no route"}', 'retry = { attempts = 3, base = "10ms" }\n')


def drain(hourhand: Hourhand, store: Store, completed: int = 0, dead: int = 0) -> None:
    """Runs all jobs of the store, and checks how they have ended."""
    hourhand.ask(store, "run", "--until-idle", "--http", f"127.0.0.1:{free_port()}")

    queue = json.loads(hourhand.ask(store, "queue", "show", hourhand.kind, "--json"))
    if (queue["completed_total"], queue["dead"]) != (completed, dead):
        raise Failure(f"expected {completed} completed jobs and {dead} dead letters, got {queue}")


def run_backlog(hourhand: Hourhand, store: Store, count: int) -> None:
    hourhand.enqueue(store, count, lambda _: 0)
    drain(hourhand, store, completed=count)


class Workloads:
    """The kinds of jobs. Each method that takes a store and a count runs so many jobs there, and checks their results."""

    def __init__(self, binary: Path, folder: Path, postgres: Postgres):
        self.binary = binary
        self.folder = folder
        self.https = Post("https", make_certificates(folder))
        self.noop = self.with_handler(GUESTS / "noop.wasm")
        self.shop = updates.Shop(postgres, self.noop, connections=10)

    def with_handler(self, module: Path) -> Hourhand:
        hourhand = Hourhand(self.binary, module)
        # The cache starts empty, so that the compiler runs too.
        hourhand.cache = self.folder / "cache"
        return hourhand

    def no_ops(self, store: Store, count: int) -> None:
        run_backlog(self.noop, store, count)

    def singles(self, store: Store, count: int) -> None:
        """Each job arrives by the HTTP API, at a runner that is otherwise idle."""
        port = free_port()
        with self.noop.start(store, port=port) as runner:
            token = self.noop.ask(store, "token", "add", "bench", "--role", "enqueue").strip()
            self.noop.enqueue_by_api(port, token, count)
            runner.end()
        drain(self.noop, store, completed=count)

    def delayed(self, store: Store, count: int) -> None:
        self.noop.enqueue(store, count, lambda n: 500 + n * 1000 // count)
        drain(self.noop, store, completed=count)

    def keyed(self, store: Store, count: int) -> None:
        job = {"kind": NOOP.kind, "payload": json.loads(NOOP.payload)}
        jobs = [job | {"id": f"order-{n}", "ordering_key": f"customer-{n % 100}"} for n in range(count)]
        file = store.folder / "keyed.json"
        file.write_text(json.dumps(jobs))

        self.noop.ask(store, "enqueue", "--ndjson", str(file))
        drain(self.noop, store, completed=count)

    def failing(self, store: Store, count: int) -> None:
        hourhand = self.with_handler(GUESTS / "boom.wasm").doing(FAILING)
        hourhand.enqueue(store, count, lambda _: 0)
        drain(hourhand, store, dead=count)

    def posts(self, module: Path, post: Post, store: Store, count: int) -> None:
        with post.server(store.folder) as nginx:
            run_backlog(self.with_handler(module).doing(post.to(nginx.port)), store, count)
            served(nginx.requests(), count, post.body_bytes)

    def webhooks(self, store: Store, count: int) -> None:
        post = replace(self.https, scheme="http")
        with post.server(store.folder) as nginx:
            job = webhook_job(NOOP, f"http://127.0.0.1:{nginx.port}/jobs")
            manifest = store.folder / "webhook.toml"
            manifest.write_text(job.manifest)

            run_backlog(self.with_handler(manifest).doing(job), store, count)
            requests = len(nginx.requests())
        if requests != count:
            raise Failure(f"expected {count} webhooks in the log of nginx, got {requests}")

    def row_updates(self, module: Path, update: updates.Update, store: Store, count: int) -> None:
        hourhand = self.with_handler(module)
        self.shop.renew(count)
        run_backlog(hourhand.doing(self.shop.job(hourhand, update)), store, count)
        self.shop.closed_per_second(hourhand.receipts, count, update)

    def whole_jobs(self, store: Store, count: int) -> None:
        charge = whole.charge("rust_whole", self.https.authority, self.shop.postgres, self.shop.connections)
        with charge.orders(count):
            self.posts(whole.RUST_MODULE, charge, store, count)

    def runs_with_steps(self, store: Store, count: int) -> None:
        hourhand = self.with_handler(steps.MODULE)
        with steps.counters(self.shop, count):
            run_backlog(hourhand.doing(self.shop.job(hourhand, updates.RECEIPT)), store, count)

    def mix(self) -> list[tuple[str, Callable[[Store, int], None], int, int]]:
        """Each workload's name and function, and its jobs on Redis and on the embedded store."""
        return [
            ("no-ops", self.no_ops, 20_000, 10_000),
            ("single jobs", self.singles, 1_000, 500),
            ("delayed jobs", self.delayed, 1_000, 500),
            ("jobs with keys", self.keyed, 1_000, 500),
            ("failing jobs", self.failing, 200, 100),
            ("POSTs", partial(self.posts, GUESTS / "fetch.wasm", self.https), 8_000, 1_000),
            ("POSTs by wasi:http", partial(self.posts, RELEASED, self.https), 500, 0),
            ("webhooks", self.webhooks, 3_000, 0),
            ("updates from Rust", partial(self.row_updates, updates.MODULE, updates.RECEIPT), 2_000, 0),
            ("updates from SQL", partial(self.row_updates, updates.HANDLER, updates.RECEIPT), 2_000, 0),
            ("updates with autocommit", partial(self.row_updates, updates.HANDLER, updates.AUTOCOMMIT), 1_000, 0),
            ("whole jobs", self.whole_jobs, 3_000, 0),
            ("runs with steps", self.runs_with_steps, 60, 20),
        ]


def run_mix(workloads: Workloads, scale: float) -> None:
    """Each workload gets a new store."""
    def run_one(title: str, workload: Callable[[Store, int], None], store: Store, full_count: int) -> None:
        count = max(FEWEST_JOBS, round(full_count * scale))
        print(f"{count:>7,} {title}", flush=True)
        workload(store, count)

    for number, (name, workload, redis_jobs, embedded_jobs) in enumerate(workloads.mix()):
        with Redis(workloads.folder / "redis") as redis:
            run_one(f"{name} on Redis", workload, redis, redis_jobs)
        if embedded_jobs:
            run_one(f"{name} on the embedded store", workload, Embedded(workloads.folder / f"embedded{number}"), embedded_jobs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=program, help="the build that runs the jobs")
    parser.add_argument("--scale", type=float, default=1, help="a factor for the numbers of jobs [default: %(default)s]")
    given = parser.parse_args()
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: sys.exit(1))

    HOME.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=HOME) as folder, Postgres() as postgres:
        run_mix(Workloads(given.binary, Path(folder), postgres), given.scale)


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as why:
        sys.exit(f"error: {why}")
