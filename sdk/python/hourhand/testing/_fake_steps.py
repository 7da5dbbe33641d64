"""The interface `steps` of a TestHost: the sandbox's rules, and a runner that never waits."""

import json
import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn

from .. import _host, _rules
from .._values import to_bytes, to_json
from ._fakes import FakeJobs
from ._run import Outcome, Step

Events = Mapping[str, object] | Sequence[tuple[str, object]]

_WAIT_NAMES_MAX = 20


class Ended(BaseException):
    """Unwinds the handler where the sandbox would stop it."""


class FakeSteps(_host.Steps):
    def __init__(self, is_declared: bool, id: str, events: Events, answer: Callable[..., Any]) -> None:
        self.is_declared = is_declared
        self.id = id
        self.queue: str | None = None
        self.answer = answer

        pairs = events.items() if isinstance(events, Mapping) else events
        self.unread_events = [(name, payload) for name, payload in pairs]
        self.timeouts_by_name = Counter[str]()
        self.waited_ms = 0

        self.done: list[Step] = []
        # Both by the index in `done`. Tests compare a `Step` as a tuple, so it can't get further fields.
        self.received_names: dict[int, str] = {}
        self.caught_failures: dict[int, tuple[str, bool]] = {}
        self.restart()

    def restart(self) -> None:
        self.left = dict(enumerate(self.done))
        self.replayed_index = 0
        self.new: Step | None = None
        self.failure = self.error = None
        self.catches = self.has_ended = False
        self.has_handed_over = False

    def store_failed(self, step: Step, outcome: Outcome, attempts: int) -> None:
        reason = "error" if outcome == "retry" else outcome
        refused = outcome == "permanent" and attempts == 1

        self.caught_failures[len(self.done)] = (reason, refused)
        self.done.append(step)

    def guarded(self, interface: str, function: Callable[..., object], *arguments: object) -> Any:
        if interface != "host":
            self._require(interface != "state", "a handler with steps has no state: call a child job that has")
            self._require(self.new, "HTTP, SQL or an enqueue outside a step would repeat: move it into a step")
        return None if self.has_ended else function(*arguments)

    def guarded_enqueue(self, enqueue: Callable[[_host.Jobs.NewJob], str], job: _host.Jobs.NewJob) -> str:
        """Outside a step, a run may enqueue only its successor: one job with the run's id and queue."""
        queue = job.kind if job.queue is None else job.queue
        is_successor = job.id == self.id and queue == self.queue
        if not is_successor or self.has_handed_over or self.has_ended:
            return self.guarded("jobs", enqueue, job)

        if self.new:
            rule = "the run keeps its own id until it ends: choose another id, or hand over outside a step"
            raise _host.Err(_host.types.Refusal_Invalid(rule))

        id = enqueue(job)
        self.has_handed_over = True
        return id

    def changed(self, name: str) -> bool:
        self._require_outside_step("changed", name)
        self._require_name(name, of_event=False)
        return True

    def caught(self) -> tuple[str, bool]:
        return self.caught_failures[self.replayed_index]

    def begin(self, name: str, catches: bool) -> object:
        if done := self._find("step", name):
            return self.Begun_Value(done.json) if done.error is None else self.Begun_Failed(done.error)
        self.catches = catches
        return self.Begun_Run(f"{self.id}-step-{len(self.done) + 1}")

    def end(self, value: str, error: str | None = None, most: int = 256 << 10) -> NoReturn:
        size, earlier = len(value.encode()), sum(len(step.json.encode()) for step in self.done)
        self._require(size <= most, f"value of {size} bytes: expected at most {most}")
        self._require(size + earlier <= 1 << 20, f"steps of {size + earlier} bytes: expected at most {1 << 20}")
        try:
            json.loads(value)
        except ValueError:
            self._require(False, f"the value is not JSON: {value}")
        self.new = self.new and self.new._replace(json=value, error=error)
        self.fail(None)

    def fail(self, why: object) -> NoReturn:
        if not self.has_ended:
            self.has_ended, self.failure, self.error = True, why, sys.exc_info()[1]
        raise Ended

    def sleep(self, name: str, ms: int) -> None:
        if not self._find("sleep", name, ms):
            self.waited_ms += ms
            self.end("null")

    def wait(self, name: str, timeout_ms: int) -> str | None:
        received = self.wait_any([name], timeout_ms)
        return None if received is None else received[1]

    def wait_any(self, names: list[str], timeout_ms: int) -> tuple[str, str] | None:
        self._require(1 <= len(names) <= _WAIT_NAMES_MAX, f"{len(names)} names: expected 1 to {_WAIT_NAMES_MAX}")
        for name in names:
            self._require_name(name, of_event=True)

        if done := self._find("wait", names[0], timeout_ms):
            return None if done.error else (self.received_names[self.replayed_index], done.json)

        event = self._take_event(names)
        if event is None:
            self.timeouts_by_name.update(set(names))
            self.waited_ms += timeout_ms
            self.end("null", "timed out")

        name, payload = event
        self.received_names[len(self.done)] = name
        self.end(payload, most=_rules.EVENT_BYTES_MAX)

    def _take_event(self, names: list[str]) -> tuple[str, str] | None:
        """The name and the JSON of the oldest unread event with one of these names."""
        for index, (name, payload) in enumerate(self.unread_events):
            if name not in names:
                continue
            if callable(payload):
                payload = payload(self.timeouts_by_name[name])
                if payload is None:
                    continue

            value = to_bytes(payload).decode() or "true"
            del self.unread_events[index]
            return name, value
        return None

    def call(self, name: str, children: list[_host.Jobs.NewJob], timeout_ms: int) -> str:
        if done := self._find("call", name, timeout_ms):
            return done.json
        self._require(len(children) <= 100, f"{len(children)} children: expected at most 100")
        jobs = FakeJobs({})
        try:
            for child in children:
                jobs.enqueue(child)
        except _host.Err as error:
            self._require(False, error.value.value)
        self.end(to_json([self.answer(child) for child in jobs.enqueued]).decode(), most=1 << 20)

    def _find(self, kind: str, name: str, ms: int = 0) -> Step | None:
        self._require_outside_step(kind, name)
        self._require(not self.has_handed_over, f'{kind} "{name}": the run has handed over. Return after that enqueue')

        for index, step in self.left.items():
            if step.kind == kind and step.name == name:
                self.replayed_index = index
                return self.left.pop(index)

        self._require_name(name, of_event=False)
        self._require(len(self.done) < 1000, "the run would have 1001 steps: expected at most 1000")
        self._require(ms <= _rules.DELAY_MS_MAX, f"duration of {ms} ms: expected at most 100 years")
        self.new = Step(kind, name)

    def _require_outside_step(self, kind: str, name: str) -> None:
        self._require(self.is_declared, "this handler has no steps: set steps to true in its declaration")
        self._require(not self.new, f'{kind} "{name}" began inside another step. Steps run one at a time')

    def _require_name(self, name: str, of_event: bool) -> None:
        self._require(_rules.is_step_name(name, of_event), f"invalid name {name!r}: expected {_rules.STEP_NAME}")

    def _require(self, holds: object, rule: str) -> None:
        """After the attempt's end, each call raises again, so that `except` and `finally` have no effects."""
        if self.has_ended or not holds:
            self.catches &= self.has_ended
            self.fail(_host.types.Failure_Permanent(rule))
