#!/usr/bin/env python3
"""Measures jobs of many kinds against jobs of one kind: see "Many kinds" in docs/dev/performance.md."""

import argparse
import random
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from bench import number
from core_time import commands_core_s
from processes import Failure
from report import BUILDS, Goal
from tiny_handlers import PATIENCE_S, SERVING, STORES, TinyProject, temporary_directory

SPREADS = ["even", "uneven"]
# Each part, with the process whose CPU time it shows.
PARTS = {"run": "runner", "enqueue": "command"}

# The rate over that of one kind, by part, store and number of kinds. A goal applies to both spreads.
GOALS = {
    ("run", "redis", 30): Goal(plain=0.65, package=0.55, target=0.8),
    ("run", "redis", 300): Goal(plain=0.5, package=0.37, target=0.8),
    ("run", "embedded", 30): Goal(plain=0.65, package=0.46, target=0.8),
    ("run", "embedded", 300): Goal(plain=0.5, package=0.36, target=0.8),
    ("enqueue", "redis", 30): Goal(plain=0.8, package=0.74, target=0.8),
    ("enqueue", "redis", 300): Goal(plain=0.32, package=0.27, target=0.8),
    ("enqueue", "embedded", 30): Goal(plain=0.65, package=0.6, target=0.8),
    ("enqueue", "embedded", 300): Goal(plain=0.4, package=0.39, target=0.8),
}


@dataclass(frozen=True)
class Case:
    store: str
    kinds: int = 1
    spread: str = "even"

    def __str__(self) -> str:
        return f"{self.store:<9}{self.kinds:>5}  {self.spread:<7}"


@dataclass(frozen=True)
class Sample:
    """The time of a run or an enqueue, and its CPU time."""

    elapsed_s: float
    hourhand_s: float
    redis_s: float


def kinds_of_jobs(kinds: list[str], spread: str, jobs: int) -> list[str]:
    """The kind of each job, in the order of the enqueue.

    >>> kinds_of_jobs(["a", "b", "c"], "even", 5)
    ['a', 'b', 'c', 'a', 'b']
    >>> uneven = kinds_of_jobs(["a", "b", "c"], "uneven", 11_000)
    >>> [round(uneven.count(kind), -3) for kind in "abc"]
    [6000, 3000, 2000]
    """
    if spread == "even":
        return [kinds[job % len(kinds)] for job in range(jobs)]

    weights = [1 / rank for rank in range(1, len(kinds) + 1)]
    return random.Random(0).choices(kinds, weights, k=jobs)


def rate_ratio(samples: list[Sample], one_kind: list[Sample]) -> float:
    """The median of the rounds' ratios.

    >>> rate_ratio([Sample(s, 0, 0) for s in (2, 4, 9)], [Sample(s, 0, 0) for s in (1, 1, 9)])
    0.5
    """
    return median(one.elapsed_s / many.elapsed_s for many, one in zip(samples, one_kind, strict=True))


def measure_enqueue(project: TinyProject, spread: str, jobs: int) -> Sample:
    file = project.write_jobs(kinds_of_jobs(project.kinds, spread, jobs))
    # Creates the store.
    project.command("queue", "pause", project.kinds[0])

    command_s = commands_core_s()
    redis_s = project.redis_core_s()
    start = time.monotonic()
    project.command("enqueue", "--ndjson", str(file))
    return Sample(time.monotonic() - start, commands_core_s() - command_s, project.redis_core_s() - redis_s)


def measure_run(project: TinyProject, jobs: int, flags: list[str]) -> Sample:
    project.pause_all()
    runner = project.spawn_runner(*flags)
    runner.wait_for(SERVING, PATIENCE_S)
    if project.total("completed", project.kinds):
        raise Failure("jobs ran before their queues were resumed")

    runner_s = runner.core_s()
    redis_s = project.redis_core_s()
    start = time.monotonic()
    project.resume_all()
    while (left := jobs - project.total("completed", project.kinds)) > 0:
        runner.check()
        if time.monotonic() - start > PATIENCE_S:
            raise Failure(f"{left} jobs were left after {PATIENCE_S} s")
        # A poll costs more with many kinds, so polls are frequent only near the end.
        time.sleep(max(0.01, left / 200_000))
    sample = Sample(time.monotonic() - start, runner.core_s() - runner_s, project.redis_core_s() - redis_s)

    project.check_completed(jobs)
    return sample


def measure(case: Case, cache: Path, given: argparse.Namespace) -> dict[str, Sample]:
    flags = ["--completed-count", given.completed_count] if given.completed_count else []
    with ExitStack() as stack:
        project = TinyProject(stack, case.store, case.kinds, cache)
        enqueue = measure_enqueue(project, case.spread, given.jobs)
        run = measure_run(project, given.jobs, flags)
    return {"run": run, "enqueue": enqueue}


def print_table(part: str, measured: dict[Case, list[Sample]], jobs: int, build: str) -> None:
    print(f"\n{part}: medians, with the CPU time of a job")
    print(f"store    kinds  spread    jobs/s{PARTS[part]:>9} µs  Redis µs  of one kind")
    for case, samples in measured.items():
        rate = median(jobs / sample.elapsed_s for sample in samples)
        hourhand_us = median(sample.hourhand_s for sample in samples) * 1e6 / jobs
        redis_us = median(sample.redis_s for sample in samples) * 1e6 / jobs
        redis = f"{redis_us:.1f}" if case.store == "redis" else "-"
        ratio = rate_ratio(samples, measured[Case(case.store)])

        line = f"{case}{rate:9,.0f}{hourhand_us:12.1f}{redis:>10}{ratio:13.2f}"
        if goal := GOALS.get((part, case.store, case.kinds)):
            line += f"  {goal.verdict(ratio, build)}"
        print(line)


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--store", nargs="+", choices=STORES, default=STORES, help="the stores to measure")
    parser.add_argument("--kinds", nargs="+", type=number, default=[30, 300], help="numbers of kinds, besides 1")
    parser.add_argument("--spread", nargs="+", choices=SPREADS, default=SPREADS, help="how the kinds share the jobs")
    parser.add_argument("--jobs", type=number, default=36_000, help="jobs of a measurement")
    parser.add_argument("--rounds", type=number, default=3, help="how often each case is measured")
    parser.add_argument("--completed-count", metavar="N", help="the runner's setting; `none` keeps all records")
    parser.add_argument("--build", choices=BUILDS, default="package", help="the build whose minimums apply")
    return parser.parse_args()


def main() -> None:
    given = options()
    cases: list[Case] = []
    for store in given.store:
        cases.append(Case(store))
        for kinds in sorted(set(given.kinds) - {1}):
            cases += [Case(store, kinds, spread) for spread in given.spread]

    measured: dict[str, dict[Case, list[Sample]]] = {part: {case: [] for case in cases} for part in PARTS}
    with temporary_directory() as cache:
        for turn in range(1, given.rounds + 1):
            for case in cases:
                line = f"  round {turn}  {case}"
                for part, sample in measure(case, cache, given).items():
                    measured[part][case].append(sample)
                    line += f"  {part} {given.jobs / sample.elapsed_s:7,.0f}/s"
                print(line, flush=True)
            # A drift of the machine's speed must not always favour the same case.
            cases.reverse()

    for part in PARTS:
        print_table(part, measured[part], given.jobs, given.build)


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as error:
        sys.exit(f"bench-kinds: {error}")
