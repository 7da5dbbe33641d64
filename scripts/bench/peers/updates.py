"""The measurements of jobs that each close an order in PostgreSQL, with the statement of examples/shop."""

from dataclasses import dataclass, replace

from postgres import Postgres
from processes import Failure, Redis, run
from queues import ROOT, Hourhand, Job, Peer

SHOP = ROOT / "examples/shop"
HANDLER = SHOP / "handlers/order_close.sql"
MODULE = ROOT / "target/guests/order_update.wasm"
STATEMENT = HANDLER.read_text().strip().removesuffix(";")
PAYLOAD = '{"id":0}'
# The rows time these runs, so the queue is seldom asked whether it is done.
EVERY_S = 0.25
SETTINGS = """[databases.shop]
url = "%s"
connections = %d
receipts = %s
"""


@dataclass(frozen=True)
class Update:
    """How a job writes. A peer sends a plain query, or with `receipts` a transaction."""

    grant: str
    receipts: bool


AUTOCOMMIT = Update("autocommit", receipts=False)
TRANSACTION = Update("write", receipts=False)
RECEIPT = Update("write", receipts=True)


def closed_per_second(rows: str, jobs: int, receipts: bool) -> float:
    """Checks that all orders are closed but the paid one. The rate is that between the first closed order and the last.

    The columns are: closed orders, paid orders, receipts, seconds.

    >>> closed_per_second("5|1|6|0.5", 6, True), closed_per_second("5|1|0|2", 6, False)
    (8.0, 2.0)
    >>> closed_per_second("6|0|6|0.5", 6, True)
    Traceback (most recent call last):
    processes.Failure: expected [5, 1, 6] closed orders, paid orders and receipts, got [6, 0, 6]
    """
    *counts, seconds = rows.split("|")
    expected, got = [jobs - 1, 1, jobs if receipts else 0], [int(count) for count in counts]
    if got != expected:
        raise Failure(f"expected {expected} closed orders, paid orders and receipts, got {got}")
    return (jobs - 2) / float(seconds)


class Shop:
    """The database, and the number of connections that all workers of a queue have together."""

    def __init__(self, postgres: Postgres, hourhand: Hourhand, connections: int):
        self.postgres = postgres
        self.connections = connections
        settings = postgres.folder / "hourhand.toml"
        settings.write_text(self.settings(RECEIPT))
        self.receipts_table = run([str(hourhand.binary), "database", "schema", "shop", "--config", str(settings)], postgres.folder)

    def settings(self, update: Update) -> str:
        return SETTINGS % (self.postgres.url, self.connections, str(update.receipts).lower())

    def job(self, hourhand: Hourhand, update: Update) -> Job:
        return Job(hourhand.module.stem, PAYLOAD, f'allow.sql.shop = "{update.grant}"\n', settings=self.settings(update))

    def renew(self, count: int) -> None:
        """Makes a new database with so many orders. The order with the id 0 is paid, and its job must leave it alone."""
        self.postgres.renew((SHOP / "orders.sql").read_text(), "truncate orders", self.receipts_table,
                            f"insert into orders select n, case n when 0 then 'paid' else 'unpaid' end from generate_series(0, {count - 1}) n")

    def doing(self, queue: Hourhand | Peer, update: Update) -> Hourhand | Peer:
        if isinstance(queue, Hourhand):
            return queue.doing(self.job(queue, update))
        env = {"BENCH_DATABASE": self.postgres.url, "BENCH_STATEMENT": STATEMENT, "BENCH_RECEIPTS": "yes" if update.receipts else "",
               "BENCH_CONNECTIONS": str(self.connections // len(queue.updating))}
        return replace(queue, job=Job(HANDLER.stem, PAYLOAD, env=env), workers=queue.updating, postgres=self.postgres)

    def rate(self, queue: Hourhand | Peer, redis: Redis, update: Update, count: int) -> dict[str, float]:
        """Jobs a second, by the rows, and microseconds of the workers' core time for a job."""
        count = max(10, round(count * queue.update_share))
        queue = self.doing(queue, update)
        self.renew(count)
        queue.fill(redis, count)
        self.postgres.ask("vacuum analyze orders", "checkpoint")
        workers_s = queue.work(redis, count, EVERY_S).core_s
        return {"per_second": self.closed_per_second(queue.receipts, count, update), "workers_us": workers_s * 1e6 / count}

    def closed_per_second(self, receipts: str, count: int, update: Update) -> float:
        """Checks the orders and the table of receipts after so many jobs, and returns their rate."""
        rows = self.postgres.ask(f"""select count(*) filter (where state = 'closed'), count(*) filter (where state = 'paid'),
            (select count(*) from {receipts}), extract(epoch from max(closed_at) - min(closed_at)) from orders""")
        return closed_per_second(rows, count, update.receipts)
