"""What was measured, as a table and as JSON.

>>> percentile([4, 1, 3, 2], 50), percentile(range(1, 101), 99), percentile([7], 99)
(2, 99, 7)
>>> rate = "run_per_second"
>>> seen = [Measurement(rate, "hourhand", 1, 20.0), Measurement(rate, "a", 1, 10.0),
...         Measurement(rate, "hourhand", 2, 40.0), Measurement(rate, "a", 2, 5.0), Measurement(rate, "hourhand", 3, 7.0)]
>>> ratios(seen, rate, "a"), ratios(seen, rate, "b")
([2.0, 8.0], [])
>>> print(table(seen, ["a", "b"], "plain"))
<BLANKLINE>
no-op jobs a second, from the first one's beginning until all are settled
  hourhand                     20  (7 to 40)
  a                             8  (5 to 10)                 hourhand is at 5.00 times that
>>> once = [Measurement("module_per_second", queue, 1, value) for queue, value in ((OURS, 30), ("bee-queue", 30), ("dbos", 1))]
>>> [line.split("times that")[1] for line in table(once, ["bee-queue", "dbos"], "package").splitlines()[3:]]
['; minimum 1.5, target 1.8: MISSED', '; minimum 18, target 20']
"""

import math
import statistics
from dataclasses import dataclass

OURS = "hourhand"
# The release build of `cargo install` and `make build`, and the profiled build of `make package`.
BUILDS = ["plain", "package"]

# Name in JSON, what it is, and how a value is written.
FIGURES = [
    ("rust_whole_warm_per_second", "whole jobs a second in Rust, warm: check, read a row, POST, update the row", "{:,.0f}"),
    ("javascript_whole_warm_per_second", "whole jobs a second in TypeScript, warm: check with zod, read a row, POST, update the row", "{:,.0f}"),
    ("python_whole_warm_per_second", "whole jobs a second in Python, warm: check with pydantic, read a row, call Stripe, update the row", "{:,.0f}"),
    ("rust_sqlx_warm_per_second", "whole jobs a second in Rust with sqlx in the sandbox, warm", "{:,.0f}"),
    ("rust_receiver_warm_per_second", "whole jobs a second in the receiver for Rust, warm: the code of apalis's job", "{:,.0f}"),
    ("javascript_receiver_warm_per_second", "whole jobs a second in the receiver for Node.js, warm: the code of BullMQ's job", "{:,.0f}"),
    ("python_receiver_warm_per_second", "whole jobs a second in the receiver for Python, warm: the code of Celery's job", "{:,.0f}"),
    ("https_warm_per_second", "jobs a second that each POST over HTTPS from Rust, warm", "{:,.0f}"),
    ("http_warm_per_second", "jobs a second that each POST over HTTP from Rust, warm", "{:,.0f}"),
    ("javascript_warm_per_second", "jobs a second that each POST over HTTPS from TypeScript, warm", "{:,.0f}"),
    ("python_warm_per_second", "jobs a second that each POST over HTTPS from Python, warm: job.http, beside requests", "{:,.0f}"),
    ("requests_warm_per_second", "jobs a second that each POST over HTTPS from Python, warm: requests in both", "{:,.0f}"),
    ("autocommit_per_second", "jobs a second that each update a row: autocommit, beside a plain query", "{:,.0f}"),
    ("transaction_per_second", "jobs a second that each update a row: write without receipts, beside a plain query", "{:,.0f}"),
    ("receipt_per_second", "jobs a second that each update a row, with a receipt", "{:,.0f}"),
    ("module_per_second", "jobs a second that each update a row, with a receipt, by a Rust module", "{:,.0f}"),
    ("steps_rust_per_second", "steps a second in runs of ten that each update a row: Rust", "{:,.0f}"),
    ("steps_python_per_second", "steps a second in runs of ten that each update a row: Python", "{:,.0f}"),
    ("steps_event_p50_ms", "from sending an event to the next step's start, idle, p50, ms (less is better)", "{:,.2f}"),
    ("steps_event_p99_ms", "from sending an event to the next step's start, idle, p99, ms (at most 20, target 5)", "{:,.2f}"),
    ("run_per_second", "no-op jobs a second, from the first one's beginning until all are settled", "{:,.0f}"),
    ("redis8_due_per_second", "no-op jobs a second on Redis 8, enqueued without a delay", "{:,.0f}"),
    ("redis8_due_bulk_per_second", "such jobs enqueued a second in bulk", "{:,.0f}"),
    ("redis8_delayed_per_second", "no-op jobs a second on Redis 8, enqueued with a delay", "{:,.0f}"),
    ("redis8_delayed_bulk_per_second", "such jobs enqueued a second in bulk", "{:,.0f}"),
    ("single_per_second", "enqueued a second, one at a time, each awaited", "{:,.0f}"),
    ("bulk_per_second", "enqueued a second in bulk", "{:,.0f}"),
    ("late_p50_ms", "lateness on idle workers, p50, ms (less is better)", "{:,.2f}"),
    ("late_p99_ms", "lateness on idle workers, p99, ms (less is better)", "{:,.2f}"),
    ("scheduled_bytes", "Redis memory of a scheduled job, bytes (less is better)", "{:,.0f}"),
    ("worker_mib", "resident memory of the workers at its peak in the run, MiB (less is better)", "{:,.0f}"),
]


@dataclass(frozen=True)
class Goal:
    """The minimum of a ratio for each build, and its target. A minimum is a guard, just below what that build reaches.

    >>> [Goal(plain=1, package=1.3, target=2).verdict(1, build) for build in BUILDS]
    ['minimum 1, target 2', 'minimum 1.3, target 2: MISSED']
    """

    plain: float
    package: float
    target: float

    def verdict(self, ratio: float, build: str) -> str:
        minimum = self.package if build == "package" else self.plain
        missed = ": MISSED" if ratio < minimum else ""
        return f"minimum {minimum}, target {self.target}{missed}"


# Hourhand's value over a peer's, for the median of the rounds' ratios.
GOALS: dict[tuple[str, str], Goal] = {
    ("rust_whole_warm_per_second", "bullmq"): Goal(plain=1.05, package=1.2, target=1.5),
    ("rust_whole_warm_per_second", "apalis-redis"): Goal(plain=0.6, package=0.6, target=0.85),
    ("javascript_whole_warm_per_second", "bullmq"): Goal(plain=0.4, package=0.44, target=0.6),
    ("python_whole_warm_per_second", "celery"): Goal(plain=0.6, package=0.7, target=0.9),
    ("javascript_receiver_warm_per_second", "bullmq"): Goal(plain=0.6, package=0.58, target=1),
    ("python_receiver_warm_per_second", "celery"): Goal(plain=0.85, package=0.85, target=1),
    ("https_warm_per_second", "bee-queue"): Goal(plain=1, package=1.4, target=1.5),
    ("http_warm_per_second", "bee-queue"): Goal(plain=0.8, package=1.15, target=1.5),
    ("javascript_warm_per_second", "bullmq"): Goal(plain=0.45, package=0.45, target=0.6),
    ("python_warm_per_second", "celery"): Goal(plain=3.1, package=3.5, target=4),
    ("requests_warm_per_second", "celery"): Goal(plain=1.05, package=1.15, target=2),
    ("autocommit_per_second", "bee-queue"): Goal(plain=1.15, package=1.45, target=1.5),
    ("receipt_per_second", "bee-queue"): Goal(plain=1.4, package=1.7, target=2),
    ("module_per_second", "bee-queue"): Goal(plain=1.2, package=1.5, target=1.8),
    ("module_per_second", "dbos"): Goal(plain=16, package=18, target=20),
    ("steps_rust_per_second", "dbos"): Goal(plain=6, package=7, target=15),
    ("steps_python_per_second", "dbos"): Goal(plain=3.5, package=4, target=5),
    ("run_per_second", "bee-queue"): Goal(plain=1.15, package=1.75, target=2),
    ("run_per_second", "apalis-redis"): Goal(plain=0.9, package=1, target=1.2),
    ("redis8_due_per_second", "chasquimq"): Goal(plain=0.85, package=1.05, target=1),
    ("redis8_delayed_per_second", "chasquimq"): Goal(plain=2.3, package=3.4, target=1),
}


@dataclass
class Measurement:
    figure: str
    queue: str
    round: int
    value: float


def percentile(values: list[float], part: float) -> float:
    """The smallest value that so many in a hundred do not exceed."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(len(ordered) * part / 100) - 1)]


def ratios(measured: list[Measurement], figure: str, peer: str) -> list[float]:
    """Hourhand's value over the peer's, for each round that has both."""
    found = [one for one in measured if one.figure == figure]
    return [ours.value / theirs.value for theirs in found if theirs.queue == peer
            for ours in found if ours.queue == OURS and ours.round == theirs.round]


def summary(measured: list[Measurement], peers: list[str]) -> list[dict]:
    """Medians over the rounds, with the lowest and the highest value."""
    rows = []
    for figure, _, _ in FIGURES:
        for queue in (OURS, *peers):
            values = [one.value for one in measured if one.figure == figure and one.queue == queue]
            beside = ratios(measured, figure, queue) if queue != OURS else []
            rows.append({
                "figure": figure, "queue": queue, "measurements": len(values),
                "median": statistics.median(values) if values else None,
                "lowest": min(values, default=None), "highest": max(values, default=None),
                "hourhand_to_this": statistics.median(beside) if beside else None,
            })
    return rows


def table(measured: list[Measurement], peers: list[str], build: str) -> str:
    """The figures of which there is anything, each with a line for each queue that was measured."""
    lines = []
    rows = summary(measured, peers)
    for figure, title, form in FIGURES:
        ours = [row for row in rows if row["figure"] == figure and row["measurements"]]
        if ours:
            lines += ["", title]
        for row in ours:
            spread = f"({form.format(row['lowest'])} to {form.format(row['highest'])})" if row["measurements"] > 1 else ""
            beside = row["hourhand_to_this"]
            told = f"hourhand is at {beside:.{2 if beside >= 0.1 else 4}f} times that" if beside is not None else ""
            if beside is not None and (goal := GOALS.get((figure, row["queue"]))):
                told += f"; {goal.verdict(beside, build)}"
            lines.append(f"  {row['queue']:<16}{form.format(row['median']):>15}  {spread:<26}{told}".rstrip())
    return "\n".join(lines)
