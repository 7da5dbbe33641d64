"""The exceptions that decide what becomes of a job, and the one that reports a refusal."""

from collections.abc import Callable
from datetime import timedelta
from typing import Literal, ParamSpec, TypeVar, cast

from . import _host
from ._values import Duration, duration_ms

P = ParamSpec("P")
T = TypeVar("T")
Reason = Literal["denied", "limit", "invalid", "unavailable"]


class Failure(Exception):
    """The base class of `Retry`, `Permanent`, `Snooze` and `Decode`."""


class Retry(Failure):
    """Try again while attempts are left: after the backoff, or `after` so long."""

    after: timedelta | None = None

    def __init__(self, message: object, *, after: Duration | None = None) -> None:
        super().__init__(message)
        self.after = None if after is None else _wait("after", after)


class Permanent(Failure):
    """Trying again cannot help: the job is a dead letter at once."""


class StepFailed(Permanent):
    """A step with `catch=True` has failed for good."""

    step: str
    """The step's name."""
    reason: str
    """Why its last attempt failed, such as "permanent", "error", "timeout" or "memory"."""
    refused: bool
    """Whether the step raised `Permanent` in its only attempt. Otherwise, its requests may have had their effect."""

    def __init__(self, *args: object, step: str = "", reason: str = "error", refused: bool = False) -> None:
        super().__init__(*args)
        self.step = step
        self.reason = reason
        self.refused = refused


class Snooze(Failure):
    """Run again after so long, a second at least. This uses no attempt."""

    def __init__(self, delay: Duration) -> None:
        self.delay = max(_wait("delay", delay), timedelta(seconds=1))
        super().__init__(self.delay)


class Decode(Failure):
    """The payload is not what the handler takes: the job is a dead letter at once, with the reason `decode`."""


class Refused(Exception):
    """The runner did not do what the handler asked for. Unless it is caught, the job is retried."""

    def __init__(self, reason: Reason, message: str) -> None:
        super().__init__(message)
        self.reason: Reason = reason


def refused(refusal: _host.Case[str]) -> Refused:
    return Refused(cast(Reason, type(refusal).__name__.removeprefix("Refusal_").lower()), refusal.value)


def asked(function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Calls a function of the host that may refuse."""
    try:
        return function(*args, **kwargs)
    except _host.Err as error:
        raise refused(error.value) from None


def _wait(what: str, duration: Duration) -> timedelta:
    # The runner shortens a wait to far less than what a timedelta holds.
    return timedelta(milliseconds=min(duration_ms(what, duration), 2**53))
