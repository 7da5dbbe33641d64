"""The interface `steps` of a TestHost: the sandbox's rules, and a runner that never waits."""

import json
import sys
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from .. import _host, _rules
from .._values import to_bytes, to_json
from ._fakes import FakeJobs
from ._run import Step


class Ended(BaseException):
    """Unwinds the handler where the sandbox would stop it."""


class FakeSteps(_host.Steps):
    def __init__(self, is_declared: bool, id: str, events: Mapping[str, object], answer: Callable[..., Any]) -> None:
        self.id, self.events, self.answer = id, events, answer
        self.done: list[Step] = []
        self.is_declared, self.waited_ms = is_declared, 0
        self.restart()

    def restart(self) -> None:
        self.left = list(self.done)
        self.new: Step | None = None
        self.failure = self.error = None
        self.catches = self.has_ended = False

    def guarded(self, interface: str, function: Callable[..., object], *arguments: object) -> object:
        if interface != "host":
            self._require(interface != "state", "a handler with steps has no state: call a child job that has")
            self._require(self.new, "HTTP, SQL or an enqueue outside a step would repeat: move it into a step")
        return None if self.has_ended else function(*arguments)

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
        if done := self._find("wait", name, timeout_ms):
            return None if done.error else done.json
        earlier = [step for step in self.done if step[:2] == ("wait", name)]
        self._require(all(step.error for step in earlier), "the run has had this event, and takes one of each name")
        event = self.events.get(name)
        if name not in self.events or callable(event) and (event := event(len(earlier))) is None:
            self.waited_ms += timeout_ms
            self.end("null", "timed out")
        self.end((to_bytes(event) or b"true").decode(), most=_rules.EVENT_BYTES_MAX)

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
        self._require(self.is_declared, "this handler has no steps: set steps to true in its declaration")
        self._require(not self.new, f'{kind} "{name}" began inside another step. Steps run one at a time')
        if done := next((step for step in self.left if step[:2] == (kind, name)), None):
            self.left.remove(done)
            return done
        self._require(_rules.is_step_name(name, kind == "wait"), f"invalid name {name!r}: expected {_rules.STEP_NAME}")
        self._require(len(self.done) < 1000, "the run would have 1001 steps: expected at most 1000")
        self._require(ms <= _rules.DELAY_MS_MAX, f"duration of {ms} ms: expected at most 100 years")
        self.new = Step(kind, name)

    def _require(self, holds: object, rule: str) -> None:
        """After the attempt's end, each call raises again, so that `except` and `finally` have no effects."""
        if self.has_ended or not holds:
            self.catches &= self.has_ended
            self.fail(_host.types.Failure_Permanent(rule))
