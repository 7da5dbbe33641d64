"""One call of a job's function: where it runs, and what happens when it runs too long."""

import asyncio
import inspect
import os
import sys
import threading
import time
import traceback
from collections.abc import Awaitable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from typing import Any

from .._failures import Retry
from .._handler import Handler
from .._runtime import arguments, summary
from ._job import ReceivedJob, running
from ._protocol import Answer, log

Loop = asyncio.AbstractEventLoop | None

CANCEL_GRACE_S = 5
"""How long a cancelled async function may take to clean up."""
_loop_lock = threading.Lock()


class Attempt:
    def __init__(self, job: ReceivedJob, loop: Loop = None) -> None:
        """Async functions run on `loop`, or else on the one that all jobs of the process share."""
        self.job = job
        self.answer: Future[Answer] = Future()
        self.has_ended = threading.Event()
        self.is_final = False
        """It has completed, and left nothing to commit. Its answer also serves repeats."""
        self.is_overdue = False
        self.has_passed_hard_limit = False
        self.is_stuck = False
        """It has passed the hard limit, and only the end of the process can end it."""
        self._loop = loop
        self._began = time.monotonic()
        self._thread_id = 0
        self._task: asyncio.Task[Any] | None = None
        self._loop_thread_id = 0

    def call(self, handler: Handler, payload: bytes) -> object:
        self._thread_id = threading.get_ident()
        job_token = running.set(self.job)
        attempt_token = current_attempt.set(self)
        try:
            return self.awaited(handler.function(*arguments(handler, payload, self.job)))
        finally:
            current_attempt.reset(attempt_token)
            running.reset(job_token)

    def awaited(self, value: Any) -> Any:
        if not inspect.isawaitable(value):
            return value
        return asyncio.run_coroutine_threadsafe(self.follow(value), self.loop()).result()

    def loop(self) -> asyncio.AbstractEventLoop:
        with _loop_lock:
            return self._loop or _shared_loop(os.getpid())

    def owns_session(self, is_async: bool) -> bool:
        """Whether a session that begins now is the function's alone. Other threads and tasks may serve other jobs."""
        if is_async:
            return self._task is not None and asyncio.current_task() is self._task
        return threading.get_ident() == self._thread_id

    def give_answer(self, answer: Answer) -> None:
        # A function that was stuck may still end.
        with suppress(InvalidStateError):
            self.answer.set_result(answer)

    def watch(self, hard_limit_s: float | None) -> None:
        """Returns when the function has ended, or when no further limit applies to it."""
        left_s = self.job.deadline.timestamp() - time.time() if self.job.deadline else None
        if left_s is not None and (hard_limit_s is None or left_s < hard_limit_s):
            if self.has_ended.wait(min(left_s, threading.TIMEOUT_MAX)):
                return
            self.is_overdue = True
            self._log_stack("its deadline")

        if hard_limit_s is None or self.has_ended.wait(self._began + hard_limit_s - time.monotonic()):
            return
        self.has_passed_hard_limit = True
        limit = f"the hard limit of {hard_limit_s:g} s"
        self._log_stack(limit)

        if self._cancel() and self.has_ended.wait(CANCEL_GRACE_S):
            return
        self.is_overdue = True
        self.is_stuck = True
        self.give_answer(Answer("retry", 500, f"the function has passed {limit}"))

    def _cancel(self) -> bool:
        if (task := self._task) is None:
            return False
        task.get_loop().call_soon_threadsafe(task.cancel)
        return True

    async def follow(self, awaitable: Awaitable[object]) -> object:
        """Awaits the function's work, and notes its task for `watch`."""
        self._task = asyncio.current_task()
        self._loop_thread_id = threading.get_ident()
        try:
            return await awaitable
        except asyncio.CancelledError:
            if self.has_passed_hard_limit:
                raise Retry("the function has passed the hard limit, and was cancelled") from None
            raise
        except (KeyboardInterrupt, SystemExit) as error:
            # These two would stop the event loop of all jobs.
            raise RuntimeError(summary(error)) from error
        finally:
            self._task = None

    def _log_stack(self, passed: str) -> None:
        job = self.job
        log.error("job %s of kind %s has passed %s, and is here:\n%s", job.id, job.kind, passed, self._stack().rstrip())

    def _stack(self) -> str:
        task = self._task
        coroutine: Any = task and task.get_coro()
        if coroutine and not coroutine.cr_running:
            frames: list[Any] = []
            while frame := getattr(coroutine, "cr_frame", None):
                frames.append((frame, frame.f_lineno))
                coroutine = coroutine.cr_await
            return "".join(traceback.StackSummary.extract(iter(frames)).format())

        thread_id = self._loop_thread_id if task else self._thread_id
        frame = sys._current_frames().get(thread_id)  # pyright: ignore[reportPrivateUsage]
        return "".join(traceback.format_stack(frame)) if frame else "  (its thread shows no stack)"


current_attempt: ContextVar[Attempt] = ContextVar("hourhand.attempt")


@cache
def _shared_loop(process: int) -> asyncio.AbstractEventLoop:
    """One event loop for all jobs of a process, because connection pools belong to a loop."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop
