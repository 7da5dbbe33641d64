"""Measures the core time of a job in two builds, whose runners work in turns."""

import json
import resource
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path

import posts
import updates
import whole
from nginx import Nginx, make_certificates, served
from postgres import Postgres
from processes import Embedded, Failure, Redis, free_port
from queues import GUESTS, HOME, NOOP, Hourhand, Job

# The turns of a round. In each four of them, a steady drift of the machine's speed hits both builds alike.
TURNS = [0, 1, 1, 0] * 2
FEWEST_JOBS = 20
# Each thread has its own warm slots, so a small turn can need all its slots on one of them.
FEWEST_HELD_JOBS = 3 * FEWEST_JOBS
EVERY_S = 0.01
# A runner may have to compile its handler first.
PATIENCE_S = 900


@dataclass(frozen=True)
class Part:
    """One kind of job."""

    title: str
    # A module of target/guests, a language of the directory handlers, or "sql".
    handler: str
    embedded: bool = False
    # Each job has its own calls to the store: a request to the HTTP API enqueues it, and the runner has one slot.
    single: bool = False


PARTS = {
    "noop": Part("no-op", "noop"),
    "single": Part("no-op, one at a time", "noop", single=True),
    "embedded": Part("no-op, embedded", "noop", embedded=True),
    "embedded-single": Part("no-op, embedded, one at a time", "noop", embedded=True, single=True),
    "post": Part("POST from Rust", "fetch"),
    "update": Part("update from Rust", "order_update"),
    "sql": Part("update from SQL", "sql"),
    "typescript": Part("POST from TypeScript", "javascript"),
    "python": Part("POST from Python", "python"),
    "requests": Part("POST from Python with requests", "requests"),
    "rust-whole": Part("whole job in Rust", "order_charge"),
    "typescript-whole": Part("whole job in TypeScript", "javascript_whole"),
    "python-whole": Part("whole job in Python", "python_whole"),
}
# The handlers of whole jobs, each with its part in whole.py.
WHOLE = {"order_charge": "rust_whole", "javascript_whole": "javascript_whole", "python_whole": "python_whole"}
LANGUAGES = ("javascript", "python", "requests", "javascript_whole", "python_whole")
UPDATING = ("order_update", "sql")


def commands_core_s() -> float:
    """The core time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Side:
    """A new runner of one build, with its own store. The core time of both is booked, also that between its turns."""

    def __init__(self, stack: ExitStack, folder: Path, hourhand: Hourhand, job: Job, part: Part):
        self.part = part
        self.store = Embedded(folder) if part.embedded else stack.enter_context(Redis(folder))
        # The layout of a file in the page cache changes the cost of a start by a tenth. With a new copy, that is noise and no bias.
        self.hourhand = hourhand.doing(job)
        self.hourhand.binary = Path(shutil.copy(hourhand.binary, folder / "program"))
        self.port = free_port()
        flags = ["--concurrency", "1"] if part.single else []
        self.runner = stack.enter_context(self.hourhand.start(self.store, *flags, port=self.port))
        self.token = self.ask("token", "add", "bench", "--role", "enqueue").strip() if part.single else ""
        self.processes = [self.runner, self.store.process] if isinstance(self.store, Redis) else [self.runner]
        self.jobs = 0
        self.read_s = 0.0
        self.spent_s = {"run": 0.0, "enqueue": 0.0}

    def ask(self, *words: str) -> str:
        return self.hourhand.ask(self.store, *words)

    def book(self, figure: str) -> None:
        """Adds the core time since the last call to a figure."""
        before_s, self.read_s = self.read_s, sum(process.core_s() for process in self.processes)
        self.spent_s[figure] += self.read_s - before_s

    def reset(self) -> None:
        self.book("run")
        self.spent_s = dict.fromkeys(self.spent_s, 0.0)

    def switch_queue(self, action: str) -> None:
        """Pauses or resumes the queue. Redis's time for that command and its event is not booked: it belongs to no job."""
        if not isinstance(self.store, Redis):
            self.ask("queue", action, self.hourhand.kind)
            return
        self.runner.child.send_signal(signal.SIGSTOP)
        before_s = self.store.process.core_s()
        self.ask("queue", action, self.hourhand.kind)
        self.read_s += self.store.process.core_s() - before_s
        self.runner.child.send_signal(signal.SIGCONT)

    def turn(self, count: int, first: int) -> None:
        self.start_jobs(count, first)
        self.until_idle_with("completed_total", self.jobs)

    def held_turn(self, count: int, first: int, server: Nginx) -> None:
        """A turn whose server answers only when many jobs wait for it, so that each of them warms its own slot.

        In Python, a cold slot costs more than the job itself. A build that ends jobs before it starts others would warm
        fewer slots in an ordinary turn, and pay for the rest in the measured ones.
        """
        server.child.send_signal(signal.SIGSTOP)
        self.start_jobs(count, first)
        self.until_idle_with("running", FEWEST_HELD_JOBS)

        server.child.send_signal(signal.SIGCONT)
        self.until_idle_with("completed_total", self.jobs)

    def start_jobs(self, count: int, first: int) -> None:
        """Enqueues jobs into the paused queue, and then resumes it."""
        self.switch_queue("pause")
        self.book("run")
        if self.part.single:
            self.hourhand.enqueue_by_api(self.port, self.token, count)
        else:
            before_s = commands_core_s()
            self.hourhand.enqueue(self.store, count, lambda _: 0, first)
            self.spent_s["enqueue"] += commands_core_s() - before_s
        self.book("enqueue")
        self.jobs += count
        self.switch_queue("resume")

    def until_idle_with(self, counter: str, minimum: int) -> None:
        """Asks the store only while the runner is idle, because the questions would cost a slower build more."""
        give_up = time.monotonic() + PATIENCE_S
        while time.monotonic() < give_up:
            self.runner.check()
            before_s = self.runner.core_s()
            time.sleep(EVERY_S)
            if self.runner.core_s() - before_s > EVERY_S / 100:
                continue
            queue = json.loads(self.ask("queue", "show", self.hourhand.kind, "--json"))
            if queue["failed_total"]:
                raise Failure(f"jobs failed: {self.ask('job', 'list', '--limit', '1')}")
            if queue[counter] >= minimum:
                return
        raise Failure(f"`{counter}` did not reach {minimum} within {PATIENCE_S} s")


def with_handler(binary: Path, handler: str, folder: Path) -> Hourhand:
    """A build with its own version of the handler, so that changes of the libraries for handlers count too."""
    if handler in LANGUAGES:
        folder.mkdir()
        return Hourhand(binary, Path(shutil.copy(posts.built(binary, handler).module, folder)))
    if handler == "sql":
        return Hourhand(binary, updates.HANDLER)

    # An earlier build lacks the modules that were added since.
    own_module = binary.with_name("guests") / f"{handler}.wasm"
    return Hourhand(binary, own_module if own_module.exists() else GUESTS / own_module.name)


class Trial:
    """Both builds with the handler of one part, and the server that its jobs call."""

    def __init__(self, stack: ExitStack, binaries: list[Path], part: Part):
        self.part = part
        HOME.mkdir(parents=True, exist_ok=True)
        # Not in /tmp, which may be in memory.
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=HOME)))
        self.builds = [with_handler(binary, part.handler, self.folder / f"built{n}") for n, binary in enumerate(binaries)]
        self.shop = updates.Shop(stack.enter_context(Postgres()), self.builds[0], 10) if part.handler in UPDATING else None
        self.post = posts.Post("http", make_certificates(self.folder)) if part.handler in ("fetch", *LANGUAGES, *WHOLE) else None
        if self.post and part.handler in WHOLE:
            self.post = whole.charge(WHOLE[part.handler], self.post.authority, stack.enter_context(Postgres()), 10)

    @contextmanager
    def job(self, folder: Path, count: int) -> Iterator[tuple[Job, Nginx | None]]:
        """The job of a round, and the web server that it calls. Afterwards, its server must have seen the work of so many jobs."""
        if self.shop:
            self.shop.renew(count)
            self.shop.postgres.ask("vacuum analyze orders")
            yield self.shop.job(self.builds[0], updates.RECEIPT), None
            self.shop.closed_per_second("hourhand_receipts", count, updates.RECEIPT)
        elif self.post:
            orders = self.post.orders(count) if isinstance(self.post, whole.Charge) else nullcontext()
            with orders, self.post.server(folder) as nginx:
                yield self.post.to(nginx.port), nginx
                served(nginx.requests(), count, self.post.body_bytes)
        else:
            yield NOOP, None

    def round(self, turns: list[int], count: int) -> list[dict[str, float]]:
        """Microseconds of core time for a job, by build and figure. Each build has one more turn first, which warms its runner."""
        warming = turns[:2]
        has_large_slots = self.part.handler in LANGUAGES
        warming_count = max(count, FEWEST_HELD_JOBS) if has_large_slots else count
        warming_total = warming_count * len(warming)

        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=self.folder)))
            job, server = stack.enter_context(self.job(folder, warming_total + count * len(turns)))
            sides = {n: Side(stack, folder / str(n), self.builds[n], job, self.part) for n in warming}

            for place, n in enumerate(warming):
                if server and has_large_slots:
                    sides[n].held_turn(warming_count, place * warming_count, server)
                else:
                    sides[n].turn(warming_count, place * warming_count)
            for side in sides.values():
                side.reset()

            for place, n in enumerate(turns):
                sides[n].turn(count, warming_total + place * count)
            for side in sides.values():
                side.book("run")
        return [{figure: s * 1e6 / (count * turns.count(n)) for figure, s in sides[n].spent_s.items()} for n in (0, 1)]

    def jobs_for(self, turn_s: float) -> int:
        """How many jobs take about so much core time. Small turns cost more for each job, so this takes two steps."""
        count = FEWEST_JOBS
        for _ in range(2):
            job_us = max(sum(spent.values()) for spent in self.round(TURNS[:2], count))
            count = max(FEWEST_JOBS, round(turn_s * 1e6 / job_us))
        return count


def measure(binaries: list[Path], part: Part, rounds: int, turn_s: float) -> dict[str, list[tuple[float, float]]]:
    """For each figure of a part, the microseconds of both builds in each round."""
    with ExitStack() as stack:
        trial = Trial(stack, binaries, part)
        count = trial.jobs_for(turn_s)
        # Neither build is always the first.
        seen = [trial.round([n ^ (number % 2) for n in TURNS], count) for number in range(rounds)]
    figures = ("run", "enqueue") if part.handler == "noop" else ("run",)
    return {figure: [(before[figure], after[figure]) for before, after in seen] for figure in figures}
