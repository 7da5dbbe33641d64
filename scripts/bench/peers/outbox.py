#!/usr/bin/env python3
"""Measures the outbox table on each database with each store: see "Outbox table" in docs/reference/performance.md."""

import argparse
import json
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

import sessions
from processes import Failure, Process, Redis, run
from queues import HOME, PAYLOAD, ROOT
from report import percentile

DATABASES = {"postgres": sessions.postgres, "mariadb": sessions.mariadb, "sqlite": sessions.sqlite}
STORES = ["redis", "embedded"]
ROWS_PER_SECOND_MIN = 5_000
START_P99_MS_MAX = 150
READS_PER_SECOND_MAX = 10
MEAN_GAP_S = 0.05
PATIENCE_S = 120
SETTINGS = """[databases.shop]
url = "%s"
outbox = { kinds = ["noop"] }
"""


def job(queue: str, number: int, delay: str = "1h", payload: str = PAYLOAD) -> str:
    return f'{{"kind":"noop","queue":"{queue}","id":"{queue}-{number}","delay":"{delay}","payload":{payload}}}'


def insert(rows: list[tuple[str, str]]) -> str:
    return "insert into hourhand_outbox (action, job) values " + ",".join(f"('{action}', '{text}')" for action, text in rows)


class Site:
    """One runner on a new store, which drains a new database."""

    def __init__(self, stack: ExitStack, binary: Path, database: str, store: str, http: str = "off"):
        self.binary = str(binary.resolve())
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hourhand-peers-", dir="/var/tmp")))
        self.db = stack.enter_context(DATABASES[database]())
        self.env = {"HOME": str(self.folder), "HOURHAND_CACHE_DIR": str(HOME / "cache")}
        if store == "redis":
            self.env["HOURHAND_STORE"] = f"redis://127.0.0.1:{stack.enter_context(Redis(self.folder / 'redis')).port}"
        (self.folder / "handlers").mkdir()
        shutil.copy(ROOT / "target/guests/noop.wasm", self.folder / "handlers")
        (self.folder / "hourhand.toml").write_text(SETTINGS % self.db.url)
        self.db.ask(self.ask("database", "schema", "shop").strip().removesuffix(";"))
        command = [self.binary, "run", "--http", http]
        self.runner = stack.enter_context(Process(command, self.folder / "runner.log", self.folder, self.env))
        self.runner.wait_for("the runner serves")
        self.drain([("enqueue", job("warm", 0, "0s"))])

    def ask(self, *words: str) -> str:
        return run([self.binary, *words], self.folder, self.env)

    def pause(self, begun: float, what: str) -> None:
        self.runner.check()
        if time.monotonic() - begun > PATIENCE_S:
            raise Failure(f"{what} after {PATIENCE_S} s")
        time.sleep(0.01)

    def expect_scheduled(self, queue: str, count: int) -> None:
        got = json.loads(self.ask("queue", "show", queue, "--json"))["scheduled"]
        if got != count:
            raise Failure(f"expected {count} scheduled jobs in the queue {queue}, got {got}")

    def drain(self, rows: list[tuple[str, str]]) -> float:
        """Rows a second, from the commit of all rows until the last one is marked."""
        self.db.ask(";\n".join(["begin", *(insert(rows[n:n + 500]) for n in range(0, len(rows), 500))]))
        [last] = self.db.ask("select max(seq) from hourhand_outbox")
        begun = time.monotonic()
        self.db.ask("commit")
        while self.db.ask(f"select state from hourhand_outbox where seq = {last}") == ["0"]:
            self.pause(begun, "rows still wait")
        rate = len(rows) / (time.monotonic() - begun)
        if unsent := self.db.ask("select seq, error from hourhand_outbox where state <> 1 limit 1"):
            raise Failure(f"expected that all rows are sent, got {unsent[0]}")
        return rate

    def rates(self, count: int) -> tuple[float, float, float]:
        """Jobs a second in bulk; rows a second; the same where each second row cancels the job of the row before."""
        (self.folder / "jobs.ndjson").write_text("\n".join(job("bulk", n) for n in range(count)))
        begun = time.monotonic()
        self.ask("enqueue", "--ndjson", "jobs.ndjson")
        bulk = count / (time.monotonic() - begun)
        plain = self.drain([("enqueue", job("plain", n)) for n in range(count)])
        pairs = [[("enqueue", job("mixed", n)), ("cancel", f'{{"id":"mixed-{n}"}}')] for n in range((count + 1) // 2)]
        mixed = self.drain([row for pair in pairs for row in pair])
        for queue, scheduled in (("bulk", count), ("plain", count), ("mixed", 0)):
            self.expect_scheduled(queue, scheduled)
        return bulk, plain, mixed

    def start_delays_ms(self, count: int) -> list[float]:
        """From just before the commit of a single row until the start of its job."""
        gaps, committed = random.Random(1), {}
        for n in range(count):
            time.sleep(gaps.expovariate(1 / MEAN_GAP_S))
            self.db.ask("begin; " + insert([("enqueue", job("single", n, "0s"))]))
            committed[f"single-{n}"] = time.time()
            self.db.ask("commit")
        begun = time.monotonic()
        while json.loads(self.ask("queue", "show", "single", "--json"))["completed_total"] < count:
            self.pause(begun, "jobs have not completed")
        jobs = json.loads(self.ask("job", "list", "--queue", "single", "--limit", str(count), "--json"))["items"]
        started = {one["id"]: datetime.fromisoformat(one["started_at"]).timestamp() for one in jobs}
        return [(started[name] - at) * 1000 for name, at in committed.items()]

    def idle(self, seconds: float) -> list[float]:
        """Reads and statements a second; nothing if the database doesn't count them."""
        if not self.db.counters:
            return []
        time.sleep(0.5)
        begun, before = time.monotonic(), self.db.ask(self.db.counters)
        time.sleep(seconds)
        after, took = self.db.ask(self.db.counters), time.monotonic() - begun
        if after == before:
            raise Failure("the database has counted no statement of the runner")
        return [(int(late) - int(early)) / took for early, late in zip(before, after)]


def measure(site: Site, given: argparse.Namespace) -> str:
    """A line of the table, without its names."""
    delays = site.start_delays_ms(given.singles)
    bulk, plain, mixed = site.rates(given.rows)
    idle = site.idle(given.idle)
    p50, p99, least = percentile(delays, 50), percentile(delays, 99), min(ROWS_PER_SECOND_MIN, bulk / 2)
    reached = {"rows/s": plain >= least, "with cancels": mixed >= least, "p99": p99 < START_P99_MS_MAX,
               "reads/s": not idle or idle[0] <= READS_PER_SECOND_MAX}
    missed = ", ".join(name for name, is_reached in reached.items() if not is_reached)
    counted = f"{idle[0]:9.1f}{idle[1]:14.1f}" if idle else f"{'-':>9}{'-':>14}"
    return f"{bulk:12,.0f}{plain:9,.0f}{mixed:14,.0f}{p50:8.0f}{p99:8.0f}{counted}" + (f"  MISSED: {missed}" if missed else "")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=os.environ.get("HOURHAND_BIN", ROOT / "target/release/hourhand"),
                        help="the build to measure [default: HOURHAND_BIN, else target/release/hourhand]")
    parser.add_argument("--database", action="append", choices=list(DATABASES), help="may be repeated [default: all]")
    parser.add_argument("--store", action="append", choices=STORES, help="may be repeated [default: both]")
    parser.add_argument("--rows", type=int, default=20_000, help="rows of a backlog [default: %(default)s]")
    parser.add_argument("--singles", type=int, default=200, help="rows that are committed one by one, up to 1,000 [default: %(default)s]")
    parser.add_argument("--idle", type=float, default=5, help="seconds for which an idle runner is watched [default: %(default)s]")
    given = parser.parse_args()
    if given.rows < 1 or not 1 <= given.singles <= 1_000 or given.idle < 1:
        parser.error("expected --rows and --idle from 1, and --singles from 1 to 1,000")
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: sys.exit(1))
    print(f"Minimum: {ROWS_PER_SECOND_MIN:,} rows/s, or half of the bulk rate if that is less. From commit to start: p99 under "
          f"{START_P99_MS_MAX} ms. Idle: at most {READS_PER_SECOND_MAX} reads/s.")
    print("database  store     bulk jobs/s   rows/s  with cancels  p50 ms  p99 ms  reads/s  statements/s", flush=True)
    failed = False
    for database in given.database or DATABASES:
        for store in given.store or STORES:
            try:
                with ExitStack() as stack:
                    line = measure(Site(stack, given.binary, database, store), given)
            except (Failure, OSError) as why:
                failed, line = True, f" failed: {why}"
            print(f"{database:10}{store:9}{line}", flush=True)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
