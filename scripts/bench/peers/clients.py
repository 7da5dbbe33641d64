#!/usr/bin/env python3
"""Times enqueues and cancels through each interface: see "Clients" in docs/dev/performance.md."""

import argparse
import json
import os
import signal
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from statistics import median

from bench import number
from outbox import STORES, Site, job
from processes import Failure, free_port, run
from queues import HOME, ROOT

HERE = Path(__file__).resolve().parent
# Each takes a queue, the numbers of single jobs and of jobs in bulk, and a payload. It prints the seconds of each of FIGURES as JSON.
CLIENTS = {
    "Rust": [str(HOME / "apalis/release/client")],
    "TypeScript": ["node", "client.ts"],
    "Python": [sys.executable, str(HERE / "clients/client.py")],
}
FIGURES = ["enqueue", "cancel", "enqueue_many"]
SINGLES = 1_000
# Each one starts a process.
SINGLE_COMMANDS = 50
POLL_S = 1

# Microseconds for a job, by interface and figure.
Times = dict[tuple[str, str], float]


def payload_of(size: int) -> str:
    """JSON that the handler noop decodes.

    >>> len(payload_of(150))
    150
    """
    return '{"n":0,"text":"' + "x" * (size - 17) + '"}'


def seconds_of(site: Site, *commands: list[str]) -> float:
    start = time.monotonic()
    for words in commands:
        site.ask(*words)
    return time.monotonic() - start


def time_command(site: Site, count: int, payload: str) -> Times:
    ids = [f"one-{n}" for n in range(SINGLE_COMMANDS)]
    enqueue_s = seconds_of(site, *(["enqueue", "noop", payload, "--id", name, "--delay", "1h"] for name in ids))
    cancel_s = seconds_of(site, *(["job", "cancel", name] for name in ids))

    (site.folder / "jobs.ndjson").write_text("\n".join(job("bulk", n, "1h", payload) for n in range(count)))
    bulk_s = seconds_of(site, ["enqueue", "--ndjson", "jobs.ndjson"])
    site.expect_scheduled("bulk", count)
    cancel_all_s = seconds_of(site, ["job", "cancel", "--all", "--queue", "bulk"])
    site.expect_scheduled("bulk", 0)

    return {("command", "enqueue"): enqueue_s * 1e6 / len(ids), ("command", "cancel"): cancel_s * 1e6 / len(ids),
            ("command", "enqueue_many"): bulk_s * 1e6 / count, ("command", "cancel_many"): cancel_all_s * 1e6 / count}


def time_client(site: Site, name: str, env: dict[str, str], count: int, payload: str) -> Times:
    seconds = json.loads(run([*CLIENTS[name], name, str(SINGLES), str(count), payload], site.folder, env))
    site.expect_scheduled(name, count)
    site.ask("queue", "purge", name, "--yes")

    jobs = {"enqueue": SINGLES, "cancel": SINGLES, "enqueue_many": count}
    return {(name, figure): seconds[figure] * 1e6 / jobs[figure] for figure in FIGURES}


def time_outbox(site: Site, count: int, payload: str) -> Times:
    enqueues = site.drain([("enqueue", job("rows", n, "1h", payload)) for n in range(count)])
    site.expect_scheduled("rows", count)
    cancels = site.drain([("cancel", f'{{"id":"rows-{n}"}}') for n in range(count)])
    site.expect_scheduled("rows", 0)
    return {("outbox", "enqueue_many"): 1e6 / enqueues, ("outbox", "cancel_many"): 1e6 / cancels}


def time_run(site: Site, ids: str, count: int, payload: str) -> Times:
    """From the resume of a queue to the end of its last job. `ids` is `chosen` or `generated`."""
    lines = [json.loads(job(ids, n, "0s", payload)) for n in range(count)]
    if ids == "generated":
        for line in lines:
            del line["id"]
    (site.folder / "jobs.ndjson").write_text("\n".join(map(json.dumps, lines)))
    site.ask("queue", "pause", ids)
    site.ask("enqueue", "--ndjson", "jobs.ndjson")

    waiting_since = time.monotonic()
    site.ask("queue", "resume", ids)
    start = time.time()
    while json.loads(site.ask("queue", "show", ids, "--json"))["completed_total"] < count:
        site.pause(waiting_since, "jobs have not completed")
        time.sleep(POLL_S)

    [last] = json.loads(site.ask("job", "list", "--queue", ids, "--limit", "1", "--json"))["items"]
    return {(f"{ids} ids", "run"): (datetime.fromisoformat(last["finished_at"]).timestamp() - start) * 1e6 / count}


def measure(binary: Path, store: str, count: int, payload: str) -> Times:
    times: Times = {}
    for ids in ("generated", "chosen"):
        with ExitStack() as stack:
            times |= time_run(Site(stack, binary, "postgres", store), ids, count, payload)

    with ExitStack() as stack:
        address = f"127.0.0.1:{free_port()}"
        site = Site(stack, binary, "postgres", store, address)
        token = site.ask("token", "add", "bench", "--role", "enqueue,cancel").strip()
        env = os.environ | {"HOURHAND_URL": f"http://{address}", "HOURHAND_TOKEN": token, "PYTHONPATH": str(ROOT / "sdk/python")}
        (site.folder / "node_modules").mkdir()
        (site.folder / "node_modules/hourhand").symlink_to(ROOT / "sdk/js")
        (site.folder / "client.ts").write_text((HERE / "clients/client.ts").read_text())

        times |= time_command(site, count, payload)
        for name in CLIENTS:
            times |= time_client(site, name, env, count, payload)
        # The outbox comes last, because the runner goes on deleting its rows.
        return times | time_outbox(site, count, payload)


def print_table(title: str, rounds: list[Times]) -> None:
    columns = [*FIGURES, "cancel_many", "run"]
    rows: dict[str, dict[str, str]] = defaultdict(dict)
    for interface, figure in rounds[0]:
        rows[interface][figure] = f"{median(times[interface, figure] for times in rounds):,.0f}"

    print(f"\n{title}: microseconds for a job\n{'':<14}" + "".join(f"{column:>14}" for column in columns))
    for interface, cells in rows.items():
        print(f"{interface:<14}" + "".join(f"{cells.get(column, ''):>14}" for column in columns), flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=os.environ.get("HOURHAND_BIN", ROOT / "target/release/hourhand"),
                        help="the build to measure [default: HOURHAND_BIN, else target/release/hourhand]")
    parser.add_argument("--store", action="append", choices=STORES, help="may be repeated [default: both]")
    parser.add_argument("--rounds", type=number, default=5, help="[default: %(default)s]")
    parser.add_argument("--small", type=number, default=100_000, help="jobs of 150 bytes in bulk [default: %(default)s]")
    parser.add_argument("--large", type=number, default=2_000, help="jobs of 50 kB in bulk [default: %(default)s]")
    given = parser.parse_args()
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: sys.exit(1))

    try:
        run([str(HERE / "install.sh"), "apalis"], ROOT, patience_s=1800)
        for store in given.store or STORES:
            for count, size in ((given.small, 150), (given.large, 50_000)):
                rounds = [measure(given.binary, store, count, payload_of(size)) for _ in range(given.rounds)]
                print_table(f"{store}, {count:,} jobs of {size:,} bytes", rounds)
    except (Failure, OSError) as why:
        print(f"error: {why}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
