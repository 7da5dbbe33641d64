"""The errors of a client. Wrong arguments raise `TypeError` or `ValueError` before anything is sent."""

from dataclasses import dataclass
from typing import Literal


@dataclass(eq=False)
class ClientError(Exception):
    """The base class of `RequestError`, `JobFailed` and `ResultTimeout`."""

    message: str

    def __str__(self) -> str:
        return self.message


@dataclass(eq=False)
class RequestError(ClientError):
    """The runner rejected the request, or did not answer in time."""

    status: int | None
    """The last status, or None without an answer."""
    maybe_done: bool
    """False if the call has certainly changed nothing."""
    ids: list[str]
    """The ids of the call's jobs, also those that the client made."""


@dataclass(eq=False)
class JobFailed(ClientError):
    """The job has ended without a result."""

    id: str
    state: Literal["dead", "cancelled"]
    reason: str | None
    """The reason of its last failure, such as "permanent" or "timeout"."""


@dataclass(eq=False)
class ResultTimeout(ClientError):
    """The job has not ended in time, or does not exist yet. It is not cancelled."""

    id: str
