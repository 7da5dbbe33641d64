"""What a test can see of a run."""

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple

from .._values import from_json
from ..http.testing import SentRequest

Outcome = Literal["completed", "retry", "permanent", "snooze", "decode", "cancelled"]


class LogLine(NamedTuple):
    level: str
    """error, warn, info, debug or trace."""
    message: str


class Progress(NamedTuple):
    percent: int
    message: str


class Step(NamedTuple):
    kind: str
    """step, sleep, wait or call."""
    name: str
    json: str = "null"
    error: str | None = None


class SentStatement(NamedTuple):
    database: str
    text: str
    parameters: list[object]
    """Decimals, times, JSON and the elements of lists are texts."""


@dataclass
class EnqueuedJob:
    id: str
    kind: str
    queue: str
    priority: str
    delay: timedelta | None
    at: datetime | None
    max_attempts: int | None
    timeout: timedelta | None
    meta: dict[str, str]
    """Also holds keys and batches, as `hourhand.ordering_key` and so on."""
    payload_bytes: bytes

    @property
    def payload(self) -> Any:
        """The payload, read as JSON."""
        return from_json(self.payload_bytes) if self.payload_bytes else None


@dataclass
class Run:
    """One attempt of a job, or all attempts of a job with steps."""

    outcome: Outcome
    message: str | None
    """Why it failed."""
    after: timedelta | None
    """The wait that a `Retry` or a `Snooze` asked for."""
    error: BaseException | None
    """What the handler raised."""
    result_bytes: bytes
    logs: list[LogLine]
    progress: list[Progress]
    requests: list[SentRequest]
    statements: list[SentStatement]
    enqueued: list[EnqueuedJob]
    """Only the jobs of a completion and of finished steps."""
    state: dict[str, Any]
    """All entries afterwards, read as JSON or else as bytes. Unchanged unless the job completed."""
    steps: list[Step] = field(default_factory=list[Step])

    @property
    def result(self) -> Any:
        """The result, read as JSON. Fails the test unless the job completed."""
        if self.outcome != "completed":
            raise AssertionError(f"expected a completed job, got {self.outcome}: {self.message}") from self.error
        return from_json(self.result_bytes) if self.result_bytes else None
