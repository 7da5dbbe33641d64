#!/usr/bin/env python3
"""Measures a good kind next to bad ones, and a computing backlog: see "Bad neighbours" in docs/dev/performance.md."""

import argparse
import json
import math
import os
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import sessions
from processes import Failure, Process, Redis, run
from queues import HOME, ROOT
from report import percentile

Json = dict[str, Any]

CORES = len(os.sched_getaffinity(0))
TARGET_P99_MS = 50
TARGET_RATE_PERCENT = 90
BAD_JOBS = 5_000 * CORES
GOOD_JOB_INTERVAL_MS = 23
WARM_UP_MS = 1_000
START_GRACE_S = 3
RATE_GRACE_S = 30
COMPUTING_JOBS_PER_CORE_SECOND = 20
WRITE_GRANT = "allow.sql.shop = 'write'"
INSERT: Json = {"do": "sql", "text": "insert into visits values (1)"}
SLEEP: Json = {"do": "sleep", "ms": 10_000}


@dataclass
class Kind:
    """A copy of the `sql_steps` handler, and the steps that its jobs take."""

    steps: list[Json]
    manifest: str = ""


QUICK = Kind([])
WRITES = Kind([INSERT], WRITE_GRANT)
COMPUTES = Kind([{"do": "compute", "rounds": 10_000_000}])
ROWS = {
    "quick, alone": {"good": QUICK},
    "quick, loops": {"good": QUICK, "bad": Kind([{"do": "spin"}])},
    "quick, computes": {"good": QUICK, "bad": COMPUTES},
    "quick, sleeps": {"good": QUICK, "bad": Kind([SLEEP])},
    "quick, floods with jobs": {"good": QUICK, "bad": Kind([{"do": "compute", "rounds": 1_000_000}])},
    "quick, floods its log": {"good": QUICK, "bad": Kind([{"do": "flood"}])},
    "quick, fills its memory": {"good": QUICK, "bad": Kind([{"do": "fill", "mib": 4}] * 8, "memory = '32MiB'")},
    "writes, alone": {"good": WRITES},
    "writes, holds connections": {"good": WRITES, "bad": Kind([INSERT, SLEEP], WRITE_GRANT)},
}


class Site:
    """One runner that serves these kinds from a new store."""

    def __init__(self, stack: ExitStack, options: argparse.Namespace, kinds: dict[str, Kind]) -> None:
        self.binary = str(options.binary.resolve())
        self.kinds = kinds
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hourhand-peers-", dir="/var/tmp")))
        self.env = {"HOME": str(self.dir), "HOURHAND_CACHE_DIR": str(HOME / "cache")}

        if options.store == "redis":
            redis = stack.enter_context(Redis(self.dir / "redis"))
            self.env["HOURHAND_STORE"] = redis.url
        if WRITES in kinds.values():
            self.add_database(stack)

        handlers = self.dir / "handlers"
        handlers.mkdir()
        for name, kind in kinds.items():
            shutil.copy(ROOT / "target/guests/sql_steps.wasm", handlers / f"{name}.wasm")
            (handlers / f"{name}.toml").write_text(kind.manifest)

        command = [self.binary, "run", "--http", "off"]
        self.runner = stack.enter_context(Process(command, self.dir / "runner.log", self.dir, self.env))
        self.runner.wait_for("the runner serves")

    def add_database(self, stack: ExitStack) -> None:
        database = stack.enter_context(sessions.postgres())
        (self.dir / "hourhand.toml").write_text(f"[databases.shop]\nurl = '{database.url}'\n")

        database.ask(self.command("database", "schema", "shop"))
        database.ask("create table visits (n bigint)")

    def command(self, *words: str) -> str:
        return run([self.binary, *words], self.dir, self.env)

    def enqueue(self, kind: str, delays_ms: list[int]) -> None:
        payload = {"steps": self.kinds[kind].steps}
        lines = [json.dumps({"kind": kind, "payload": payload, "delay": f"{delay}ms"}) for delay in delays_ms]

        (self.dir / "jobs.ndjson").write_text("\n".join(lines))
        self.command("enqueue", "--ndjson", "jobs.ndjson")

    def counts(self, kind: str) -> Json:
        return json.loads(self.command("queue", "show", kind, "--json"))

    def jobs(self, kind: str) -> list[Json]:
        words = ["job", "list", "--kind", kind, "--limit", "1000", "--json"]
        page = json.loads(self.command(*words))

        jobs = page["items"]
        while page["cursor"]:
            page = json.loads(self.command(*words, "--cursor", page["cursor"]))
            jobs += page["items"]
        return jobs

    def wait_for_completion(self, kind: str, patience_s: float) -> Json:
        """Returns the kind's counts when all its jobs have completed, or when the time is up."""
        deadline = time.monotonic() + patience_s
        while True:
            self.runner.check()
            counts = self.counts(kind)
            if counts["completed_total"] == counts["enqueued_total"] or time.monotonic() > deadline:
                return counts
            time.sleep(0.5)


def start_delay_ms(job: Json) -> float:
    return math.inf if job["lateness_ms"] is None else job["lateness_ms"]


def end_delay_ms(job: Json) -> float:
    return job["lateness_ms"] + job["duration_ms"] if job["state"] == "completed" else math.inf


def format_ms(value: float) -> str:
    return "never" if value == math.inf else f"{value:,.1f}"


def format_delays(jobs: list[Json], failed_attempts: int) -> str:
    starts = [start_delay_ms(job) for job in jobs]
    p50 = percentile(starts, 50)
    p99 = percentile(starts, 99)
    end_p99 = percentile([end_delay_ms(job) for job in jobs], 99)
    not_started = f"{starts.count(math.inf)} of {len(jobs)}"

    line = f"{format_ms(p50):>9}{format_ms(p99):>9}{format_ms(end_p99):>12}{failed_attempts:17}{not_started:>13}"
    return line + ("  MISSED" if p99 >= TARGET_P99_MS or failed_attempts else "")


def measure_delays(site: Site, seconds: int) -> str:
    has_neighbour = "bad" in site.kinds
    if has_neighbour:
        site.enqueue("bad", [0] * BAD_JOBS)

    end_ms = WARM_UP_MS + seconds * 1_000
    site.enqueue("good", list(range(WARM_UP_MS, end_ms, GOOD_JOB_INTERVAL_MS)))
    time.sleep(end_ms / 1_000)
    counts = site.wait_for_completion("good", START_GRACE_S)

    if has_neighbour and site.counts("bad")["ready"] == 0:
        raise Failure("the bad kind's backlog ended early: run `make guests`, or lower --seconds")
    return format_delays(site.jobs("good"), counts["failed_total"])


def measure_rate(options: argparse.Namespace, manifest: str) -> float:
    """Prints a row, and returns the completed jobs/s from the first start to the last completion."""
    count = options.seconds * CORES * COMPUTING_JOBS_PER_CORE_SECOND
    with ExitStack() as stack:
        site = Site(stack, options, {"computes": Kind(COMPUTES.steps, manifest)})
        site.enqueue("computes", [0] * count)
        counts = site.wait_for_completion("computes", RATE_GRACE_S + 3 * options.seconds)
        completed = [job for job in site.jobs("computes") if job["state"] == "completed"]

    if not completed:
        raise Failure("no job of the computing backlog completed")

    first_start = min(datetime.fromisoformat(job["started_at"]) for job in completed)
    last_end = max(datetime.fromisoformat(job["finished_at"]) for job in completed)
    rate = len(completed) / (last_end - first_start).total_seconds()

    print(f"{manifest or 'default':26}{rate:9.1f}{counts['failed_total']:17}{count - len(completed):12}", flush=True)
    return rate


def report_delays(options: argparse.Namespace) -> None:
    print(f"Start delay of the good kind. Target: p99 under {TARGET_P99_MS} ms, and no failed attempt.")
    print("good kind, bad kind          p50 ms   p99 ms  end p99 ms  failed attempts  not started")
    for name, kinds in ROWS.items():
        with ExitStack() as stack:
            figures = measure_delays(Site(stack, options, kinds), options.seconds)
        print(f"{name:26}{figures}", flush=True)


def report_rates(options: argparse.Namespace) -> None:
    print(f"\nA computing backlog on {CORES} cores. Target: {TARGET_RATE_PERCENT} % of the best tuned rate.")
    print("manifest                     jobs/s  failed attempts  unfinished")
    default_rate = measure_rate(options, "")
    tuned_rates = [measure_rate(options, f"concurrency = {CORES * factor}") for factor in (1, 2, 4)]

    percent = 100 * default_rate / max(tuned_rates)
    verdict = "  MISSED" if percent < TARGET_RATE_PERCENT else ""
    print(f"The default reaches {percent:.0f} % of the best tuned rate.{verdict}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--binary",
        type=Path,
        default=os.environ.get("HOURHAND_BIN", ROOT / "target/release/hourhand"),
        help="the build to measure [default: HOURHAND_BIN, else target/release/hourhand]",
    )
    parser.add_argument("--store", choices=["redis", "embedded"], default="redis", help="[default: %(default)s]")
    parser.add_argument("--seconds", type=int, default=7, help="approximate duration of a row [default: %(default)s]")
    options = parser.parse_args()
    if options.seconds < 1:
        parser.error("expected --seconds from 1")

    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: sys.exit(1))

    try:
        report_delays(options)
        report_rates(options)
    except (Failure, OSError) as error:
        sys.exit(f"failed: {error}")


if __name__ == "__main__":
    main()
