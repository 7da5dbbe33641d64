#!/usr/bin/env python3
"""Measures two builds of hourhand, interleaved, on a new Redis each time, and prints which figures got slower.

usage: scripts/bench/peers/compare_builds.py BEFORE AFTER [ROUNDS]

A figure counts as slower if it was worse in every round, and by more than 5 % in the median. Then the exit code is 1. It takes five rounds
to tell that from noise, so with fewer there is no verdict.
"""

import json
import os
import statistics
import sys
import tempfile
from pathlib import Path

from processes import Failure, Redis, run

ROUNDS = 5
NOISE = 0.05
# The built-in handler of `bench` is a plain program: it would not show what handlers of the SDK cost.
HANDLER = Path(__file__).resolve().parents[3] / "target" / "guests" / "noop.wasm"
# Store, part and name in the answer of `hourhand bench`; what it is, and whether more is better.
FIGURES = [
    ("redis", "throughput", "jobs_per_second", "Redis: jobs run a second", True),
    ("redis", "throughput", "enqueue_single_per_second", "Redis: enqueued a second, one at a time", True),
    ("redis", "throughput", "enqueue_bulk_per_second", "Redis: enqueued a second, in bulk", True),
    ("redis", "cost", "store_cpu_ms", "ms of Redis for a job that comes by itself", False),
    ("redis", "cost", "runner_cpu_ms", "ms of the runner for a job that comes by itself", False),
    ("embedded", "throughput", "jobs_per_second", "embedded: jobs run a second", True),
    ("embedded", "throughput", "enqueue_single_per_second", "embedded: enqueued a second, one at a time", True),
    ("embedded", "throughput", "enqueue_bulk_per_second", "embedded: enqueued a second, in bulk", True),
]


def measure(binary: Path) -> list[float]:
    def bench(*arguments: str) -> dict[str, dict[str, float]]:
        command = [str(binary), "--json", "bench", *arguments, "--rounds", "1", "--jobs", "100000", "--handler", str(HANDLER)]
        return json.loads(run(command, Path.cwd()))

    with tempfile.TemporaryDirectory() as folder, Redis(Path(folder) / "redis") as redis:
        answers = {"redis": bench("throughput", "cost", "--store", f"redis://127.0.0.1:{redis.port}")}
    answers["embedded"] = bench("throughput")
    return [float(answers[store][part][name]) for store, part, name, _, _ in FIGURES]


def verdict(ratios: list[float], is_more_better: bool) -> str:
    """
    >>> verdict([0.9, 0.95, 0.8], True), verdict([0.9, 1.01, 0.8], True), verdict([0.99, 0.98, 0.99], True)
    ('SLOWER', '', '')
    >>> verdict([0.9, 0.95, 0.8], False), verdict([1.1, 1.2, 1.05], False)
    ('faster', 'SLOWER')
    """
    gains = [ratio if is_more_better else 1 / ratio for ratio in ratios]
    if max(gains) < 1 and statistics.median(gains) < 1 - NOISE:
        return "SLOWER"
    return "faster" if min(gains) > 1 and statistics.median(gains) > 1 + NOISE else ""


def arguments(words: list[str]) -> tuple[list[Path], int]:
    """
    >>> arguments(["/bin/sh", "/bin/sh", "3"])
    Traceback (most recent call last):
    processes.Failure: both builds are the same file: copy the earlier one before you build again
    >>> arguments(["", "/bin/sh"])
    Traceback (most recent call last):
    processes.Failure: expected two programs of hourhand and a number of rounds; '' is no program
    """
    expected = "expected two programs of hourhand and a number of rounds"
    if len(words) not in (2, 3):
        raise Failure(expected)
    for word in words[:2]:
        if not (os.path.isfile(word) and os.access(word, os.X_OK)):
            raise Failure(f"{expected}; {word!r} is no program")
    if os.path.samefile(*words[:2]):
        raise Failure("both builds are the same file: copy the earlier one before you build again")
    rounds = words[2] if len(words) == 3 else str(ROUNDS)
    if not rounds.isdecimal() or int(rounds) < 1:
        raise Failure(f"{expected}; {rounds!r} is no number from 1 on")
    return [Path(word).resolve() for word in words[:2]], int(rounds)


def main() -> int:
    try:
        builds, rounds = arguments(sys.argv[1:])
    except Failure as why:
        print(f"error: {why}", file=sys.stderr)
        return 2
    seen: list[list[list[float]]] = []
    try:
        for turn in range(rounds):
            # Neither build is always the first.
            order = [0, 1] if turn % 2 == 0 else [1, 0]
            pair = {place: measure(builds[place]) for place in order}
            seen.append([pair[0], pair[1]])
            print(f"round {turn + 1} of {rounds}", file=sys.stderr)
    except Failure as why:
        print(f"error: {why}", file=sys.stderr)
        return 2
    is_slower = False
    print(f"{'':<50}{'before':>10}{'after':>10}   after / before")
    for place, (_, _, _, title, is_more_better) in enumerate(FIGURES):
        ratios = [after[place] / before[place] for before, after in seen]
        told = verdict(ratios, is_more_better) if rounds >= ROUNDS else ""
        is_slower = is_slower or told == "SLOWER"
        before, after = (statistics.median(pair[build][place] for pair in seen) for build in (0, 1))
        spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        decimals = 3 if before < 100 else 0
        print(f"{title:<50}{before:>10,.{decimals}f}{after:>10,.{decimals}f}   {spread} {told}".rstrip())
    if rounds < ROUNDS:
        print(f"No verdict: that takes {ROUNDS} rounds.")
    return int(is_slower)


if __name__ == "__main__":
    sys.exit(main())
