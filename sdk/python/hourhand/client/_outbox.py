"""Inserts rows into the outbox table, on a connection of the application."""

import importlib
import inspect
from collections.abc import Iterable
from contextlib import closing
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal

from .._values import Duration
from ._jobs import Checked, JobOptions, NewJob, moved, new_job, new_jobs, portions, target

if TYPE_CHECKING:
    from typing_extensions import Unpack

Action = Literal["enqueue", "cancel", "reschedule"]

# The placeholder of each package. All others take %s. Django is listed because its cursors inherit from sqlite3's.
_PLACEHOLDERS = {"sqlite3": "?", "aiosqlite": "?", "asyncpg": "${}", "sqlalchemy": ":job{}", "django": "%s"}
# In turn: Django, aiosqlite, pg8000, mysql-connector, others. The `connection` of the first two is the raw one.
_CONNECTION_OF_CURSOR = ("db", "_conn", "_c", "_connection", "connection")


class _Table:
    def __init__(self, connection: Any) -> None:
        """Takes a connection, a cursor or a session. The application's transaction must be on this connection."""
        name = type(connection).__name__
        # A pool would insert on another connection, outside the transaction.
        if name.endswith(("Pool", "Engine")) or not (hasattr(connection, "execute") or hasattr(connection, "cursor")):
            raise TypeError(f"expected the connection, cursor or session of your transaction, got {name}")
        if hasattr(connection, "fetchone"):
            # An insert on the caller's cursor would end a loop over its rows.
            owners = (getattr(connection, name, None) for name in _CONNECTION_OF_CURSOR)
            connection = next((owner for owner in owners if hasattr(owner, "cursor")), connection)
        self._connection: Any = connection
        packages = (base.__module__.partition(".")[0] for base in inspect.getmro(connection.__class__))
        self._package = next((package for package in packages if package in _PLACEHOLDERS), "")

    def _arguments(self, action: Action, jobs: list[Checked]) -> tuple[object, ...]:
        """The arguments of `execute`. The jobs are parameters, and never part of the statement."""
        texts = {f"job{number}": job.json.decode() for number, job in enumerate(jobs, 1)}
        placeholder = _PLACEHOLDERS.get(self._package, "%s")
        rows = ", ".join(f"('{action}', {placeholder.format(number)})" for number in range(1, len(jobs) + 1))
        statement = f"insert into hourhand_outbox (action, job) values {rows}"
        if self._package == "sqlalchemy":
            return importlib.import_module("sqlalchemy").text(statement), texts
        return (statement, *texts.values()) if self._package == "asyncpg" else (statement, tuple(texts.values()))


class Outbox(_Table):
    """Enqueues, cancels and reschedules jobs in the transaction of a connection. It never commits."""

    def enqueue(self, kind: str, payload: object = None, **options: "Unpack[JobOptions]") -> str:
        """Returns the job's id. A delay counts from this call, but no job exists before the commit."""
        return self._insert("enqueue", [new_job(kind, payload, options)])[0]

    def enqueue_many(self, jobs: Iterable[NewJob]) -> list[str]:
        """Returns the ids. It checks all jobs before it inserts the first."""
        return self._insert("enqueue", new_jobs(jobs))

    def cancel(self, id: str, *, queue: str | None = None) -> None:
        """Cancels the job after the commit, if it still waits."""
        self._insert("cancel", [target(id, queue)])

    def reschedule(
        self, id: str, *, delay: Duration | None = None, at: datetime | None = None, queue: str | None = None
    ) -> None:
        """Changes the job's due time after the commit, if it still waits."""
        self._insert("reschedule", [moved(id, queue, delay, at)])

    def _insert(self, action: Action, jobs: list[Checked]) -> list[str]:
        for portion in portions(jobs):
            if hasattr(self._connection, "execute"):
                _at_once(self._connection.execute(*self._arguments(action, portion)))
            else:
                with closing(_at_once(self._connection.cursor())) as cursor:
                    _at_once(cursor.execute(*self._arguments(action, portion)))
        return [job.id for job in jobs]


class AsyncOutbox(_Table):
    """`Outbox` for an asynchronous connection, cursor or session."""

    async def enqueue(self, kind: str, payload: object = None, **options: "Unpack[JobOptions]") -> str:
        return (await self._insert("enqueue", [new_job(kind, payload, options)]))[0]

    async def enqueue_many(self, jobs: Iterable[NewJob]) -> list[str]:
        return await self._insert("enqueue", new_jobs(jobs))

    async def cancel(self, id: str, *, queue: str | None = None) -> None:
        await self._insert("cancel", [target(id, queue)])

    async def reschedule(
        self, id: str, *, delay: Duration | None = None, at: datetime | None = None, queue: str | None = None
    ) -> None:
        await self._insert("reschedule", [moved(id, queue, delay, at)])

    async def _insert(self, action: Action, jobs: list[Checked]) -> list[str]:
        for portion in portions(jobs):
            if hasattr(self._connection, "execute"):
                await _awaited(self._connection.execute(*self._arguments(action, portion)))
            else:
                cursor = await _awaited(self._connection.cursor())
                try:
                    await _awaited(cursor.execute(*self._arguments(action, portion)))
                finally:
                    await _awaited(cursor.close())
        return [job.id for job in jobs]


def _at_once(value: Any) -> Any:
    """An asynchronous driver has done nothing yet, so the row would be lost."""
    if not inspect.isawaitable(value):
        return value
    if inspect.iscoroutine(value):
        value.close()
    raise TypeError("expected a synchronous connection, got an asynchronous one: use AsyncOutbox, and await its calls")


async def _awaited(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value
