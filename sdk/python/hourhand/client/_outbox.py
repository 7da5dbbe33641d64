"""Inserts rows into the outbox table, on a connection of the application."""

from collections.abc import Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal

from .._values import Duration
from ._driver import Driver
from ._jobs import Checked, JobOptions, NewJob, moved, new_event, new_job, new_jobs, portions, target

if TYPE_CHECKING:
    from typing_extensions import Unpack

Action = Literal["enqueue", "cancel", "reschedule"]


class _Table:
    def __init__(self, connection: Any) -> None:
        """Takes a connection, a cursor or a session. The application's transaction must be on this connection."""
        self._driver = Driver(connection)


def _insertion(action: Action, jobs: list[Checked]) -> list[str]:
    """A statement and its parameters. The jobs are never part of the statement."""
    rows = ", ".join([f"('{action}', {{}})"] * len(jobs))
    return [f"insert into hourhand_outbox (action, job) values {rows}", *(job.json.decode() for job in jobs)]


class Outbox(_Table):
    """Enqueues, cancels and reschedules jobs in the transaction of a connection. It never commits."""

    def enqueue(self, kind: str, payload: object = None, **options: "Unpack[JobOptions]") -> str:
        """Returns the job's id. A delay counts from this call, but no job exists before the commit."""
        return self._insert("enqueue", [new_job(kind, payload, options)])[0]

    def enqueue_many(self, jobs: Iterable[NewJob]) -> list[str]:
        """Returns the ids. It checks all jobs before it inserts the first."""
        return self._insert("enqueue", new_jobs(jobs))

    def send(
        self,
        kind: str,
        id: str | int,
        event: str,
        payload: object = None,
        *,
        queue: str | None = None,
        event_id: str | int | None = None,
    ) -> None:
        """Sends an event to the run with this kind and id, after the commit."""
        self._insert("enqueue", [new_event(kind, id, event, payload, queue, event_id)])

    def cancel(self, id: str | int, *, kind: str | None = None, queue: str | None = None) -> None:
        """Cancels the job after the commit, whether it waits or runs. `kind` and `queue` narrow the search for it."""
        self._insert("cancel", [target(id, queue, kind)])

    def reschedule(
        self,
        id: str | int,
        *,
        delay: Duration | None = None,
        at: datetime | None = None,
        kind: str | None = None,
        queue: str | None = None,
    ) -> None:
        """Changes the job's due time after the commit, if it still waits."""
        self._insert("reschedule", [moved(id, queue, delay, at, kind)])

    def _insert(self, action: Action, jobs: list[Checked]) -> list[str]:
        for portion in portions(jobs):
            self._driver.execute(*_insertion(action, portion))
        return [job.id for job in jobs]


class AsyncOutbox(_Table):
    """`Outbox` for an asynchronous connection, cursor or session."""

    async def enqueue(self, kind: str, payload: object = None, **options: "Unpack[JobOptions]") -> str:
        return (await self._insert("enqueue", [new_job(kind, payload, options)]))[0]

    async def enqueue_many(self, jobs: Iterable[NewJob]) -> list[str]:
        return await self._insert("enqueue", new_jobs(jobs))

    async def send(
        self,
        kind: str,
        id: str | int,
        event: str,
        payload: object = None,
        *,
        queue: str | None = None,
        event_id: str | int | None = None,
    ) -> None:
        await self._insert("enqueue", [new_event(kind, id, event, payload, queue, event_id)])

    async def cancel(self, id: str | int, *, kind: str | None = None, queue: str | None = None) -> None:
        await self._insert("cancel", [target(id, queue, kind)])

    async def reschedule(
        self,
        id: str | int,
        *,
        delay: Duration | None = None,
        at: datetime | None = None,
        kind: str | None = None,
        queue: str | None = None,
    ) -> None:
        await self._insert("reschedule", [moved(id, queue, delay, at, kind)])

    async def _insert(self, action: Action, jobs: list[Checked]) -> list[str]:
        for portion in portions(jobs):
            await self._driver.execute_async(*_insertion(action, portion))
        return [job.id for job in jobs]
