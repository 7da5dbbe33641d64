"""The queues that are measured: how each is installed, filled and run, and how one sees that all of its jobs are settled.

Every peer has a program of its own in node, celery, dbos or apalis, which takes a mode, how many jobs, and for `delayed` over how many milliseconds:
  worker    runs jobs, the number at once; at SIGTERM it writes how many it has run, when the first and the last began, and how late
  single    enqueues jobs one at a time, each awaited before the next
  bulk      enqueues jobs by the fastest call that the peer has
  far       the same, due in five days
  delayed   jobs due evenly over that time, from three seconds on
The program in chasquimq has only `worker` and `bulk`, with the arguments that its main.rs lists.
"""

import copy
import http.client
import json
import os
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from postgres import Postgres
from processes import Failure, Process, Redis, Store, free_port, run

ROOT = Path(__file__).resolve().parents[3]
HOME = ROOT / "target" / "peers"
GUESTS = ROOT / "target/guests"
RELEASED = ROOT / "tests/released/6014989/fetch.wasm"
LEAD_S = 3
SETTLE_S = 3


def payload() -> str:
    """150 bytes of JSON, which the handler noop decodes too; its due time, an instant of 2001, stands for none."""
    fields = {"due": 1_000_000_000_000, "n": 0, "text": ""}
    fields["text"] = "x" * (150 - len(json.dumps(fields, separators=(",", ":"))))
    return json.dumps(fields, separators=(",", ":"))


PAYLOAD = payload()


@dataclass(frozen=True)
class Job:
    """What all jobs of a measurement are."""

    kind: str
    payload: str
    # Hourhand's manifest.
    manifest: str = ""
    # Variables of the workers.
    env: dict[str, str] = field(default_factory=dict)
    # Hourhand's settings.
    settings: str = ""

    def payload_of(self, number: int) -> str:
        """Where the payload has the id 0, each job has its own number."""
        return self.payload.replace('"id":0', f'"id":{number}')


NOOP = Job("noop", PAYLOAD)


@dataclass
class Run:
    """A run of waiting jobs."""

    per_second: float
    memory_bytes: int
    core_s: float


@dataclass
class Peer:
    """A queue beside which Hourhand is measured."""

    name: str
    version: str
    setting: str
    # The part of the jobs that it gets, so that all runs take about as long.
    share: float
    # What install.sh is to install, which is also its directory.
    part: str
    program: list[str]
    # Its workers for the no-op. Without them, it runs no such jobs.
    workers: list[list[str]]
    # The keys that hold jobs which are not settled, and the command that counts them.
    unsettled: list[tuple[str, str]]
    has_bulk: bool = True
    # Its workers for whole jobs, for jobs that POST, and for jobs that update a row.
    charging: list[list[str]] = field(default_factory=list)
    posting: list[list[str]] = field(default_factory=list)
    updating: list[list[str]] = field(default_factory=list)
    update_share: float = 1.0
    # The rows that show that a job has written.
    receipts: str = "hourhand_receipts"
    job: Job = NOOP
    postgres: Postgres | None = None

    def doing(self, job: Job) -> Self:
        return replace(self, job=job, workers=self.posting)

    def install(self) -> None:
        run([str(ROOT / "scripts/bench/peers/install.sh"), self.part], ROOT, patience_s=1800)

    def env(self, redis: Redis) -> dict:
        out = redis.folder / "out"
        out.mkdir(exist_ok=True)
        return dict(os.environ | self.job.env, BENCH_PORT=str(redis.port), BENCH_PAYLOAD=self.job.payload, BENCH_OUT=str(out))

    def enqueue(self, redis: Redis, mode: str, count: int, *more: str) -> float:
        """Enqueues jobs; seconds."""
        command = [*self.program, mode, str(count), *more]
        return json.loads(run(command, HOME / self.part, self.env(redis)).splitlines()[-1])["seconds"]

    def single(self, redis: Redis, count: int) -> float | None:
        return count / self.enqueue(redis, "single", count)

    def fill(self, redis: Redis, count: int) -> float | None:
        """Lets jobs wait; a second, if that was a bulk call."""
        seconds = self.enqueue(redis, "bulk", count)
        return count / seconds if self.has_bulk else None

    def fill_far(self, redis: Redis, count: int) -> None:
        self.enqueue(redis, "far", count)

    def left(self, redis: Redis) -> int:
        return sum(int(redis.ask(command, key)) for command, key in self.unsettled)

    def start(self, redis: Redis) -> list[Process]:
        env = self.env(redis)
        return [Process(command, redis.folder / f"worker{n}.log", HOME / self.part, env)
                for n, command in enumerate(self.workers)]

    def until_settled(self, redis: Redis, workers: list[Process], patience_s: float, every_s: float) -> float:
        """When nothing was left, in milliseconds since 1970."""
        give_up = time.monotonic() + patience_s
        while self.left(redis):
            for worker in workers:
                worker.check()
            if time.monotonic() > give_up:
                raise Failure(f"{self.left(redis)} jobs were left after {patience_s:.0f} s")
            time.sleep(every_s)
        return time.time() * 1000

    def ended(self, redis: Redis, workers: list[Process], count: int) -> list[dict]:
        """Ends the workers; what each has run, together exactly so many jobs."""
        for worker in workers:
            worker.end()
        told = [json.loads(file.read_text()) for file in (redis.folder / "out").glob("*.json")]
        ran = sum(one["count"] for one in told)
        if ran != count:
            raise Failure(f"{ran} jobs ran of {count}")
        return [one for one in told if one["count"]]

    def work(self, redis: Redis, count: int, every_s: float = 0.01) -> Run:
        """From the beginning of the first job until all are settled."""
        workers = self.start(redis)
        try:
            settled = self.until_settled(redis, workers, 180, every_s)
            core_s = sum(worker.core_s() for worker in workers)
            memory = sum(worker.peak_bytes() for worker in workers)
            told = self.ended(redis, workers, count)
        finally:
            stop(workers)
        first, last = min(one["first"] for one in told), max(one["last"] for one in told)
        return Run(count * 1000 / (max(settled, last) - first), memory, core_s)

    def lateness(self, redis: Redis, count: int, spread_ms: int) -> list[float]:
        """How long after their due times jobs began on idle workers, in milliseconds."""
        workers = self.start(redis)
        try:
            time.sleep(SETTLE_S)
            self.enqueue(redis, "delayed", count, str(spread_ms))
            time.sleep(spread_ms / 1000)
            self.until_settled(redis, workers, 60, 0.2)
            told = self.ended(redis, workers, count)
        finally:
            stop(workers)
        return [late for one in told for late in one["late"]]


class Dbos(Peer):
    """Its jobs are in PostgreSQL."""

    def left(self, redis: Redis) -> int:
        assert self.postgres
        return int(self.postgres.ask("select count(*) from dbos.workflow_status where status in ('ENQUEUED', 'PENDING')"))


class ChasquiMq(Peer):
    """It needs Redis 8, so it has parts of its own."""

    def install(self) -> None:
        run([str(ROOT / "scripts/bench/peers/install.sh"), "redis8"], ROOT, patience_s=1800)
        super().install()


class Hourhand:
    """A build of Hourhand with one handler, driven by its own command line."""

    name = "hourhand"
    share = update_share = 1.0
    receipts = "hourhand_receipts"
    job = NOOP
    cache = HOME / "cache"

    def __init__(self, binary: Path, module: Path):
        self.binary = binary.resolve()
        self.module = module
        if not module.exists() or not binary.exists():
            raise Failure(f"expected the files {binary} and {module}: make bench-peers builds those of this tree")
        self.version = run([str(self.binary), "--version"], ROOT).split()[-1]
        self.setting = "1 process, concurrency 128, default retention; a fresh sandbox for each job"

    @property
    def kind(self) -> str:
        return self.job.kind

    def doing(self, job: Job) -> Self:
        other = copy.copy(self)
        other.job = job
        return other

    def home(self, store: Store) -> Path:
        home = store.folder / "hourhand"
        if not home.exists():
            (home / "handlers").mkdir(parents=True)
            (home / "handlers" / f"{self.kind}{self.module.suffix}").write_bytes(self.module.read_bytes())
            if self.job.manifest:
                (home / "handlers" / f"{self.kind}.toml").write_text(self.job.manifest)
                (home / "hourhand.toml").write_text(self.job.settings)
        return home

    def env(self, store: Store) -> dict:
        ours = {name: value for name, value in os.environ.items()
                if not name.startswith("HOURHAND_") and name != "REDIS_URL" and not name.lower().endswith("_proxy")}
        home = self.home(store)
        return dict(ours | self.job.env, HOURHAND_STORE=store.url, HOURHAND_STATE_DIR=str(home / "state"),
                    HOURHAND_CACHE_DIR=str(self.cache))

    def ask(self, store: Store, *words: str) -> str:
        return run([str(self.binary), *words], self.home(store), self.env(store))

    def enqueue(self, store: Store, count: int, delay_ms: Callable[[int], int], first: int = 0) -> float:
        """Enqueues jobs from a file; a second, the program's start and the reading of the file included."""
        lines = self.home(store) / "jobs.ndjson"
        with lines.open("w") as out:
            for n in range(first, first + count):
                out.write(f'{{"kind":"{self.kind}","delay":"{delay_ms(n)}ms","payload":{self.job.payload_of(n)}}}\n')
        begun = time.monotonic()
        self.ask(store, "enqueue", "--ndjson", str(lines))
        return count / (time.monotonic() - begun)

    def enqueue_by_api(self, port: int, token: str, count: int) -> None:
        """Sends one request for each job."""
        body = f'{{"kind":"{self.kind}","payload":{self.job.payload}}}'.encode()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as api:
            for _ in range(count):
                api.request("POST", "/v1/jobs", body, headers)
                answer = api.getresponse()
                text = answer.read().decode()
                if answer.status != 201:
                    raise Failure(f"expected status 201 for an enqueue, got {answer.status}: {text}")

    def single(self, redis: Redis, count: int) -> float | None:
        """By `hourhand bench`, which enqueues a tenth of its jobs one at a time."""
        told = self.ask(redis, "bench", "throughput", "--jobs", str(10 * count), "--payload", str(len(PAYLOAD)),
                        "--rounds", "1", "--json")
        return json.loads(told)["throughput"]["enqueue_single_per_second"]

    def fill(self, redis: Redis, count: int) -> float | None:
        self.ask(redis, "queue", "pause", self.kind)
        return self.enqueue(redis, count, lambda _: 0)

    def fill_far(self, redis: Redis, count: int) -> None:
        self.enqueue(redis, count, lambda n: 5 * 86_400_000 + n)

    def start(self, store: Store, *flags: str, port: int = 0) -> Process:
        command = [str(self.binary), "run", "--http", f"127.0.0.1:{port or free_port()}", *flags]
        runner = Process(command, store.folder / "runner.log", self.home(store), self.env(store))
        runner.wait_for("the runner serves")
        return runner

    def until_settled(self, redis: Redis, runner: Process, count: int, patience_s: float, every_s: float = 0.01) -> None:
        """Reads the counters in Redis, as often as for the peers."""
        def total(name: str) -> int:
            return int(redis.ask("HGET", "hourhand:{0}:totals", f"{self.kind}:{name}") or 0)

        give_up = time.monotonic() + patience_s
        while (done := total("completed")) < count:
            runner.check()
            if total("failed"):
                raise Failure(f"jobs failed: {self.ask(redis, 'job', 'list', '--limit', '1')}")
            if time.monotonic() > give_up:
                raise Failure(f"{count - done} jobs were left after {patience_s:.0f} s")
            time.sleep(every_s)
        if done != count or total("running"):
            raise Failure(f"expected {count} completed jobs and nothing else, got {self.ask(redis, 'queue', 'list')}")

    def work(self, redis: Redis, count: int, every_s: float = 0.01) -> Run:
        """From before the paused queue is told to resume, which is before the first job, until all are settled."""
        runner = self.start(redis)
        try:
            started_s = runner.core_s()
            begun = time.monotonic()
            self.ask(redis, "queue", "resume", self.kind)
            self.until_settled(redis, runner, count, 180, every_s)
            took = time.monotonic() - begun
            core_s = runner.core_s() - started_s
            memory = runner.peak_bytes()
            runner.end()
        finally:
            stop([runner])
        return Run(count / took, memory, core_s)

    def lateness(self, redis: Redis, count: int, spread_ms: int) -> list[float]:
        """As the runner has recorded it for each job: from its due time until its sandbox was begun."""
        runner = self.start(redis)
        try:
            time.sleep(SETTLE_S)
            self.enqueue(redis, count, lambda n: LEAD_S * 1000 + round(spread_ms * n / count))
            time.sleep(LEAD_S + spread_ms / 1000)
            self.until_settled(redis, runner, count, 60)
            runner.end()
        finally:
            stop([runner])
        return self.recorded(redis, "lateness_ms")

    def recorded(self, redis: Redis, key: str) -> list[float]:
        """One number from the record of each job."""
        jobs, more = [], []
        while more is not None:
            page = json.loads(self.ask(redis, "job", "list", "--json", "--limit", "1000", *more))
            jobs += page["items"]
            more = ["--cursor", page["cursor"]] if page["cursor"] else None
        return [job[key] for job in jobs]


def stop(processes: list[Process]) -> None:
    for process in processes:
        process.__exit__()


def celery_workers(pool: str, concurrency: int, processes: int = 2) -> list[list[str]]:
    return [[str(HOME / "celery/venv/bin/celery"), "--app", "app", "worker", "--pool", pool,
             "--concurrency", str(concurrency), "--prefetch-multiplier", "64", "--without-gossip", "--without-mingle",
             "--loglevel", "error", "--hostname", f"w{number}@%h"] for number in range(processes)]


APALIS = str(HOME / "apalis/release/apalis-peer")
CHASQUIMQ = str(HOME / "chasquimq/release/chasquimq-peer")
# Jobs move from the first key to the second, so a count in this order misses none.
CHASQUIMQ_UNSETTLED = [("ZCARD", "{chasqui:bench}:delayed"), ("XLEN", "{chasqui:bench}:stream")]
DBOS = [str(HOME / "dbos/venv/bin/python"), "app.py"]

PEERS = [
    Peer("bee-queue", "2.0.0", "2 processes, concurrency 50 (update: 1 process, 100), events off, delayedDebounce 1 ms", 0.8, "node",
         ["node", "bee.js"], [["node", "bee.js", "worker", "50"]] * 2,
         [("LLEN", "bq:bench:waiting"), ("LLEN", "bq:bench:active"), ("ZCARD", "bq:bench:delayed")],
         posting=[["node", "bee.js", "worker", "50"]] * 2, updating=[["node", "bee.js", "worker", "100"]]),
    Peer("bullmq", "6.7.0", "1 process, concurrency 100 (POST: 40), removeOnComplete", 0.5, "node",
         ["node", "bullmq.js"], [["node", "bullmq.js", "worker", "100"]],
         [("LLEN", "bull:bench:wait"), ("LLEN", "bull:bench:active"), ("ZCARD", "bull:bench:delayed")],
         posting=[["node", "bullmq.js", "worker", "40"]], charging=[["node", "bullmq.js", "worker", "100"]]),
    Peer("celery", "5.7.0", "2 processes, 8 threads each (POST: the pool solo; whole: 4 such processes, acks_late), prefetch 64, results ignored", 0.05, "celery",
         [str(HOME / "celery/venv/bin/python"), "app.py"], celery_workers("threads", 8),
         [("LLEN", "celery"), ("HLEN", "unacked")], has_bulk=False, posting=celery_workers("solo", 1),
         charging=celery_workers("solo", 1, processes=4)),
    Peer("apalis-redis", "1.0.0", "1 process, concurrency 100, batches of 100, locks and events off, heartbeat 1 s; "
         "let wait in steps of 5,000", 1.0, "apalis",
         [APALIS], [[APALIS, "worker", "100"]],
         [("LLEN", "bench:active"), ("ZCARD", "bench:scheduled"), ("SCARD", "bench:inflight:peer")],
         charging=[[APALIS, "worker", "100"]]),
    ChasquiMq("chasquimq", "1.3.0", "1 process, concurrency 100, batches of 256, events on", 1.0, "chasquimq",
              [CHASQUIMQ], [[CHASQUIMQ, "worker", "100", "256", "events"]], CHASQUIMQ_UNSETTLED),
    ChasquiMq("chasquimq-quiet", "1.3.0", "1 process, concurrency 100, batches of 1,024, events off", 1.0, "chasquimq",
              [CHASQUIMQ], [[CHASQUIMQ, "worker", "100", "1024", "quiet"]], CHASQUIMQ_UNSETTLED),
    # It deletes the receipt of a transaction when the workflow ends. The workflow's own row stays.
    Dbos("dbos", "3.9.0", "2 processes, 5 threads each, 40 claimed jobs each, a poll every 0.1 s, READ COMMITTED", 0, "dbos",
         DBOS, [], [], has_bulk=False, updating=[[*DBOS, "worker", "5"]] * 2, update_share=0.05,
         receipts="dbos.workflow_status where status = 'SUCCESS'"),
]
