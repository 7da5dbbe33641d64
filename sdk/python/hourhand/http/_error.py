"""The error of an HTTP request."""

from typing import Literal

Kind = Literal["denied", "invalid", "limit", "timed_out", "connection", "response", "status", "decode"]


class HttpError(Exception):
    """A request has no response, or none that helps. If the handler doesn't catch it, the job is retried."""

    kind: Kind
    status: int | None
    """The response's status, if `kind` is "status"."""

    def __init__(self, kind: Kind, message: str, status: int | None = None) -> None:
        super().__init__(kind, message)
        self.kind = kind
        self.status = status

    def __str__(self) -> str:
        return self.args[1]
