"""The measurements of runs: jobs whose handler has steps."""

import json
import random
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from http.client import HTTPConnection

from processes import Failure, Process, Redis, free_port
from queues import ROOT, SETTLE_S, Hourhand, Job, Peer
from report import percentile
from updates import EVERY_S, RECEIPT, Shop

MODULE = ROOT / "target/guests/ten_steps.wasm"
STEPS = 10
STATEMENT = "update counters set n = n + 1 where id = :id"
WAITING = Job(MODULE.stem, '{"id":0,"waits":true}')
PATIENCE_S = 300


@contextmanager
def counters(shop: Shop, count: int) -> Iterator[None]:
    """A new database with a row for each run. Afterwards, each step must have updated its row once."""
    shop.postgres.renew(shop.receipts_table, "create table counters (id bigint primary key, n integer not null)",
                        f"insert into counters select id, 0 from generate_series(0, {count - 1}) id")
    yield
    if wrong := int(shop.postgres.ask(f"select count(*) from counters where n <> {STEPS}")):
        raise Failure(f"expected {STEPS} updates of each row, got another number in {wrong} rows")


def rate(queue: Hourhand | Peer, redis: Redis, shop: Shop, count: int, figures: list[str]) -> dict[str, float]:
    """Steps a second, until all runs are settled. The rows can't time that: a run has one more attempt after its last step."""
    queue = shop.doing(queue, RECEIPT)
    queue.job = replace(queue.job, env=queue.job.env | {"BENCH_STATEMENT": STATEMENT, "BENCH_STEPS": str(STEPS)})
    with counters(shop, count):
        queue.fill(redis, count)
        shop.postgres.ask("vacuum analyze counters", "checkpoint")
        per_second = queue.work(redis, count, EVERY_S).per_second * STEPS
    return dict.fromkeys(figures, per_second)


def park(ours: Hourhand, redis: Redis, runner: Process, count: int) -> None:
    """Enqueues the runs run-0 and so on, and returns when all wait for their event."""
    lines = ours.home(redis) / "runs.ndjson"
    lines.write_text("".join(f'{{"kind":"{WAITING.kind}","id":"run-{n}","payload":{WAITING.payload}}}\n' for n in range(count)))
    ours.ask(redis, "enqueue", "--ndjson", str(lines))
    give_up = time.monotonic() + PATIENCE_S
    while (seen := json.loads(ours.ask(redis, "queue", "show", WAITING.kind, "--json")))["scheduled"] < count:
        runner.check()
        if seen["dead"] or time.monotonic() > give_up:
            raise Failure(f"expected {count} parked runs, got {seen}")
        time.sleep(EVERY_S)


def events(ours: Hourhand, redis: Redis, count: int) -> dict[str, float]:
    """From before the POST of an event until the code of the next step reads the clock, on an idle runner."""
    ours, port, gaps = ours.doing(WAITING), free_port(), random.Random(1)
    token = ours.ask(redis, "token", "add", "bench", "--role", "admin").strip()
    with ours.start(redis, port=port) as runner, closing(HTTPConnection("127.0.0.1", port, timeout=30)) as api:
        def ask(method: str, path: str, body: bytes | None = None) -> bytes:
            api.request(method, path, body, {"Authorization": f"Bearer {token}", "Content-Type": "application/json"})
            answer = api.getresponse()
            if answer.status not in (200, 201):
                raise Failure(f"{method} {path} was answered with {answer.status}: {answer.read().decode()}")
            return answer.read()

        park(ours, redis, runner, count)
        ask("GET", "/v1/jobs/run-0")
        time.sleep(SETTLE_S)
        sent: list[float] = []
        for n in range(count):
            sent.append(time.time())
            ask("POST", "/v1/jobs", f'{{"kind":"{ours.kind}","to":"run-{n}","event":"go"}}'.encode())
            time.sleep(gaps.uniform(0.01, 0.03))
        begun = [float(json.loads(ask("GET", f"/v1/jobs/run-{n}/result?wait=20s"))["result"]) for n in range(count)]
    delays_ms = [(end - start) * 1000 for start, end in zip(sent, begun)]
    return {"event_p50_ms": percentile(delays_ms, 50), "event_p99_ms": percentile(delays_ms, 99)}
