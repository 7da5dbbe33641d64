"""Checks the arguments of a call, and writes them as the JSON that the API and the outbox table take."""

import base64
import hashlib
import re
import uuid
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from typing import Any, Literal, TypedDict

from .. import _host, _rules
from .._job import Priority
from .._rules import require
from .._values import (
    Duration,
    deadline_text,
    duration_ms,
    id_text,
    instant,
    instant_ms,
    payload_bytes,
    text,
    to_json,
    whole,
)

_JOBS_AT_ONCE = 250
_BYTES_AT_ONCE = 256 << 10


class JobOptions(TypedDict, total=False):
    """The settings of a job. None means that a setting is not given."""

    id: str | int | None
    """Unique within the queue. By default, the client makes one."""
    delay: Duration | None
    at: datetime | None
    """The due time, instead of `delay`. It needs a time zone."""
    deadline: datetime | Duration | None
    """No attempt starts after this time. A duration counts from the enqueue."""
    expires_in: Duration | None
    """Like `deadline`, but only for the first attempt."""
    on_conflict: Literal["keep", "reject", "replace", "reschedule"] | None
    """What happens if another job has the id. By default, only a repeat of that job is dropped."""
    id_until: Literal["started", "ended"] | Duration | None
    """How long no other job can have the id."""
    at_latest: Duration | None
    """The longest that "replace" and "reschedule" can put the waiting job off in all."""
    queue: str | None
    priority: Priority | None
    max_attempts: int | None
    timeout: Duration | None
    """The longest time of an attempt."""
    meta: Mapping[str, str] | None
    traceparent: str | None
    ordering_key: str | None
    """Jobs of a queue with the same ordering key run one at a time, in order."""
    limit_key: str | None
    """Jobs with the same limit key share the limits of a key."""
    batch: str | None
    after_batch: str | None
    """The job starts when all jobs of this batch have ended."""


class _Kind(TypedDict):
    kind: str


class NewJob(_Kind, JobOptions, total=False):
    """A job for `enqueue_many`: a dict with the arguments of `enqueue`."""

    payload: object


_WORDS = {"priority": ("high", "normal", "low"), "on_conflict": ("keep", "reject", "replace", "reschedule")}
_DURATIONS = ("delay", "expires_in", "at_latest", "timeout", "id_until")
# The runner keeps these as metadata.
_RESERVED = "ordering_key limit_key batch after_batch id_until deadline expires_in at_latest to event event_id".split()


@dataclass
class Checked:
    """A job, or the target of a cancel or a reschedule."""

    keys: dict[str, Any]
    """The settings that were given. Durations and `at` are in milliseconds."""
    payload: bytes = b""
    is_json: bool = False

    @property
    def id(self) -> str:
        return self.keys.get("id") or _event_job_id(self.keys["to"], self.keys["event"], self.keys.get("event_id"))

    @property
    def meta(self) -> dict[str, str]:
        """The metadata as the handler gets it."""
        reserved = {f"hourhand.{name}": str(self.keys[name]) for name in _RESERVED if name in self.keys}
        return self.keys.get("meta", {}) | reserved

    def written(self) -> dict[str, Any]:
        """The settings as the runner reads them."""
        keys = self.keys | {name: f"{ms}ms" for name in _DURATIONS if isinstance(ms := self.keys.get(name), int)}
        if "at" in keys:
            keys["at"] = _time(keys["at"])
        if deadline := self.keys.get("deadline"):
            keys["deadline"] = _time(deadline[1:]) if deadline[0] == "@" else f"{deadline}ms"
        return keys

    def is_due_in_time(self, meta: Mapping[str, str]) -> bool:
        return _rules.meets_deadline(meta, _ahead_ms(self.keys), _host.now_ns() // 1_000_000)

    @cached_property
    def json(self) -> bytes:
        if not self.payload:
            return to_json(self.written())
        if self.is_json:
            return b'%s,"payload":%s}' % (to_json(self.written())[:-1], self.payload)
        return to_json(self.written() | {"payload_base64": base64.b64encode(self.payload).decode()})


def _event_job_id(to: str, name: str, event_id: str | None) -> str:
    """The id that the runner gives an event's job."""
    full_id = f"{to}@{name}" if event_id is None else f"{to}@{name}@{event_id}"
    if len(full_id.encode()) <= _rules.ID_BYTES_MAX:
        return full_id

    hashed_part = to if event_id is None else full_id
    return f"{hashlib.sha256(hashed_part.encode()).hexdigest()}@{name}"


def _time(ms: int | str) -> str:
    return instant(int(ms)).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _value(name: str, value: Any) -> object:
    if name == "id":
        return id_text(name, value)
    if name in _WORDS:
        require(value in _WORDS[name], f"{name}: expected one of {', '.join(_WORDS[name])}, got {value!r}")
        return value
    if name == "id_until":
        return value if value in ("started", "ended") else duration_ms('id_until, unless "started" or "ended"', value)
    if name in _DURATIONS:
        return duration_ms(name, value)
    if name == "deadline":
        return deadline_text(value)
    if name == "at":
        return instant_ms(name, value)
    if name == "max_attempts":
        return whole(name, value, 0, 2**32 - 1)
    if name == "meta":
        if not hasattr(value, "items"):
            raise TypeError(f"meta: expected a dict, got {type(value).__name__}")
        return {text("key of meta", key): text(f"meta {key}", each) for key, each in value.items()}
    return text(name, value)


def _ahead_ms(keys: Mapping[str, Any]) -> int:
    return keys["at"] - _host.now_ns() // 1_000_000 if "at" in keys else keys.get("delay", 0)


def _keys(given: Mapping[str, object]) -> dict[str, Any]:
    keys: dict[str, Any] = {name: _value(name, value) for name, value in given.items() if value is not None}
    require(not ("delay" in keys and "at" in keys), "expected delay or at, got both")
    _rules.check_id(text("id", keys.get("id")))
    _rules.check_due(_ahead_ms(keys))
    if "queue" in keys:
        _rules.check_name(keys["queue"])
    if "kind" in keys:
        _rules.check_kind(keys["kind"])
    return keys


def target(id: str | int, queue: str | None, kind: str | None = None) -> Checked:
    return Checked(_keys({"id": id, "kind": kind, "queue": queue}))


def moved(id: str | int, queue: str | None, delay: object, at: object, kind: str | None = None) -> Checked:
    require(delay is not None or at is not None, "expected delay or at, got neither")
    return Checked(_keys({"id": id, "kind": kind, "queue": queue, "delay": delay, "at": at}))


def new_job(kind: object, payload: object, options: Mapping[str, object]) -> Checked:
    """A job without an id gets one here, so that every try sends the same."""
    known = JobOptions.__annotations__
    if unknown := [name for name in options if name not in known]:
        raise TypeError(f"unknown setting {unknown[0]}: expected {', '.join(known)}")
    if options.get("id") is None:
        for name in ("on_conflict", "id_until", "at_latest"):
            require(options.get(name) is None, f"{name}: expected an id beside it, got none")
        options = {**options, "id": str(uuid.uuid4())}
    keys = _keys({"kind": text("kind", kind), **options})
    if keys.get("delay") == 0:
        del keys["delay"]
    job = Checked(keys, payload_bytes(payload), not isinstance(payload, bytes | bytearray | memoryview))
    _rules.check_limits(keys.get("max_attempts"), keys.get("timeout"))
    _rules.check_contents(job.payload, job.meta, {})
    for key in ("hourhand.parent", "hourhand.receipt", "hourhand.outbox_row"):
        require(key not in job.meta, f"{key}: only Hourhand sets this key: leave it out")
    depth = job.meta.get("hourhand.depth", "0")
    require(re.fullmatch("[0-9]{1,9}", depth), f"hourhand.depth: expected a whole number, got {depth!r}")
    if "traceparent" in keys:
        _rules.check_text("traceparent", keys["traceparent"], 128)
    require(job.is_due_in_time(job.meta), _rules.DEADLINE_RULE)
    if expires_in := job.meta.get("hourhand.expires_in"):
        require(max(_ahead_ms(keys), 0) < int(expires_in), "expires_in: expected longer than until the job is due")
    return job


def new_event(
    kind: str, id: str | int, event: str, payload: object, queue: str | None, event_id: str | int | None
) -> Checked:
    job = new_job(kind, payload, target(id, queue).keys)
    job.keys.update(to=job.keys.pop("id"), event=text("event", event))
    if event_id is not None:
        job.keys["event_id"] = id_text("event_id", event_id)

    _rules.check_contents(job.payload, job.meta, {})
    return job


def new_jobs(jobs: Iterable[NewJob]) -> list[Checked]:
    checked: list[Checked] = []
    for number, job in enumerate(jobs, 1):
        try:
            options: dict[str, object] = {**job}
            checked.append(new_job(options.pop("kind", None), options.pop("payload", None), options))
        except (TypeError, ValueError) as error:
            raise (TypeError if isinstance(error, TypeError) else ValueError)(f"job {number}: {error}") from None
    return checked


def changes_another(job: Checked) -> bool:
    return job.keys.get("on_conflict") in ("replace", "reschedule")


def portions(jobs: Iterable[Checked]) -> Iterator[list[Checked]]:
    """As many jobs at a time as one request takes."""
    portion: list[Checked] = []
    size = 0
    for job in jobs:
        size += len(job.json)
        if portion and (len(portion) == _JOBS_AT_ONCE or size > _BYTES_AT_ONCE):
            yield portion
            portion, size = [], len(job.json)
        portion.append(job)
    if portion:
        yield portion
