"""The interfaces of wit/job.wit for one run. They refuse most of what a runner refuses under any manifest."""

import re
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

from .. import _host, _rules
from .._sql import Rows, to_value
from .._values import instant
from ._run import EnqueuedJob, LogLine, Progress, SentStatement

SqlAnswers = Callable[[SentStatement], Sequence[Mapping[str, object]] | int | Rows]

_TYPE_NAMES = {"Decimal": "numeric", "int": "int8", "float": "float8", "bool": "bool"}


@contextmanager
def _refusing() -> Generator[None]:
    """Turns a broken rule into the runner's refusal."""
    try:
        yield
    except ValueError as error:
        raise _host.Err(_host.types.Refusal_Invalid(str(error))) from None


def _within(count: int, most: int, what: str) -> None:
    if count > most:
        raise _host.Err(_host.types.Refusal_Limit(f"{what}: expected at most {most}, got {count}"))


class FakeHost(_host.Host):
    def __init__(self, secrets: Mapping[str, str], cancelled_after: int | None) -> None:
        self.secrets = secrets
        self.cancelled_after = cancelled_after
        self.asked = 0
        self.logs: list[LogLine] = []
        self.reports: list[Progress] = []

    def log(self, level: _host.Host.Level, message: str) -> None:
        self.logs.append(LogLine(level.name.lower(), message))

    def progress(self, percent: int, message: str) -> None:
        self.reports.append(Progress(percent, message))

    def is_cancelled(self) -> bool:
        self.asked += 1
        return self.has_reported_cancelled()

    def has_reported_cancelled(self) -> bool:
        return self.cancelled_after is not None and self.asked > self.cancelled_after

    def secret(self, name: str) -> str:
        if name not in self.secrets:
            raise _host.Err(_host.types.Refusal_Denied(f"secret {name!r}: add it to TestHost(secrets=...)"))
        return self.secrets[name]


class FakeJobs(_host.Jobs):
    def __init__(self, inherited: Mapping[str, str]) -> None:
        self.inherited = inherited
        self.enqueued: list[EnqueuedJob] = []

    def enqueue(self, job: _host.Jobs.NewJob) -> str:
        is_delay = isinstance(job.due, self.Due_In)
        new = EnqueuedJob(
            id=f"child-{len(self.enqueued)}" if job.id is None else job.id,
            kind=job.kind,
            queue=job.kind if job.queue is None else job.queue,
            priority=job.priority.name.lower(),
            delay=None,
            at=None,
            max_attempts=job.max_attempts,
            timeout=None,
            meta=dict(job.meta),
            payload_bytes=job.payload,
        )
        with _refusing():
            _rules.check_kind(new.kind)
            _rules.check_name(new.queue)
            _rules.check_id(new.id)
            _rules.check_due(job.due.value - (0 if is_delay else _host.now_ns() // 1_000_000))
            _rules.check_limits(job.max_attempts, job.timeout_ms)
            _rules.check_contents(job.payload, new.meta, self.inherited)
            _rules.require(not is_delay or _rules.meets_deadline(new.meta, job.due.value), _rules.DEADLINE_RULE)
        jobs = [*self.enqueued, new]
        _within(len(jobs), 2000, "jobs that an attempt enqueues")
        _within(sum(len(job.payload_bytes) for job in jobs), 4 << 20, "bytes of payload that an attempt enqueues")
        _within(len({(job.queue, job.kind) for job in jobs}), 64, "queues and kinds to which an attempt enqueues")
        new.delay, new.at = (
            (timedelta(milliseconds=job.due.value), None) if is_delay else (None, instant(job.due.value))
        )
        new.timeout = None if job.timeout_ms is None else timedelta(milliseconds=job.timeout_ms)
        self.enqueued.append(new)
        return new.id


class FakeState(_host.State):
    def __init__(self, entries: Mapping[str, bytes]) -> None:
        self.entries = dict(entries)
        self.touched = set[str]()

    def get(self, key: str) -> bytes | None:
        with _refusing():
            _rules.check_text("state key", key, 256)
        _within(len(self.touched | {key}), 200, "entries of state that an attempt reads or changes")
        self.touched.add(key)
        return self.entries.get(key)

    def set(self, key: str, value: bytes) -> None:
        _within(len(value), 64 << 10, f"bytes of the state entry {key!r}")
        self.get(key)
        self.entries[key] = value

    def delete(self, key: str) -> None:
        self.get(key)
        self.entries.pop(key, None)

    def increment(self, key: str, by: int) -> int:
        self.get(key)
        old = self.entries.get(key, b"0")
        with _refusing():
            is_number = re.fullmatch(b"-?[0-9]{1,19}", old)
            _rules.require(is_number, f"state entry {key!r}: expected a whole number in decimal digits")
            new = int(old) + by
            _rules.require(-(2**63) <= new < 2**63, f"state entry {key!r} would not fit into 64 bits")
        self.entries[key] = str(new).encode()
        return new


class FakeSql(_host.Sql):
    def __init__(self, answers: SqlAnswers | None) -> None:
        self.answers = answers
        self.statements: list[SentStatement] = []

    def run(self, database: str, statement: str, parameters: list[_host.SqlValue]) -> _host.Sql.Rows:
        sent = SentStatement(database, statement, [getattr(value, "value", None) for value in parameters])
        self.statements.append(sent)
        if self.answers is None:
            denied = _host.types.Refusal_Denied(f"database {database!r}: answer it with TestHost(sql=...)")
            raise _host.Err(self.Error_Refused(denied))
        answer = self.answers(sent)
        if isinstance(answer, int):
            return self.Rows([], [], answer, None)
        if not isinstance(answer, Rows):
            answer = Rows([], [dict(row) for row in answer], 0, None)
        rows = answer.rows
        columns = answer.columns or [
            (name, _type_name([row[name] for row in rows])) for row in rows[:1] for name in row
        ]
        values = [to_value(row[name], number) for row in rows for number, (name, _) in enumerate(columns, 1)]
        return self.Rows(columns, values, answer.changed, answer.last_id)


def _type_name(values: list[Any]) -> str:
    """A type of column from which these values come back as they are."""
    value: Any = next((value for value in values if value not in (None, [])), None)
    return f"{_type_name(value)}[]" if type(value).__name__ == "list" else _TYPE_NAMES.get(type(value).__name__, "text")
