"""Runs handlers under pytest or unittest, without a build. `FakeClient` tests the code that enqueues their jobs.

run = TestHost(attempt=2, secrets={"stripe": "sk_test"}).run(greet, {"name": "Ada"})
assert run.result == "hello, Ada"
"""

import logging
from asyncio import CancelledError
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout, suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from typing import Any, ClassVar, TypeVar
from unittest.mock import patch

from .. import _host, _runtime, _steps, _unawaited
from .._failures import Failure
from .._handler import Handler, handlers
from .._job import Job
from .._log import Records, end_line, output
from .._sql import SqlError
from .._values import Duration, duration_ms, from_json, instant_ms, payload_bytes, to_json
from ..http import HttpError, adapters
from ..http.testing import Answer, FakeHttp, SentRequest
from ._fake_steps import Ended, Events, FakeSteps
from ._fakes import FakeHost, FakeJobs, FakeSql, FakeState, SqlAnswers
from ._run import EnqueuedJob, LogLine, Outcome, Progress, Run, SentStatement, Step

# A built module has no client.
with suppress(ModuleNotFoundError):
    from ..client._fake import FakeClient, FakeJob, outbox_jobs

__all__ = [
    "Answer",
    "EnqueuedJob",
    "FakeClient",
    "FakeJob",
    "LogLine",
    "Outcome",
    "Progress",
    "Run",
    "SentRequest",
    "SentStatement",
    "Step",
    "TestHost",
    "outbox_jobs",
]

_Question = TypeVar("_Question")
_Reply = TypeVar("_Reply")


@dataclass(kw_only=True)
class TestHost:
    """Stands in for a runner, one run at a time in a process. It has no manifest, and stops no handler that is slow."""

    # Keeps pytest from collecting the class.
    __test__: ClassVar[bool] = False

    id: str = "test"
    queue: str | None = None
    """By default, the name of the kind."""
    attempt: int = 1
    max_attempts: int | None = None
    """By default, the handler's setting, or 5."""
    timeout: Duration | None = None
    """The time until the deadline. By default, the handler's setting, or 30 s."""
    backoff: Duration = "15s"
    """The backoff after this attempt, for `job.retry_delay`."""
    now: datetime | None = None
    """Stops the clock of `job.now()`."""
    due_at: datetime | None = None
    meta: Mapping[str, str] = field(default_factory=dict[str, str])
    facts: Mapping[str, str] = field(default_factory=dict[str, str])
    state: Mapping[str, object] = field(default_factory=dict[str, object])
    """The entries that each run finds. Bytes stay as they are, and all else is JSON."""
    secrets: Mapping[str, str] = field(default_factory=dict[str, str])
    cancelled_after: int | None = None
    """`job.is_cancelled()` returns `False` so many times, and then `True`."""
    http: Callable[[SentRequest], Answer] | None = None
    """Answers requests, also those of requests, httpx and urllib, or raises `HttpError`. Without it, all are denied."""
    sql: SqlAnswers | None = None
    """Returns the rows of a statement, the number of changed rows or `Rows`, or raises `SqlError`."""
    events: Events = field(default_factory=dict[str, object])
    """Payloads by name, or a list of `(name, payload)`. Each is read once, in order, and other waits time out.

    A function in place of a payload gets the number of earlier timeouts of its name; `None` adds one.
    """
    children: Callable[[EnqueuedJob], object] | None = None
    """Returns the result of a child of `job.call`, or raises `Permanent`."""

    def run(self, handler: Callable[..., object], payload: object = None) -> Run:
        """Runs one attempt, or with steps the whole run. The payload is written like that of `job.enqueue`."""
        found = next((each for each in reversed(handlers) if each.function is handler), None)
        if found is None:
            raise TypeError(f"expected a function with @handler as its topmost decorator, got {handler!r}")
        with self._plugged_in(bool(found.declared.get("steps"))) as fakes:
            result, error, failure = self._attempts(found, payload_bytes(payload), fakes)
        outcome, message, after_ms = _ending(failure)
        if fakes.host.has_reported_cancelled():
            outcome, message, after_ms, result = "cancelled", None, None, b""
        completed = outcome == "completed"
        entries = fakes.state.entries if completed else self._entries()
        return Run(
            outcome=outcome,
            message=message,
            after=None if after_ms is None else timedelta(milliseconds=after_ms),
            error=error,
            result_bytes=result,
            logs=fakes.host.logs,
            progress=fakes.host.reports,
            requests=fakes.http.requests,
            statements=fakes.sql.statements,
            enqueued=fakes.jobs.enqueued,
            state={key: _json_or_bytes(value) for key, value in entries.items()},
            steps=fakes.steps.done,
        )

    def _attempts(self, handler: Handler, payload: bytes, fakes: "_Fakes") -> tuple[bytes, Any, object]:
        steps, job = fakes.steps, self._job(handler.declared, payload)
        steps.queue = job.queue
        while True:
            result, committed = b"", len(fakes.jobs.enqueued)
            with suppress(Ended), patch.object(_steps, "key", None):
                try:
                    result = _runtime.attempt(handler, job)
                except BaseException as raised:
                    steps.fail(_runtime.failure_of(raised))
            new, catches, failure, error = steps.new, steps.catches, steps.failure, steps.error
            if not isinstance(error, Exception | SystemExit | CancelledError | None):
                raise error
            outcome, message, _ = ("cancelled", "", 0) if fakes.host.has_reported_cancelled() else _ending(failure)
            if outcome != "completed":
                del fakes.jobs.enqueued[committed:]
            if steps.is_declared and outcome == "retry" and job.attempt < job.max_attempts:
                job.attempt += 1
            elif new and (outcome == "completed" or catches and outcome not in ("snooze", "cancelled")):
                if failure:
                    steps.store_failed(new._replace(error=message), outcome, job.attempt)
                else:
                    steps.done.append(new)
                job.attempt, job.deadline = 1, self._job(handler.declared, payload).deadline
            else:
                return b"" if failure else result, error, failure
            steps.restart()

    def _answer(self, child: EnqueuedJob) -> object:
        assert self.children, f"the handler calls {child.kind}: answer it with TestHost(children=...)"
        try:
            return {"result": self.children(child)}
        except Failure as failure:
            return {"error": f"dead: {failure}"}

    @contextmanager
    def enter(self) -> Generator[Job]:
        """Gives a job to a `with` block, to test a function that is no handler."""
        with self._plugged_in(), patch.object(_host, "steps", _host.Steps()), patch.object(_steps, "key", self.id):
            yield Job(self._job({"kind": "test"}, b""))
            _runtime.end_attempt(has_returned=True)

    def _entries(self) -> dict[str, bytes]:
        return {key: value if isinstance(value, bytes) else to_json(value) for key, value in self.state.items()}

    def _job(self, declared: Mapping[str, Any], payload: bytes) -> _host.Types.Job:
        now = _host.now_ns() // 1_000_000
        due_at = now if self.due_at is None else instant_ms("due_at", self.due_at)
        timeout = declared.get("timeout_ms", 30_000) if self.timeout is None else duration_ms("timeout", self.timeout)
        return _host.types.Job(
            id=self.id,
            kind=declared["kind"],
            queue=self.queue or declared["kind"],
            attempt=self.attempt,
            max_attempts=self.max_attempts or declared.get("max_attempts", 5),
            enqueued_at=due_at,
            due_at=due_at,
            deadline=now + timeout,
            meta=list(self.meta.items()),
            facts=[("backoff_ms", str(duration_ms("backoff", self.backoff))), *self.facts.items()],
            payload=payload,
        )

    @contextmanager
    def _plugged_in(self, has_steps: bool = False) -> Generator["_Fakes"]:
        mistakes: list[Exception] = []
        fakes = _Fakes(
            host=FakeHost(self.secrets, self.cancelled_after),
            jobs=FakeJobs(self.meta),
            state=FakeState(self._entries()),
            http=FakeHttp(self.http and _watched(self.http, mistakes)),
            sql=FakeSql(self.sql and _watched(self.sql, mistakes)),
            steps=FakeSteps(has_steps, self.id, self.events, _watched(self._answer, mistakes)),
        )
        guarded = dict(http="send", sql="run", state="get", host="log") if has_steps else {}
        for interface, function in guarded.items():
            fake = getattr(fakes, interface)
            setattr(fake, function, partial(fakes.steps.guarded, interface, getattr(fake, function)))
        if has_steps:
            fakes.jobs.enqueue = partial(fakes.steps.guarded_enqueue, fakes.jobs.enqueue)

        clock = _host.now_ns if self.now is None else lambda: instant_ms("now", self.now) * 1_000_000
        root, records = logging.root, Records()
        with ExitStack() as stack:
            stack.enter_context(patch.multiple(_host, **vars(fakes)))
            stack.enter_context(patch.multiple(_unawaited, loops=[], coroutines=[]))
            stack.enter_context(patch.object(_host, "now_ns", lambda: clock() + fakes.steps.waited_ms * 1_000_000))
            stack.enter_context(adapters.active())
            stack.enter_context(redirect_stdout(output))
            stack.enter_context(redirect_stderr(output))
            stack.callback(end_line)
            stack.callback(root.removeHandler, records)
            root.addHandler(records)
            if root.level == logging.WARNING:
                stack.callback(root.setLevel, root.level)
                root.setLevel(logging.INFO)
            yield fakes
        if mistakes:
            raise mistakes[0]


@dataclass
class _Fakes:
    host: FakeHost
    jobs: FakeJobs
    state: FakeState
    http: FakeHttp
    sql: FakeSql
    steps: FakeSteps


def _watched(answers: Callable[[_Question], _Reply], mistakes: list[Exception]) -> Callable[[_Question], _Reply]:
    """A failed `assert` in the test's own function has to fail the test, whatever the handler makes of it."""

    def answer(question: _Question) -> _Reply:
        try:
            reply = answers(question)
            if reply is None:
                raise TypeError(f"expected an answer from the test, got None for {question}")
            return reply
        except (HttpError, SqlError):
            raise
        except Exception as error:
            mistakes.append(error)
            raise

    return answer


def _ending(failure: object) -> tuple[Outcome, str | None, int | None]:
    match failure:
        case _host.Types.Failure_Retry():
            return "retry", failure.value.message, failure.value.after_ms
        case _host.Types.Failure_Permanent():
            return "permanent", failure.value, None
        case _host.Types.Failure_Decode():
            return "decode", failure.value, None
        case _host.Types.Failure_Snooze():
            return "snooze", None, failure.value
        case _:
            return "completed", None, None


def _json_or_bytes(data: bytes) -> object:
    try:
        return from_json(data)
    except ValueError:
        return data
