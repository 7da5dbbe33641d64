#!/usr/bin/env python3
"""Measures a runner's start and a hot reload with many modules: see "Many modules" in docs/dev/performance.md."""

import argparse
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median

from bench import number
from processes import Failure, Process
from tiny_handlers import PATIENCE_S, SERVING, STORES, TinyProject, empty_module, temporary_directory

# The default of `handlers_scan`, so that each window includes one periodic scan.
WINDOW_S = 2


@dataclass(frozen=True)
class Start:
    runner: Process
    core_s: float
    due_job_s: float


def measure_start(project: TinyProject) -> Start:
    """Starts a runner while a job of the last module is due."""
    last_kind = project.kinds[-1:]
    project.command("enqueue", "--ndjson", str(project.write_jobs(last_kind)))
    # Only jobs that have been due for a second change the compile order.
    time.sleep(1)

    start = time.monotonic()
    runner = project.spawn_runner()
    while not project.total("completed", last_kind):
        runner.check()
        if time.monotonic() - start > PATIENCE_S:
            raise Failure(f"the due job did not complete within {PATIENCE_S} s")
        time.sleep(0.01)
    due_job_s = time.monotonic() - start

    runner.wait_for(SERVING, PATIENCE_S)
    core_s = runner.core_s()

    loaded = runner.log.read_text().count("handler loaded")
    if loaded != len(project.kinds):
        raise Failure(f"expected {len(project.kinds)} loaded modules, got {loaded}")
    return Start(runner, core_s, due_job_s)


def measure_idle(runner: Process) -> float:
    """The CPU time of one idle second."""
    # The runner reads new files again at its next scan.
    time.sleep(2 * WINDOW_S)

    before_s = runner.core_s()
    time.sleep(WINDOW_S)
    return (runner.core_s() - before_s) / WINDOW_S


def measure_replacement(project: TinyProject, runner: Process, idle_s: float) -> float:
    """The CPU time that a new version of one module adds to that of an idle runner."""
    before_s = runner.core_s()
    start = time.monotonic()
    project.install(project.kinds[-1], empty_module(len(project.kinds)))
    time.sleep(WINDOW_S)
    runner.wait_for("another version serves", PATIENCE_S)

    elapsed_s = time.monotonic() - start
    return runner.core_s() - before_s - idle_s * elapsed_s


def measure(store: str, modules: int) -> dict[str, float]:
    """Seconds, by the title of the figure."""
    with temporary_directory() as cache:
        with ExitStack() as stack:
            cold = measure_start(TinyProject(stack, store, modules, cache))
            cold.runner.end()

        with ExitStack() as stack:
            project = TinyProject(stack, store, modules, cache)
            cached = measure_start(project)
            idle_s = measure_idle(cached.runner)
            replacement_s = measure_replacement(project, cached.runner, idle_s)

    return {
        "cold start, CPU time": cold.core_s,
        "cold start, until the due job has run": cold.due_job_s,
        "cached start, CPU time": cached.core_s,
        "cached start, until the due job has run": cached.due_job_s,
        "an idle second, CPU time": idle_s,
        "replacing one module, CPU time": replacement_s,
    }


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--store", choices=STORES, default="redis", help="the runner's store")
    parser.add_argument("--modules", nargs="+", type=number, default=[10, 100, 1_000], help="numbers of modules")
    parser.add_argument("--rounds", type=number, default=5, help="how often each number is measured")
    return parser.parse_args()


def main() -> None:
    given = options()
    measured: dict[str, dict[int, list[float]]] = {}
    for turn in range(1, given.rounds + 1):
        for modules in given.modules:
            print(f"  round {turn}  {modules:,} modules", flush=True)
            for title, seconds in measure(given.store, modules).items():
                row = measured.setdefault(title, {})
                row.setdefault(modules, []).append(seconds * 1_000)

    print(f"\n{'medians in ms, by number of modules':<40}", *(f"{modules:10,}" for modules in given.modules))
    for title, row in measured.items():
        print(f"{title:<40}", *(f"{median(row[modules]):10,.1f}" for modules in given.modules))


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as error:
        sys.exit(f"bench-modules: {error}")
