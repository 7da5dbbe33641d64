#!/usr/bin/env python3
"""Measures a backlog of webhook jobs with default settings: on gunicorn with two sync workers, and on Node.js with no limit."""

import argparse
import base64
import os
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from threading import Event

from processes import Failure, Process, Redis, free_port, run
from queues import HOME, PAYLOAD, ROOT, Hourhand, Job

WORKERS = 2
ROOMY_JOB_S = 0.05
RATIO_MAX = 1.2
CUSTOMER_EVERY_S = 0.2


@dataclass(frozen=True)
class Application:
    name: str
    # It has PORT in place of the port.
    command: list[str]
    jobs: int
    job_s: float
    # None for no limit.
    workers: int | None


def customer_wait_s(port: int) -> float:
    begun = time.monotonic()
    with closing(HTTPConnection("127.0.0.1", port, timeout=600)) as connection:
        connection.request("GET", "/")
        connection.getresponse().read()
    return time.monotonic() - begun


def longest_wait_s(port: int, done: Event) -> float:
    longest = 0.0
    while not done.wait(CUSTOMER_EVERY_S):
        longest = max(longest, customer_wait_s(port))
    return longest


def until_ended(redis: Redis, runner: Process, app: Application) -> int:
    """Returns the number of dead letters. Failed attempts don't end the measurement, because they are a part of it."""
    def left() -> int:
        return app.jobs - int(redis.ask("HGET", "hourhand:{0}:totals", "work:completed") or 0)

    patience_s = 600 + 5 * app.jobs * app.job_s
    give_up = time.monotonic() + patience_s
    while left() and runner.child.poll() is None:
        if time.monotonic() > give_up:
            raise Failure(f"{left()} jobs were left after {patience_s:.0f} s")
        time.sleep(0.02)
    if runner.child.returncode:
        runner.check()
    return left()


def measure(binary: Path, app: Application, stack: ExitStack) -> str:
    """The time runs from the first execution until all jobs have ended."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    redis, customer, port = stack.enter_context(Redis(folder / "redis")), stack.enter_context(ThreadPoolExecutor()), free_port()
    command = [word.replace("PORT", str(port)) for word in app.command]
    env = os.environ | {"BENCH_JOB_S": str(app.job_s), "HOME": str(folder)}
    stack.enter_context(Process(command, folder / "server.log", folder, env)).wait_for("Listening")
    customer_wait_s(port)
    manifest = f'[webhook]\nrequire_outcome = false\nurl = "http://127.0.0.1:{port}/jobs"\nsecret = "webhook"\n'
    (folder / "work.toml").write_text(manifest)
    secret = {"BENCH_SECRET": "whsec_" + base64.b64encode(os.urandom(32)).decode()}
    job = Job("work", PAYLOAD, manifest, secret, 'secrets.webhook = { env = "BENCH_SECRET" }\n')
    hourhand = Hourhand(binary, folder / "work.toml").doing(job)
    hourhand.enqueue(redis, app.jobs, lambda _: 0)
    done = Event()
    stack.callback(done.set)
    longest = customer.submit(longest_wait_s, port, done)
    dead = until_ended(redis, stack.enter_context(hourhand.start(redis, "--until-idle")), app)
    ended = time.time()
    done.set()
    # The server first executes any requests that the runner has abandoned.
    wait_s = max(longest.result(), customer_wait_s(port))
    executions = [float(line) for line in (folder / "executions").read_text().split()]
    took_s = ended - min(executions)
    ratio = took_s / (app.jobs * app.job_s / app.workers) if app.workers else 0
    missed = "  MISSED" if dead or len(executions) != app.jobs or ratio > RATIO_MAX else ""
    return (f"{app.job_s:7.2f}{app.jobs:8,}{len(executions):12,}{dead:6,}{took_s:9.1f}{f'{ratio:.2f}' if ratio else '-':>14}"
            f"{app.jobs / took_s:9,.1f}{wait_s:19.2f}{missed}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=os.environ.get("HOURHAND_BIN", ROOT / "target/release/hourhand"),
                        help="the build to measure [default: HOURHAND_BIN, else target/release/hourhand]")
    parser.add_argument("--jobs", type=int, default=1_000, help="jobs for gunicorn [default: %(default)s]")
    parser.add_argument("--sleep", type=float, default=0.25, help="seconds of each such job [default: %(default)s]")
    parser.add_argument("--roomy-jobs", type=int, default=20_000, help="jobs of 50 ms for Node.js [default: %(default)s]")
    given = parser.parse_args()
    if min(given.jobs, given.sleep, given.roomy_jobs) <= 0:
        parser.error("expected --jobs, --sleep and --roomy-jobs above 0")
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: sys.exit(1))
    here, home = Path(__file__).resolve().parent, HOME / "gunicorn"
    run([str(here / "install.sh"), "gunicorn"], ROOT)
    gunicorn = [str(home / "venv/bin/gunicorn"), f"--pythonpath={home}", f"--workers={WORKERS}", "--bind=127.0.0.1:PORT", "app:app"]
    print(f"Minimum: one execution for each job, in at most {RATIO_MAX} times the least possible time.")
    print("server      job s    jobs  executions  dead  seconds  time / least   jobs/s  customer's wait s", flush=True)
    for app in (Application("gunicorn", gunicorn, given.jobs, given.sleep, WORKERS),
                Application("Node.js", ["node", str(here / "node/application.js"), "PORT"], given.roomy_jobs, ROOMY_JOB_S, None)):
        with ExitStack() as stack:
            print(f"{app.name:10}{measure(given.binary, app, stack)}", flush=True)


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as why:
        sys.exit(f"error: {why}")
