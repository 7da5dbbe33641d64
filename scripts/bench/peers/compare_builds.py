#!/usr/bin/env python3
"""Compares the core time of a job in two builds of hourhand: see "Comparing two builds" in docs/dev/performance.md.

Exit codes: 0 no figure is slower, 1 a figure is slower, 2 error, 3 the noise is too large to tell."""

import argparse
import math
import os
import signal
import statistics
import sys
from pathlib import Path

from core_time import PARTS, measure
from processes import Failure

# A loss of this size must not pass.
LOSS = 0.05
# A smaller loss isn't reported. Without this margin, equal builds would fail on one of the figures in every fourth run.
MARGIN = 0.01
FEWEST_ROUNDS = 5
NO_SLOWER, SLOWER, UNKNOWN = "no slower", "SLOWER", "can't tell"


def change(rounds: list[tuple[float, float]]) -> tuple[float, float, float]:
    """The change of the cost from before to after, and the ends of its 95 % confidence interval.

    A round is one sample, however many turns it has: two processes of one build can differ for as long as they live.

    >>> [round(it, 3) for it in change([(100, 103), (200, 210), (100, 107), (50, 52), (100, 106)])]
    [0.05, 0.03, 0.07]
    >>> change([(1, 2)] * 4)
    (1.0, -1.0, inf)
    """
    logs = [math.log(after / before) for before, after in rounds]
    mean, freedom = statistics.fmean(logs), len(logs) - 1
    # Student's t, to within 0.01 from four degrees of freedom on.
    reach = math.inf if len(logs) < FEWEST_ROUNDS else (1.96 + 2.4 / freedom + 3.5 / freedom**2) * statistics.stdev(logs) / math.sqrt(len(logs))
    return math.expm1(mean), math.expm1(mean - reach), math.expm1(mean + reach)


def verdict(rounds: list[tuple[float, float]]) -> str:
    """Slower if the whole interval is above MARGIN, else no slower if it is below LOSS.

    The verdicts of 1,000 simulated runs, in which the machine's speed varies by a third, and each build has some noise of its own:

    >>> import random
    >>> def verdicts(loss: float, noise: float, rounds: int = 15) -> dict[str, int]:
    ...     draw = random.Random(7)
    ...     def one() -> tuple[float, float]:
    ...         machine = draw.lognormvariate(4, 0.3)
    ...         return machine * draw.lognormvariate(0, noise), machine * draw.lognormvariate(0, noise) * (1 + loss)
    ...     seen = [verdict([one() for _ in range(rounds)]) for _ in range(1000)]
    ...     return {name: seen.count(name) for name in (NO_SLOWER, SLOWER, UNKNOWN)}
    >>> verdicts(loss=0.05, noise=0.02)
    {'no slower': 1, 'SLOWER': 998, "can't tell": 1}
    >>> verdicts(loss=0, noise=0.02)
    {'no slower': 999, 'SLOWER': 1, "can't tell": 0}

    More noise leads to "can't tell", and seldom to a wrong verdict. More rounds make up for it.

    >>> verdicts(loss=0.05, noise=0.06)
    {'no slower': 22, 'SLOWER': 361, "can't tell": 617}
    >>> verdicts(loss=0, noise=0.06)
    {'no slower': 564, 'SLOWER': 7, "can't tell": 429}
    >>> verdicts(loss=0.05, noise=0.06, rounds=60)
    {'no slower': 27, 'SLOWER': 925, "can't tell": 48}
    """
    _, low, high = change(rounds)
    if low > MARGIN:
        return SLOWER
    return NO_SLOWER if high < LOSS else UNKNOWN


def exit_code(verdicts: list[str]) -> int:
    """
    >>> exit_code([NO_SLOWER]), exit_code([UNKNOWN, SLOWER]), exit_code([NO_SLOWER, UNKNOWN])
    (0, 1, 3)
    """
    return 1 if SLOWER in verdicts else 3 if UNKNOWN in verdicts else 0


def row(title: str, rounds: list[tuple[float, float]]) -> str:
    """
    >>> " ".join(row("run", [(100, 103), (100, 105), (100, 107), (100, 104), (100, 106)]).split())
    'run 100.0 105.0 +5.0% +3.0% to +7.0% SLOWER'
    """
    before, after = (statistics.geometric_mean(costs) for costs in zip(*rounds))
    mean, low, high = change(rounds)
    interval = f"{low:+.1%} to {high:+.1%}" if math.isfinite(high) else f"needs {FEWEST_ROUNDS} rounds"
    return f"{title:<42}{before:>9,.1f}{after:>9,.1f}{mean:>+9.1%}{interval:>20}  {verdict(rounds)}"


def program(word: str) -> Path:
    if not (os.path.isfile(word) and os.access(word, os.X_OK)):
        raise argparse.ArgumentTypeError(f"expected a program, got {word!r}")
    return Path(word).resolve()


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("before", type=program, help="the earlier build; it runs the modules of a directory guests beside it, if there is one")
    parser.add_argument("after", type=program, help="the later build; a copy of the earlier one shows the machine's noise")
    parser.add_argument("--part", action="append", choices=PARTS, help="measure this part alone; may be repeated [default: all]")
    parser.add_argument("--rounds", type=int, default=15, help="how often both runners start again [default: %(default)s]")
    parser.add_argument("--turn-ms", type=int, default=120, help="the core time of one turn of a runner [default: %(default)s]")
    given = parser.parse_args()
    if min(given.rounds, given.turn_ms) < 1:
        parser.error("expected numbers from 1 on for --rounds and --turn-ms")
    if given.before.samefile(given.after):
        parser.error("both builds are the same file: copy the earlier one before you build again")
    return given


def main() -> int:
    given = options()
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: sys.exit(2))
    print(f"{'µs of core time for a job':<42}{'before':>9}{'after':>9}{'change':>9}{'95 % interval':>20}", flush=True)
    verdicts: list[str] = []
    unknown: list[str] = []
    for name in given.part or PARTS:
        try:
            figures = measure([given.before, given.after], PARTS[name], given.rounds, given.turn_ms / 1000)
        except (Failure, OSError) as why:
            print(f"error: {name}: {why}", file=sys.stderr)
            return 2
        for figure, rounds in figures.items():
            print(row(f"{PARTS[name].title}: {figure}", rounds), flush=True)
            verdicts.append(verdict(rounds))
        if UNKNOWN in verdicts[-len(figures):]:
            unknown.append(name)
    if unknown:
        print(f'For a narrower interval, repeat the command with PART="{" ".join(unknown)}" ROUNDS={4 * max(given.rounds, FEWEST_ROUNDS)}')
    return exit_code(verdicts)


if __name__ == "__main__":
    sys.exit(main())
