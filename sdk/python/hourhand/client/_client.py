"""The calls of the HTTP API, repeated where that is safe."""

import base64
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from random import SystemRandom
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeVar
from urllib.parse import quote, urlencode

from .._rules import require
from .._values import Duration, duration_ms, from_json
from ._connections import Answer, Connections
from ._errors import JobFailed, RequestError, ResultTimeout
from ._jobs import Checked, JobOptions, NewJob, changes_another, moved, new_event, new_job, new_jobs, portions, target

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

T = TypeVar("T")
Result = Literal["created", "kept", "replaced", "rescheduled", "conflict", "spooled"]
Cancelled = Literal["cancelled", "asked", "too_late", "not_found"]
Rescheduled = Literal["rescheduled", "too_late", "not_found"]

_TRY_S = 10
_RETRY_AFTER_S_MAX = 10
# The longest wait of one request for a result, and the time for its answer beyond that.
_WAIT_S_MAX = 20
_GRACE_S = 5


@dataclass(frozen=True)
class Enqueued:
    """The runner's answer for one job."""

    id: str
    result: Result
    """After a repeat, "kept" can mean that the first try has enqueued the job."""
    state: str
    due_at: datetime


@dataclass(frozen=True)
class CancelDetails:
    """The runner's answer to a cancel."""

    result: Cancelled
    started: bool | None = None
    """Whether an attempt had started, whose requests the cancel doesn't undo. None if the answer doesn't show it."""


class Ended(NamedTuple):
    state: Literal["completed", "dead", "cancelled"]
    result: bytes
    reason: str | None
    message: str | None


class Client:
    """Calls a runner's HTTP API. Make one for the application: threads and forked processes can share it."""

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        timeout: Duration = 20,
        ca: str | os.PathLike[str] | None = None,
    ) -> None:
        """`url` and `token` default to HOURHAND_URL and HOURHAND_TOKEN. `timeout` limits a call with all its repeats.

        `ca` is a PEM file with the certificates to trust, instead of the system's.
        """
        url = os.environ.get("HOURHAND_URL") or "http://127.0.0.1:7676" if url is None else url
        token = os.environ.get("HOURHAND_TOKEN", "") if token is None else token
        self._timeout_s = duration_ms("timeout", timeout) / 1000
        require(self._timeout_s, f"timeout: expected at least 1ms, got {timeout!r}")
        self._connections = Connections(url.strip(), token.strip(), ca)

    def enqueue(self, kind: str, payload: object = None, **options: "Unpack[JobOptions]") -> Enqueued:
        """Enqueues a job. A payload of bytes stays as it is, None is empty, and all else is JSON."""
        return self._enqueue([new_job(kind, payload, options)], is_list=False)[0]

    def enqueue_many(self, jobs: Iterable[NewJob]) -> list[Enqueued]:
        """Checks all jobs, and enqueues them in as few requests as possible. A conflict is a result, not an error."""
        checked = new_jobs(jobs)
        done: list[Enqueued] = []
        try:
            for portion in portions(checked):
                done += self._enqueue(portion, is_list=True)
        except RequestError as error:
            message = f"the first {len(done)} jobs are enqueued, then {error}" if done else error.message
            ids = [job.id for job in checked]
            raise RequestError(message, error.status, error.maybe_done or bool(done), ids) from None
        return done

    def send(
        self,
        kind: str,
        id: str | int,
        event: str,
        payload: object = None,
        *,
        queue: str | None = None,
        event_id: str | int | None = None,
        wait: Duration | None = None,
    ) -> Any:
        """Sends an event to the run with this kind and id.

        Events with an `event_id` are read once each, in order. Without one, an equal event is a repeat.
        Returns `Enqueued`, or with `wait` "delivered", "late", "repeat", "too_late" or "unknown".
        """
        wait_s = None if wait is None else duration_ms("wait", wait) / 1000
        sent = self._enqueue([new_event(kind, id, event, payload, queue, event_id)], is_list=False)[0]
        answer = sent if wait_s is None else self.result(sent.id, timeout=wait_s, queue=queue or kind)
        return "repeat" if sent.result == "kept" and answer in ("delivered", "late") else answer

    def cancel(self, id: str | int, *, queue: str | None = None) -> Cancelled:
        """Cancels a job. "asked" means that a runner has not stopped the job yet."""
        return self.cancel_with_details(id, queue=queue).result

    def cancel_with_details(self, id: str | int, *, queue: str | None = None) -> CancelDetails:
        """Like `cancel`, and also returns whether an attempt had started."""
        return self._cancel(target(id, queue))

    def reschedule(
        self, id: str | int, *, delay: Duration | None = None, at: datetime | None = None, queue: str | None = None
    ) -> Rescheduled:
        """Changes the due time of a waiting job."""
        return self._reschedule(moved(id, queue, delay, at))

    def result(self, id: str | int, *, timeout: Duration = 30, queue: str | None = None) -> Any:
        """Waits for the job's end, and returns its result: read as JSON, or else as bytes. An empty result is None.

        Raises `JobFailed` for a dead letter or a cancelled job, and `ResultTimeout` after `timeout`.
        """
        job = self._ended(target(id, queue), duration_ms("timeout", timeout) / 1000)
        if job.state != "completed":
            message = ": ".join(filter(None, (f"job {id} is {job.state}", job.reason, job.message)))
            raise JobFailed(message, str(id), job.state, job.reason)
        try:
            return from_json(job.result) if job.result else None
        except ValueError:
            return job.result

    def close(self) -> None:
        """Closes the idle connections. A later call opens a new one."""
        self._connections.close()

    def __enter__(self) -> "Self":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _enqueue(self, jobs: list[Checked], is_list: bool) -> list[Enqueued]:
        def read(answer: Answer) -> list[Enqueued] | None:
            try:
                items = answer.json["items"] if is_list else [answer.json]
                return [
                    Enqueued(each["id"], each["result"], each["state"], parse_time(each["due_at"]))
                    for each, _ in zip(items, jobs, strict=True)
                ]
            except (KeyError, TypeError, ValueError):
                return None

        body = b",".join(job.json for job in jobs)
        is_safe = all(map(self._is_safe_to_repeat, jobs))
        return self._change("enqueued", jobs, "/v1/jobs", read, b"[%s]" % body if is_list else body, is_safe)

    def _is_safe_to_repeat(self, job: Checked) -> bool:
        """Whether the job's id certainly drops a repeat, even if the job has ended since the first try."""
        ends = [job.meta[key] for key in ("hourhand.id_until", "hourhand.deadline") if key in job.meta]
        # After a deadline that is a time, the repeat has expired too.
        is_taken = all(end[0] == "@" or end.isdecimal() and int(end) / 1000 > 2 * self._timeout_s for end in ends)
        return is_taken and not changes_another(job)

    def _cancel(self, job: Checked) -> CancelDetails:
        def read(answer: Answer) -> CancelDetails | None:
            match answer.status, answer.json:
                case (200, {"result": "cancelled"}) | (404 | 409, {"state": "cancelled"}):
                    return CancelDetails("cancelled", answer.json.get("started"))
                case 200, {"result": "asked"}:
                    return CancelDetails("asked", answer.json.get("started"))
                case _:
                    missed = _missed(answer)
                    return None if missed is None else CancelDetails(missed)

        return self._change("cancelled", [job], _target(job, "cancel"), read)

    def _reschedule(self, job: Checked) -> Rescheduled:
        def read(answer: Answer) -> Rescheduled | None:
            match answer.status, answer.json:
                # With 404, the job has ended since, and its record is gone.
                case (200, {"state": _}) | (404, {"result": "rescheduled"}):
                    return "rescheduled"
                case _:
                    return _missed(answer)

        return self._change("rescheduled", [job], _target(job, "reschedule"), read)

    def _change(
        self,
        done: str,
        jobs: list[Checked],
        target: str,
        read: Callable[[Answer], T | None],
        body: bytes = b"",
        is_safe: bool = True,
    ) -> T:
        """Repeats a request until `read` accepts an answer."""
        began = monotonic()
        deadline, pauses, maybe_done = began + self._timeout_s, _pauses(), False
        age_ms: int | None = None
        # A repeat with little time would likely be cut off, and leave doubt.
        last_start = deadline - min(self._timeout_s / 2, 1)
        while True:
            end = min(deadline, monotonic() + _TRY_S) if is_safe else deadline
            answer = self._connections.exchange("POST", target, body, end, age_ms)
            if (value := read(answer)) is not None:
                return value
            maybe_done |= answer.maybe_done
            pause = max(next(pauses), min(answer.retry_after_s, _RETRY_AFTER_S_MAX))
            if not answer.is_transient or (maybe_done and not is_safe) or monotonic() + pause > last_start:
                which = f"job {jobs[0].id}" + (f" with {len(jobs) - 1} more" if len(jobs) > 1 else "")
                message = f"{which} {'may or may not have been' if maybe_done else 'was not'} {done}: {answer.why}"
                raise RequestError(message, answer.status, maybe_done, [job.id for job in jobs])
            sleep(pause)
            age_ms = int((monotonic() - began) * 1000)

    def _ended(self, job: Checked, timeout_s: float) -> Ended:
        """Waits for the end. A job that is missing may still be in the outbox table."""
        deadline, pauses, asked = monotonic() + timeout_s, _pauses(), job
        while True:
            began = monotonic()
            wait_s = min(max(deadline - began, 0), _WAIT_S_MAX)
            path = _target(asked, "result", wait=f"{round(wait_s * 1000)}ms")
            answer = self._connections.exchange("GET", path, b"", began + wait_s + _GRACE_S)
            if answer.status == 200 and answer.json.get("state") in ("completed", "dead", "cancelled"):
                return _end_of(job.id, answer.json)
            state = answer.json.get("state") if answer.status == 202 else None
            is_missing, left_s = _missed(answer) == "not_found", deadline - monotonic()
            if not (state or is_missing) and (left_s <= 0 or not answer.is_transient):
                raise RequestError(f"no result of job {job.id}: {answer.why}", answer.status, False, [job.id])
            if left_s <= 0:
                found = f"is {state}" if state else "does not exist"
                raise ResultTimeout(f"job {job.id} {found} after a wait of {timeout_s:g} s", job.id)
            if state:
                # If a newer job has taken its id, the job has another name.
                asked = target(answer.json.get("id", asked.id), answer.json.get("queue", asked.keys.get("queue")))
            # The time that the runner has waited counts as a pause.
            pause = max(began + next(pauses) - monotonic(), min(answer.retry_after_s, _RETRY_AFTER_S_MAX))
            sleep(min(pause, left_s))


def _end_of(id: str, job: dict[str, Any]) -> Ended:
    result = base64.b64decode(job.get("result_base64") or "") or (job.get("result") or "").encode()
    if note := job.get("result_not_kept"):
        raise RequestError(f"job {id} has completed, but {note}", 200, False, [id])
    error: dict[str, str] = job.get("error") or {}
    return Ended(job["state"], result, error.get("reason"), error.get("message"))


def _pauses() -> Iterator[float]:
    """In seconds, with jitter. The shared generator of `random` is left to the application."""
    pause = 0.1
    while True:
        yield pause * SystemRandom().uniform(0.5, 1)
        pause = min(2 * pause, 2)


def _target(job: Checked, action: str, **more: str) -> str:
    query = job.written() | more
    segment = quote(query.pop("id"), safe="")
    # Proxies drop these two from a path.
    if segment in (".", ".."):
        segment, query = "-", {"job": job.id} | query
    return f"/v1/jobs/{segment}/{action}?{urlencode(query)}".removesuffix("?")


def _missed(answer: Answer) -> Literal["too_late", "not_found"] | None:
    """The status alone is not enough: a wrong URL is 404 too, and an id in several queues is 409."""
    match answer.status, answer.json.get("result"):
        case 404, "not_found":
            # With a state, the job has ended, and its record is gone.
            return "too_late" if answer.json.get("state") else "not_found"
        case 409, "conflict":
            return "too_late"
        case _:
            return None


def parse_time(text: object) -> datetime:
    return datetime.fromisoformat(str(text).replace("Z", "+00:00"))
