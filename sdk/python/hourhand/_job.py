"""The running job, and what it can do through its runner."""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, overload

from . import _host, _steps
from ._failures import Permanent, T, asked
from ._log import Log, log
from ._sql import Database
from ._state import State
from ._values import (
    DURATION,
    Duration,
    Event,
    deadline_text,
    duration_ms,
    id_text,
    instant,
    instant_ms,
    message,
    payload_bytes,
    text,
    whole,
)
from .http import Http
from .http._response import parse_retry_after

Priority = Literal["high", "normal", "low"]

_BACKOFF_MS_DEFAULT = 15_000
_BEYOND_BACKOFF_MS_MAX = 2 * 3_600_000


class Job:
    """The job that a handler runs. All its times are in UTC."""

    # Everything is made when it is asked for: a job pays only for what it uses.
    __slots__ = ("_job",)

    log: Log = log
    state: State = State()
    http: Http = Http()

    def __init__(self, job: _host.Types.Job) -> None:
        self._job = job

    @property
    def id(self) -> str:
        """A later job can have the same id."""
        return self._job.id

    @property
    def idempotency_key(self) -> str:
        """The same in each attempt, and different for two jobs with the same id. In tests and trials, it is the id."""
        return self.facts.get("idempotency_key", self.id)

    @property
    def kind(self) -> str:
        return self._job.kind

    @property
    def queue(self) -> str:
        return self._job.queue

    @property
    def attempt(self) -> int:
        """Counts from 1."""
        return self._job.attempt

    @property
    def max_attempts(self) -> int:
        return self._job.max_attempts

    @property
    def is_last_attempt(self) -> bool:
        return self.attempt >= self.max_attempts

    @property
    def enqueued_at(self) -> datetime:
        return instant(self._job.enqueued_at)

    @property
    def due_at(self) -> datetime:
        return instant(self._job.due_at)

    @property
    def deadline(self) -> datetime:
        """The earliest time at which this attempt times out. A job that has waited for a core can run on after it."""
        return instant(self._job.deadline)

    @property
    def meta(self) -> dict[str, str]:
        """What the enqueuing side attached. If a key is there twice, the last value counts."""
        return dict(self._job.meta)

    @property
    def meta_items(self) -> list[tuple[str, str]]:
        """All that the enqueuing side attached, in its order."""
        return list(self._job.meta)

    @property
    def facts(self) -> dict[str, str]:
        """Further facts that the runner tells by name."""
        return dict(self._job.facts)

    @property
    def traceparent(self) -> str | None:
        """The W3C trace context that the job was enqueued with."""
        return self.facts.get("traceparent")

    @property
    def scheduled_for(self) -> str | None:
        """The time that a schedule's job stands for, in the schedule's time zone: `2026-12-25T02:00:00+01:00`."""
        return self.meta.get("hourhand.scheduled_for")

    def now(self) -> datetime:
        """The current time. A test can set it."""
        return instant(_host.now_ns() // 1_000_000)

    def remaining(self) -> timedelta:
        """The time until the deadline, or zero after it. The attempt may have more time."""
        return max(self.deadline - self.now(), timedelta())

    def retry_delay(self, asked: Duration | None = None) -> timedelta:
        """The wait before a retry when a server has asked for one: at least the backoff, and at most two hours more.

        It also takes the text of a header `Retry-After`. An invalid text counts as no wait.
        """
        if isinstance(asked, str) and not DURATION.fullmatch(asked):
            asked = parse_retry_after(asked)
        backoff = int(self.facts.get("backoff_ms", _BACKOFF_MS_DEFAULT))
        ms = 0 if asked is None else duration_ms("retry_delay", asked)
        return timedelta(milliseconds=min(max(ms, backoff), backoff + _BEYOND_BACKOFF_MS_MAX))

    def progress(self, percent: float, text: object = "") -> None:
        """Reports how far the job has come, from 0 to 100, and what it is at. `hourhand job show ID` prints it."""
        _host.host.progress(int(min(max(percent, 0), 100)), message(text))

    def is_cancelled(self) -> bool:
        """Whether somebody has cancelled the job. After a `True`, the handler has a second to end."""
        return _host.host.is_cancelled()

    def secret(self, name: str) -> str:
        """The value of a secret that the manifest grants."""
        return asked(_host.host.secret, text("name", name))

    def sql(self, database: str) -> Database:
        """The database that has this name in the runner's settings."""
        return Database(database)

    def enqueue(
        self,
        kind: str,
        payload: object = None,
        *,
        delay: Duration | None = None,
        at: datetime | None = None,
        deadline: datetime | Duration | None = None,
        id: str | None = None,
        on_conflict: Literal["keep", "reject", "replace", "reschedule"] | None = None,
        id_until: Literal["started", "ended"] | Duration | None = None,
        queue: str | None = None,
        priority: Priority = "normal",
        max_attempts: int | None = None,
        timeout: Duration | None = None,
        meta: Mapping[str, str] | None = None,
        ordering_key: str | None = None,
        limit_key: str | None = None,
        batch: str | None = None,
        after_batch: str | None = None,
    ) -> str:
        """Enqueues a job together with this job's completion, and returns its id.

        The payload is written like a result. `delay` counts from the completion, and `at` needs a time zone. If another
        job of the queue has the `id`, `on_conflict` decides. By default, a repeat of that job is dropped, and a
        conflict becomes a dead letter. `id_until` says how long the id stays taken. Jobs with one
        `ordering_key` run one at a time, in order. Jobs with one `limit_key` share the limits of a key. A job with
        `after_batch` starts when all jobs of that `batch` have ended, and has their numbers as its payload.
        No attempt starts after the `deadline`: a time, or a duration from the completion.
        """
        jobs = _host.jobs
        if delay is not None and at is not None:
            raise ValueError("expected delay or at, got both")
        if on_conflict is not None and id is None:
            raise ValueError("on_conflict: expected an id beside it, got none")
        if id_until not in (None, "started", "ended"):
            id_until = str(duration_ms('id_until, unless "started" or "ended"', id_until))
        if deadline is not None:
            meta = {**(meta or {}), "hourhand.deadline": deadline_text(deadline)}
        reserved = {
            "ordering_key": ordering_key,
            "limit_key": limit_key,
            "batch": batch,
            "after_batch": after_batch,
            "id_until": id_until,
            "on_conflict": on_conflict,
        }
        pairs = [(text("key of meta", key), text(f"meta {key}", value)) for key, value in (meta or {}).items()]
        pairs += [(f"hourhand.{name}", text(name, value)) for name, value in reserved.items() if value is not None]
        delay_ms = 0 if delay is None else duration_ms("delay", delay)
        job = jobs.NewJob(
            **_settings(kind, queue, priority, max_attempts),
            id=None if id is None else text("id", id),
            due=jobs.Due_In(delay_ms) if at is None else jobs.Due_At(instant_ms("at", at)),
            timeout_ms=None if timeout is None else duration_ms("timeout", timeout),
            meta=pairs,
            payload=payload_bytes(payload),
        )
        return asked(jobs.enqueue, job)

    def send(
        self,
        kind: str,
        id: str,
        event: str,
        payload: object = None,
        *,
        queue: str | None = None,
        event_id: str | int | None = None,
    ) -> None:
        """Sends an event to the run with this kind and id. It is committed like a job of `enqueue`.

        Events with an `event_id` are read once each, in order. Without one, an equal event is a repeat.
        """
        meta = {"hourhand.to": text("id", id), "hourhand.event": event}
        if event_id is not None:
            meta["hourhand.event_id"] = id_text("event_id", event_id)

        self.enqueue(kind, payload, queue=queue, meta=meta)

    def step(self, name: str, function: Callable[[], Coroutine[Any, Any, T] | T], *, catch: bool = False) -> T:
        """Returns the value of the function, which may be async. With `catch`, a last failure raises `StepFailed`."""
        return _steps.step(name, function, catch, self._job.deadline)

    @property
    def step_key(self) -> str:
        """The same for every attempt of the open step, so it makes a good idempotency key."""
        if _steps.key is None:
            raise Permanent("step_key outside a step: read it in the function that you pass to job.step")
        return _steps.key

    def sleep(self, name: str, duration: Duration) -> None:
        _host.steps.sleep(_steps.prepared(name), duration_ms("duration", duration))

    @overload
    def wait_for(self, event: str, *, timeout: Duration) -> Any: ...

    @overload
    def wait_for(self, event: Sequence[str], *, timeout: Duration) -> Event | None: ...

    def wait_for(self, event: str | Sequence[str], *, timeout: Duration) -> Any:
        """The event's payload, `True` if it has none, or `None` after the timeout.

        With a list of 1 to 20 names, it returns the oldest unread `Event` of those names. The first name is the step's.
        """
        timeout_ms = duration_ms("timeout", timeout)
        if isinstance(event, str):
            return _steps.wait(event, timeout_ms)

        # A set has no first name.
        if not isinstance(event, Sequence):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise TypeError(f"event: expected a str or a list of names, got {type(event).__name__}")
        return _steps.wait_any(event, timeout_ms)

    def changed(self, name: str) -> bool:
        """Marks a change of the code. `False` where the run has passed this place before the change. It is no step."""
        return _host.steps.changed(_steps.prepared(name))

    def call(
        self,
        name: str,
        kind: str,
        payloads: Iterable[object],
        *,
        timeout: Duration,
        queue: str | None = None,
        priority: Priority = "normal",
        max_attempts: int | None = None,
        limit_key: str | None = None,
    ) -> list[dict[str, Any]]:
        """Runs a job for each payload, and returns `{"result": value}` or `{"error": message}` for each."""
        if isinstance(payloads, str | bytes) or hasattr(payloads, "items"):
            raise TypeError(f"payloads: expected a list with one for each job, got {type(payloads).__name__}")
        meta = [] if limit_key is None else [("hourhand.limit_key", text("limit_key", limit_key))]
        shared: Any = _settings(kind, queue, priority, max_attempts) | {"due": _host.jobs.Due_In(0), "meta": meta}
        children = [
            _host.jobs.NewJob(**shared, id=None, timeout_ms=None, payload=payload_bytes(one)) for one in payloads
        ]
        return _steps.decoded(name, _host.steps.call(_steps.prepared(name), children, duration_ms("timeout", timeout)))


def _settings(kind: str, queue: str | None, priority: Priority, max_attempts: int | None) -> dict[str, Any]:
    if priority not in ("high", "normal", "low"):
        raise ValueError(f'priority: expected "high", "normal" or "low", got {priority!r}')
    return {
        "kind": text("kind", kind),
        "queue": None if queue is None else text("queue", queue),
        "priority": _host.jobs.Priority[priority.upper()],
        "max_attempts": None if max_attempts is None else whole("max_attempts", max_attempts, 0, 2**32 - 1),
    }
