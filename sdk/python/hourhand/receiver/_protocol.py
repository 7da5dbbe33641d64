"""Reads a runner's signed request, and turns the end of a function into an answer."""

import base64
import hmac
import logging
import math
import os
import re
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from itertools import islice
from typing import Any, Literal, cast

from .._failures import Decode, Failure, Permanent, Retry, Snooze
from .._runtime import result_bytes, summary
from .._values import from_json, instant, message, text, to_bytes
from ..client._client import parse_time
from ._job import ReceivedJob

Header = Callable[[str], str | None]
"""Looks a header up by its name in lower case."""

log = logging.getLogger("hourhand.receiver")
_BODY_BYTES_MAX = 2 << 20
_TOLERANCE_S = 300


@dataclass
class Answer(Exception):
    """It is raised if it ends a request early."""

    outcome: Literal["completed", "retry", "permanent", "snooze", "busy", "unavailable"]
    status: int
    content: str | bytes
    after: timedelta | None = None

    @property
    def body(self) -> bytes:
        return message(self.content).encode() if isinstance(self.content, str) else self.content

    @property
    def headers(self) -> dict[str, str]:
        plain = {"content-type": "text/plain; charset=utf-8", "content-length": str(len(self.body))}
        wait = {} if self.after is None else {"retry-after": str(math.ceil(self.after.total_seconds()))}
        return {"hourhand-outcome": self.outcome, **plain, **wait}


def completion(job: ReceivedJob, result: Any) -> Answer:
    for part in cast(list[object], result) if type(result) in (list, tuple) else [result]:
        if issubclass(type(part), Generator | AsyncGenerator | Coroutine | map | filter):
            raise Permanent(f"expected a result, got a {type(part).__name__} that has not run: loop over or await it")
    try:
        return Answer("completed", 200, result_bytes(result))
    except Exception as error:
        log.warning("job %s of kind %s completes without a result: %s", job.id, job.kind, error)
        return Answer("completed", 200, b"")


def failure(job: ReceivedJob, error: BaseException) -> Answer:
    if unexpected := error.__cause__ if isinstance(error, Failure) else error:
        log.error("job %s of kind %s failed", job.id, job.kind, exc_info=unexpected)
    if isinstance(error, Permanent | Decode):
        return Answer("permanent", 422, str(error))
    if isinstance(error, Snooze):
        return Answer("snooze", 503, "snoozed", error.delay)
    if isinstance(error, Retry):
        return Answer("retry", 500, str(error), error.after)
    if isinstance(error, SystemExit):
        return Answer("retry", 500, f"{error!r}: the server stopped its worker (see gunicorn's --timeout), or sys.exit")
    return Answer("retry", 500, summary(error))


def signing_keys(secret: str | None) -> list[bytes]:
    secrets = (os.environ.get("HOURHAND_WEBHOOK_SECRET", "") if secret is None else text("secret", secret)).split()
    with suppress(ValueError):
        keys = [base64.b64decode(each[6:] + "=" * (-len(each[6:]) % 4), validate=True) for each in secrets]
        if keys and min(map(len, keys)) >= 16 and all(each.startswith("whsec_") for each in secrets):
            return keys
    name, got = "HOURHAND_WEBHOOK_SECRET" if secret is None else "secret", "another text" if secrets else "nothing"
    raise ValueError(f"{name}: expected whsec_ and 16 or more bytes in base64, got {got}. Use the runner's secret")


def is_health_check(method: str, header: Header) -> bool:
    """A proxy may turn a job's POST into a GET, which keeps its id."""
    return method in ("GET", "HEAD") and not header("webhook-id")


def body_length(method: str, header: Header) -> int:
    if method != "POST":
        raise Answer("unavailable", 405, f"expected a POST from a runner, got {method}")
    if (length := _number(header("content-length"))) is None:
        raise Answer("unavailable", 411, "expected a number in Content-Length: check that proxies keep this header")
    if length > _BODY_BYTES_MAX:
        raise Answer("retry", 413, f"expected a body of at most {_BODY_BYTES_MAX} bytes, got {length}")
    return length


def verified(keys: list[bytes], header: Header, body: bytes) -> tuple[ReceivedJob, bytes]:
    """The job and its payload."""
    id, sent = header("webhook-id") or "", header("webhook-timestamp")
    right = [b"v1," + base64.b64encode(hmac.digest(key, f"{id}.{sent}.".encode() + body, "sha256")) for key in keys]
    given = (header("webhook-signature") or "").encode().split()
    if not any(hmac.compare_digest(one, other) for one in right for other in given):
        raise Answer("unavailable", 401, "invalid signature: give the runner and the application the same secret")
    clocks = "compare the clocks of the runner and the application"
    if (off_s := abs(time.time() - (_number(sent) or 0))) > _TOLERANCE_S:
        raise Answer("unavailable", 401, f"the request's timestamp is off by {off_s:.0f} s: {clocks}")
    deadline_ms = _number(header("hourhand-deadline"))
    if deadline_ms is not None and (late_s := time.time() - deadline_ms / 1000) >= 0:
        raise Answer(
            "unavailable", 408, f"the request came {late_s:.1f} s after its deadline: add workers, or {clocks}"
        )
    try:
        head, payload = _split(body)
        fields = {name: head[name] for name in ("id", "queue", "attempt", "max_attempts", "meta")}
        fields.update(enqueued_at=parse_time(head["enqueued_at"]), deadline=deadline_ms and instant(deadline_ms))
        kind = text("kind", head["kind"])
        return ReceivedJob(kind=kind, webhook_id=id, traceparent=header("traceparent"), **fields), payload
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise Answer("retry", 400, f"expected a runner's job as the body, got {summary(error)}") from None


def _split(body: bytes) -> tuple[Any, bytes]:
    """A runner writes a JSON payload last, byte for byte. Before it, only `meta` can have the same key."""
    for key in islice(re.finditer(b',"payload":', body), 2):
        with suppress(ValueError):
            payload = body[key.end() : -1]
            return from_json(body[: key.start()] + b"}"), b"" if payload == b"null" else payload
    head = from_json(body)
    return head, base64.b64decode(head.get("payload_base64", "")) or to_bytes(head.get("payload"))


def _number(value: str | None) -> int | None:
    return int(value) if value and re.fullmatch("[0-9]{1,13}", value) else None
