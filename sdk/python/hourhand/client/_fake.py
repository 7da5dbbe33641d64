"""Takes the place of the client and of the outbox table in tests."""

import asyncio
import base64
import inspect
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Literal

from .._values import from_json, instant, to_bytes
from ..testing._run import EnqueuedJob
from ._client import CancelDetails, Client, Ended, Enqueued, Rescheduled, Result, parse_time
from ._driver import Driver
from ._errors import RequestError, ResultTimeout
from ._jobs import Checked, changes_another, target
from ._outbox import Action, AsyncOutbox, Outbox


@dataclass
class FakeJob(EnqueuedJob):
    state: Literal["waiting", "completed", "cancelled", "dead"] = "waiting"
    result_bytes: bytes = field(default=b"", repr=False)
    message: str | None = None
    """Why it is dead."""
    is_row: bool = field(default=False, repr=False, compare=False)
    """Whether a row of the outbox has enqueued it, or changed it by an enqueue."""


class FakeClient(Client):
    """Checks jobs as a client does, and keeps them in `jobs`. No job runs, and `result` never waits."""

    def __init__(self, *, answer: Callable[[FakeJob], object] | None = None) -> None:
        """`answer` gives the result when `result` asks for a waiting job. If it raises, the job is dead."""
        self.jobs: list[FakeJob] = []
        self.outbox: Outbox = _Outbox(self._apply)
        """Its calls take effect at once: it has no transaction. The client's calls can't change its waiting jobs."""
        self.async_outbox: AsyncOutbox = _AsyncOutbox(self._apply)
        self._answer = answer

    def complete(self, id: str | int, result: object = None, *, queue: str | None = None) -> None:
        """Ends a waiting job with this result."""
        job = self._waiting(target(id, queue))
        job.state, job.result_bytes = "completed", to_bytes(result)

    def fail(self, id: str | int, message: str, *, queue: str | None = None) -> None:
        """Makes a waiting job a dead letter."""
        job = self._waiting(target(id, queue))
        job.state, job.message = "dead", message

    def close(self) -> None:
        pass

    def _all(self, id: str, queue: str | None) -> list[FakeJob]:
        return [job for job in self.jobs if job.id == id and queue in (None, job.queue)]

    def _find(self, id: str, queue: str | None) -> FakeJob | None:
        found = self._all(id, queue)
        if len({job.queue for job in found}) > 1:
            raise RequestError(f"job {id} is in several queues: name the queue", 409, False, [id])
        return found[-1] if found else None

    def _to_change(self, wanted: Checked) -> FakeJob | None:
        queue = wanted.keys.get("queue")
        waiting = [job for job in self._all(wanted.id, queue) if job.state == "waiting"]
        job = waiting[0] if len(waiting) == 1 else self._find(wanted.id, queue)
        if job and job.state == "waiting" and job.is_row:
            raise AssertionError(
                f"job {job.id} comes from the outbox, and a call of the client can overtake its row: "
                "cancel or reschedule it with the outbox"
            )
        return job

    def _waiting(self, wanted: Checked) -> FakeJob:
        job = self._find(wanted.id, wanted.keys.get("queue"))
        if job is None or job.state != "waiting":
            raise ValueError(f"job {wanted.id}: expected a waiting job, got {f'a {job.state} one' if job else 'none'}")
        return job

    def _apply(self, action: Action, jobs: list[Checked]) -> list[str]:
        for job in jobs:
            if action == "enqueue":
                if self._add(job, is_row=True).result == "conflict":
                    raise AssertionError(f"the runner would refuse the row of job {job.id}: its id is taken")
                continue
            # The runner refuses a row that can mean several jobs, after the commit.
            waiting = [each for each in self._all(job.id, job.keys.get("queue")) if each.state == "waiting"]
            waiting = [each for each in waiting if job.keys.get("kind") in (None, each.kind)]
            if len(waiting) == 1 and action == "cancel":
                waiting[0].state = "cancelled"
            elif len(waiting) == 1 and job.is_due_in_time(waiting[0].meta):
                waiting[0].delay, waiting[0].at = _due(job)
        return [job.id for job in jobs]

    def _enqueue(self, jobs: list[Checked], is_list: bool) -> list[Enqueued]:
        done = [self._add(job) for job in jobs]
        if not is_list and done[0].result == "conflict":
            raise RequestError(f"job {done[0].id} was not enqueued: its id is taken", 409, False, [done[0].id])
        return done

    def _add(self, checked: Checked, is_row: bool = False) -> Enqueued:
        new = _fake_job(checked)
        keeps_by_default = "hourhand.id_until" in new.meta or "hourhand.after_batch" in new.meta
        on_conflict = checked.keys.get("on_conflict", "keep" if keeps_by_default else None)
        job = self._find(new.id, new.queue)
        is_repeat = not on_conflict and job and job.state != "dead" and job.payload_bytes == new.payload_bytes
        gives_way = not on_conflict and job and job.state == "cancelled"
        result: Result = "kept" if (on_conflict == "keep" or is_repeat) and job and job.kind == new.kind else "conflict"
        is_free = job and (changes_another(checked) or job.meta.get("hourhand.id_until") in ("started", "ended"))
        if job is None or (job.state != "waiting" and (is_free or gives_way)):
            job, result = new, "created"
            self.jobs.append(new)
        elif on_conflict == "replace" and job.kind == new.kind:
            result = "replaced"
            has_key = any(f"hourhand.{name}" in new.meta for name in ("ordering_key", "limit_key", "after_batch"))
            if not has_key and "hourhand.ordering_key" in job.meta:
                new.meta["hourhand.ordering_key"] = job.meta["hourhand.ordering_key"]
            vars(job).update(vars(new), is_row=job.is_row)
        elif on_conflict == "reschedule" and job.kind == new.kind and checked.is_due_in_time(job.meta | new.meta):
            job.delay, job.at, result = new.delay, new.at, "rescheduled"
            job.meta |= {key: new.meta[key] for key in ("hourhand.deadline", "hourhand.batch") if key in new.meta}
        job.is_row |= is_row and result not in ("kept", "conflict")
        now = datetime.now(timezone.utc)
        due_at = job.at or now + (job.delay or timedelta())
        state = job.state if job.state != "waiting" else "scheduled" if due_at > now else "ready"
        return Enqueued(job.id, result, state, due_at)

    def _cancel(self, job: Checked) -> CancelDetails:
        found = self._to_change(job)
        if found and found.state in ("waiting", "cancelled"):
            found.state = "cancelled"
            return CancelDetails("cancelled", started=False)
        return CancelDetails("too_late" if found else "not_found")

    def _reschedule(self, job: Checked) -> Rescheduled:
        found = self._to_change(job)
        if found and found.state == "waiting":
            if not job.is_due_in_time(found.meta):
                raise RequestError(f"job {job.id} would be due after its deadline", 409, False, [job.id])
            found.delay, found.at = _due(job)
            return "rescheduled"
        return "too_late" if found else "not_found"

    def _ended(self, job: Checked, timeout_s: float) -> Ended:
        found = self._find(job.id, job.keys.get("queue"))
        if found and found.state == "waiting" and self._answer:
            try:
                found.state, found.result_bytes = "completed", to_bytes(_awaited(self._answer(found)))
            except AssertionError:
                raise
            except Exception as error:
                found.state, found.message = "dead", str(error)
        if found is None or found.state == "waiting":
            raise ResultTimeout(f"job {job.id} {'is waiting' if found else 'does not exist'}", job.id)
        return Ended(found.state, found.result_bytes, None if found.message is None else "permanent", found.message)


def outbox_jobs(connection: object) -> list[FakeJob]:
    """The jobs that the rows of the outbox table make, with cancels and reschedules applied. It only reads."""
    fake, query = FakeClient(), "select action, job from hourhand_outbox order by seq"
    for row in Driver(connection).execute(query, read=lambda cursor: cursor.fetchall()):
        action, job = row.values() if hasattr(row, "values") else row
        keys = from_json(job.encode())
        keys |= {name: parse_time(keys[name]) for name in ("at", "deadline") if "-" in (keys.get(name) or "")}
        if "payload_base64" in keys:
            keys["payload"] = base64.b64decode(keys.pop("payload_base64"))
        if "to" in keys:
            action, keys["id"] = "send", keys.pop("to")
        getattr(fake.outbox, action)(**keys)
    return fake.jobs


class _Outbox(Outbox):
    def __init__(self, apply: Callable[[Action, list[Checked]], list[str]]) -> None:
        self._apply = apply

    def _insert(self, action: Action, jobs: list[Checked]) -> list[str]:
        return self._apply(action, jobs)


class _AsyncOutbox(AsyncOutbox):
    def __init__(self, apply: Callable[[Action, list[Checked]], list[str]]) -> None:
        self._apply = apply

    async def _insert(self, action: Action, jobs: list[Checked]) -> list[str]:
        return self._apply(action, jobs)


def _awaited(value: object) -> object:
    if not inspect.iscoroutine(value):
        return value
    # The caller's thread may already run an event loop.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, value).result()


def _due(job: Checked) -> tuple[timedelta | None, datetime | None]:
    keys = job.keys
    return (None, instant(keys["at"])) if "at" in keys else (timedelta(milliseconds=keys.get("delay", 0)), None)


def _fake_job(job: Checked) -> FakeJob:
    keys, (delay, at) = job.keys, _due(job)
    return FakeJob(
        id=job.id,
        kind=keys["kind"],
        queue=keys.get("queue", keys["kind"]),
        priority=keys.get("priority", "high" if "to" in keys else "normal"),
        delay=delay,
        at=at,
        max_attempts=keys.get("max_attempts"),
        timeout=timedelta(milliseconds=keys["timeout"]) if "timeout" in keys else None,
        meta=job.meta | ({"hourhand.id_until": "ended"} if "to" in keys else {}),
        payload_bytes=job.payload,
    )
