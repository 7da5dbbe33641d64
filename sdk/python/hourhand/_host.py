"""The library's only way to the host, with the names and values of the bindings of wit/job.wit.

The classes here give the types, and stand in while no job runs. In a module, the generated bindings replace the
objects at the end of this file; in a test, those of `hourhand.testing` do. So look up functions and classes at each
use, as in `_host.http.send(_host.http.Request(...))`. Use the capitalized names only in annotations.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Err(Exception):
    """The error case of a result."""

    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self.value = value


@dataclass
class Case(Generic[T]):
    """A case of a variant."""

    value: T


def refusal(reason: str) -> str:
    """Returns the text for an exception. A module replaces this function, to log what a library may swallow."""
    return reason


def _no_job(what: str) -> RuntimeError:
    reason = (
        f"cannot {what}: no job is running. Code at the top of a file runs when the module is built, so move the call "
        "into a handler. In a test, run the handler with hourhand.testing.TestHost"
    )
    return RuntimeError(refusal(reason))


class Types:
    @dataclass
    class Job:
        id: str
        kind: str
        queue: str
        attempt: int
        max_attempts: int
        enqueued_at: int
        due_at: int
        deadline: int
        meta: list[tuple[str, str]]
        facts: list[tuple[str, str]]
        payload: bytes

    @dataclass
    class Retry:
        message: str
        after_ms: int | None

    class Failure_Retry(Case[Retry]): ...

    class Failure_Permanent(Case[str]): ...

    class Failure_Snooze(Case[int]): ...

    class Failure_Decode(Case[str]): ...

    class Refusal_Denied(Case[str]): ...

    class Refusal_Limit(Case[str]): ...

    class Refusal_Invalid(Case[str]): ...

    class Refusal_Unavailable(Case[str]): ...


class Host:
    class Level(Enum):
        ERROR = 0
        WARN = 1
        INFO = 2
        DEBUG = 3
        TRACE = 4

    def log(self, level: Level, message: str) -> None:
        """Without a job, there is no log."""

    def progress(self, percent: int, message: str) -> None:
        raise _no_job("report progress")

    def is_cancelled(self) -> bool:
        raise _no_job("ask for a cancellation")

    def secret(self, name: str) -> str:
        raise _no_job("read a secret")


class Jobs:
    class Priority(Enum):
        HIGH = 0
        NORMAL = 1
        LOW = 2

    class Due_In(Case[int]): ...

    class Due_At(Case[int]): ...

    @dataclass
    class NewJob:
        kind: str
        queue: str | None
        id: str | None
        priority: Jobs.Priority
        due: Jobs.Due_In | Jobs.Due_At
        max_attempts: int | None
        timeout_ms: int | None
        meta: list[tuple[str, str]]
        payload: bytes

    def enqueue(self, job: NewJob) -> str:
        raise _no_job("enqueue a job")


class State:
    def get(self, key: str) -> bytes | None:
        raise _no_job("read state")

    def set(self, key: str, value: bytes) -> None:
        raise _no_job("change state")

    def delete(self, key: str) -> None:
        raise _no_job("change state")

    def increment(self, key: str, by: int) -> int:
        raise _no_job("change state")


class Steps:
    class Begun_Run(Case[str]): ...

    class Begun_Value(Case[str]): ...

    class Begun_Failed(Case[str]): ...

    def __getattr__(self, function: str) -> Callable[..., Any]:
        raise _no_job("run a step")


class Http:
    @dataclass
    class Request:
        method: str
        https: bool
        authority: str
        path: str
        headers: list[tuple[str, str]]
        body_length: int | None
        body: bytes
        timeout_ns: int | None
        is_redirect: bool

    @dataclass
    class Response:
        status: int
        headers: str
        body: bytes
        has_more: bool

    class Fault_Denied(Case[str]): ...

    class Fault_Invalid(Case[str]): ...

    class Fault_Limit(Case[str]): ...

    class Fault_TimedOut(Case[str]): ...

    class Fault_Connection(Case[str]): ...

    class Fault_Response(Case[str]): ...

    def send(self, request: Request) -> Response | None:
        raise _no_job("send an HTTP request")

    def write(self, piece: bytes) -> Response | None:
        raise _no_job("send an HTTP request")

    def read(self) -> tuple[bytes, bool]:
        raise _no_job("read an HTTP response")


class Sql:
    @dataclass
    class Value_Null: ...

    class Value_Boolean(Case[bool]): ...

    class Value_Integer(Case[int]): ...

    class Value_Real(Case[float]): ...

    class Value_Text(Case[str]): ...

    class Value_Bytes(Case[bytes]): ...

    class Value_Json(Case[str]): ...

    class Value_Texts(Case[list[str | None]]): ...

    @dataclass
    class Rows:
        columns: list[tuple[str, str]]
        values: list[SqlValue]
        changed: int
        last_id: int | None

    @dataclass
    class DbError:
        sqlstate: str
        code: int
        message: str
        constraint_name: str | None

    class Error_Refused(Case[Case[str]]): ...

    class Error_Failed(Case[DbError]): ...

    def run(self, database: str, statement: str, parameters: list[SqlValue]) -> Rows:
        raise _no_job("run a statement")


SqlValue = (
    Sql.Value_Null
    | Sql.Value_Boolean
    | Sql.Value_Integer
    | Sql.Value_Real
    | Sql.Value_Text
    | Sql.Value_Bytes
    | Sql.Value_Json
    | Sql.Value_Texts
)

types = Types()
host = Host()
jobs = Jobs()
state = State()
http = Http()
requests: Any = None  # Only a runner has it. Elsewhere, an event loop sends through `http`.
sql = Sql()
steps = Steps()
now_ns: Callable[[], int] = time.time_ns
