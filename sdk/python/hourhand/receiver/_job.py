"""The job that a function of the application runs, and its row in `hourhand_received`."""

import time
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime, timezone

from .._failures import Permanent
from .._rules import require
from ..client._driver import Driver
from ._transactions import current_transactions

_NOTHING = "select 1 where 0"


@dataclass(frozen=True, kw_only=True)
class ReceivedJob:
    kind: str
    id: str
    queue: str
    webhook_id: str
    """The same for all attempts. Unlike `id`, no other job has it."""
    attempt: int = 1
    max_attempts: int = 5
    enqueued_at: datetime = field(default_factory=lambda: datetime.now(timezone.utc))
    deadline: datetime | None = None
    """When the runner stops waiting. The function goes on."""
    meta: dict[str, str] = field(default_factory=dict[str, str])
    traceparent: str | None = None

    def first_time(self, connection: object) -> bool:
        """Records the job in the connection's transaction. False if an earlier run has committed that record.

        Raises `Permanent` if it finds the record after an earlier call of this attempt has inserted it.
        """
        driver = Driver(connection)
        with _transaction_probe(driver) as (save, release):
            driver.execute(save)
            require(not driver.execute(release, read=driver.commits_at_once), "autocommit")
        count = driver.execute(*self._insertion(driver), read=Driver.row_count)
        return self._has_inserted(count, driver, is_async=False)

    async def first_time_async(self, connection: object) -> bool:
        driver = Driver(connection)
        with _transaction_probe(driver) as (save, release):
            await driver.execute_async(save)
            require(not await driver.execute_async(release, read=driver.commits_at_once), "autocommit")
        count = await driver.execute_async(*self._insertion(driver), read=Driver.row_count)
        return self._has_inserted(count, driver, is_async=True)

    def _has_inserted(self, count: int, driver: Driver, is_async: bool) -> bool:
        if count not in (0, 1):
            raise RuntimeError(
                f"first_time: expected a row count of 0 or 1, got {count}. Call it outside of a pipeline"
            )

        is_first = count == 1
        transactions = current_transactions.get(None)
        if transactions is None:
            return is_first

        if is_first:
            transactions.recorded(driver, self.webhook_id, is_async)
        elif transactions.has_recorded():
            # A retry would get false from both calls, and complete without the writes that follow the second.
            raise Permanent(
                "first_time: expected one call in a job, got a second, which would skip its writes. "
                "Write in one transaction with one call, or use one job for each transaction"
            )
        return is_first

    def _insertion(self, driver: Driver) -> tuple[str, str, int]:
        row = "into hourhand_received (id, received_ms) values ({}, {})"
        is_mysql = driver.is_of("mysql|mariadb|asyncmy")
        statement = f"insert ignore {row}" if is_mysql else f"insert {row} on conflict (id) do nothing"
        return statement, self.webhook_id, time.time_ns() // 1_000_000


@contextmanager
def _transaction_probe(driver: Driver) -> Generator[tuple[str, str]]:
    """Outside a transaction, PostgreSQL rejects the first statement, and MySQL the second."""
    try:
        # SQLite takes no savepoint while a cursor of the application still has rows.
        yield (_NOTHING, _NOTHING) if driver.is_of("sqlite") else ("savepoint hourhand", "release savepoint hourhand")
    except Exception as error:
        raise RuntimeError(f"first_time: expected the open transaction of your work, got: {error}") from error


running: ContextVar[ReceivedJob] = ContextVar("hourhand.job")


def current_job() -> ReceivedJob:
    """The job that the calling code runs for."""
    if (job := running.get(None)) is None:
        raise LookupError("current_job: no job is running. In a test, use Receiver.run, or run_task for Django")
    return job
