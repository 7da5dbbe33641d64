"""DBOS: a job is a queued workflow with BENCH_STEPS transactions, by default one.

It is called with MODE COUNT, and has the modes worker and bulk of ../queues.py."""

import json
import os
import signal
import sys
import threading
import time

from dbos import DBOS, SQLAlchemyDatasource
from sqlalchemy import text

URL = os.environ["BENCH_DATABASE"]
STATEMENT = text(os.environ["BENCH_STATEMENT"])
STEPS = int(os.environ.get("BENCH_STEPS", "1"))
MODE, COUNT = sys.argv[1], int(sys.argv[2])

DBOS(config={"name": "bench", "system_database_url": URL, "application_version": "1", "executor_id": str(os.getpid()),
             "max_executor_threads": COUNT if MODE == "worker" else 1, "log_level": "WARNING"})
shop = SQLAlchemyDatasource.create(URL, {"pool_size": int(os.environ["BENCH_CONNECTIONS"]), "max_overflow": 0})
begun_ms: list[float] = []


# The others use this level too. The default, SERIALIZABLE, would add retries.
@shop.transaction(isolation_level="READ COMMITTED")
def close(order: int) -> None:
    shop.sql_session().execute(STATEMENT, {"id": order})


@DBOS.workflow()
def job(payload: dict[str, int]) -> None:
    begun_ms.append(time.time() * 1000)
    for _ in range(STEPS):
        close(payload["id"])


def work() -> None:
    ending = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: ending.set())
    DBOS.launch()
    ending.wait()
    with open(f"{os.environ['BENCH_OUT']}/{os.getpid()}.json", "w") as out:
        json.dump({"count": len(begun_ms), "first": min(begun_ms, default=0), "last": max(begun_ms, default=0)}, out)


def enqueue() -> None:
    DBOS.listen_queues([])
    DBOS.launch()
    # A worker claims more jobs than it runs between two polls, so its threads never wait for a poll.
    queue = DBOS.register_queue("bench", worker_concurrency=40, polling_interval_sec=0.1)
    begun = time.time()
    for order in range(COUNT):
        queue.enqueue(job, {"id": order})
    print(json.dumps({"seconds": time.time() - begun}), flush=True)


if __name__ == "__main__":
    work() if MODE == "worker" else enqueue()
    # Its threads would take seconds to stop.
    os._exit(0)
