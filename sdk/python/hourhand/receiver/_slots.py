"""Limits the jobs that run at once in a process, and lets a repeated request share the first one's run."""

import threading
import time
from concurrent.futures import wait

from ._attempt import Attempt
from ._protocol import Answer

_COMPLETED_MAX = 1000
_COMPLETED_BYTES_MAX = 8 << 20
# For a request without a deadline. It is the default timeout of a handler.
_WAIT_S = 30


class Slots:
    def __init__(self, count: int) -> None:
        self._count = count
        self._lock = threading.Lock()
        self._running: dict[str, Attempt] = {}
        self._completed: dict[str, Answer] = {}
        self._completed_bytes = 0
        self._is_closed = False

    def take(self, attempt: Attempt) -> Answer | None:
        """Returns the request's answer if the attempt gets no slot."""
        job = attempt.job
        with self._lock:
            if job.webhook_id in self._completed:
                return self._completed[job.webhook_id]

            first = self._running.get(job.webhook_id)
            if first is None:
                refusal = self._refusal()
                if refusal is None:
                    self._running[job.webhook_id] = attempt
                return refusal

        left_s = job.deadline.timestamp() - time.time() if job.deadline else _WAIT_S
        if not wait([first.answer], left_s).done:
            return Answer("retry", 500, "an earlier attempt of this job has not finished")

        answer = first.answer.result()
        if answer.outcome == "completed" and not first.is_final:
            return Answer("retry", 500, "an earlier attempt of this job has returned before its commit")
        return answer

    def release(self, attempt: Attempt, answer: Answer) -> None:
        with self._lock:
            del self._running[attempt.job.webhook_id]
            if attempt.is_final:
                self._remember(attempt.job.webhook_id, answer)

        attempt.give_answer(answer)
        attempt.has_ended.set()

    def health(self) -> Answer:
        """Anyone may ask, so the answer names no job. Its outcome keeps a runner from taking it for a completion."""
        with self._lock:
            if self._is_closed:
                return Answer("unavailable", 503, "the receiver is shutting down")
            if self._is_held_by_overdue() or any(attempt.is_stuck for attempt in self._running.values()):
                return Answer("unavailable", 503, "functions hang: restart the receiver")
        return Answer("unavailable", 200, "ok")

    def close(self) -> None:
        """Refuses new jobs from now on."""
        with self._lock:
            self._is_closed = True

    def wait_for_answers(self) -> None:
        with self._lock:
            answers = [attempt.answer for attempt in self._running.values()]
        wait(answers)

    def _refusal(self) -> Answer | None:
        if self._is_closed:
            return Answer("unavailable", 503, "the receiver is shutting down")
        if self._is_held_by_overdue():
            kinds = ", ".join(sorted({attempt.job.kind for attempt in self._running.values()}))
            why = f"restart the receiver: functions past their deadline hold all its {self._count} slots: {kinds}"
            return Answer("unavailable", 503, why)
        if len(self._running) >= self._count:
            return Answer("busy", 503, f"all {self._count} slots of the receiver are in use")
        return None

    def _is_held_by_overdue(self) -> bool:
        return len(self._running) >= self._count and all(attempt.is_overdue for attempt in self._running.values())

    def _remember(self, webhook_id: str, answer: Answer) -> None:
        self._completed[webhook_id] = answer
        self._completed_bytes += len(answer.body)
        while len(self._completed) > _COMPLETED_MAX or self._completed_bytes > _COMPLETED_BYTES_MAX:
            oldest = next(iter(self._completed))
            self._completed_bytes -= len(self._completed.pop(oldest).body)
