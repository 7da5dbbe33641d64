"""Limits the jobs that run at once in a process, and lets a repeated request share the first one's run."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait

from ._job import ReceivedJob
from ._protocol import Answer

_COMPLETED_MAX = 1000
_COMPLETED_BYTES_MAX = 8 << 20
# For a request without a deadline. It is the default timeout of a handler.
_WAIT_S = 30


class Slots:
    def __init__(self, count: int) -> None:
        self.count = count
        self._lock = threading.Lock()
        self._running: dict[str, Future[Answer]] = {}
        self._completed: dict[str, Answer] = {}
        self._completed_bytes = 0
        self._is_closed = False

    def run(self, job: ReceivedJob, work: Callable[[], Answer]) -> Answer:
        id, answer = job.webhook_id, Answer("retry", 500, "an earlier attempt of this job has not finished")
        with self._lock:
            if id in self._completed:
                return self._completed[id]
            if (first := self._running.get(id)) is None:
                if self._is_closed:
                    return Answer("unavailable", 503, "the receiver is shutting down")
                if len(self._running) >= self.count:
                    return Answer("busy", 503, f"all {self.count} slots of the receiver are in use")
                self._running[id] = Future()
        if first:
            left_s = job.deadline.timestamp() - time.time() if job.deadline else _WAIT_S
            return first.result() if wait([first], left_s).done else answer
        try:
            return (answer := work())
        finally:
            self._release(id, answer)

    def close(self) -> None:
        """Refuses new jobs, and waits for the running ones."""
        with self._lock:
            self._is_closed, running = True, list(self._running.values())
        wait(running)

    def _release(self, id: str, answer: Answer) -> None:
        with self._lock:
            self._running.pop(id).set_result(answer)
            if answer.outcome == "completed":
                self._completed[id] = answer
                self._completed_bytes += len(answer.body)
            while len(self._completed) > _COMPLETED_MAX or self._completed_bytes > _COMPLETED_BYTES_MAX:
                self._completed_bytes -= len(self._completed.pop(next(iter(self._completed))).body)
