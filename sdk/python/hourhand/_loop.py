"""The event loop of asyncio in a job. It waits for the runner's requests in place of sockets."""

import asyncio
import gc
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

from . import _host, _unawaited
from .http._transfers import advance, queued, started

# A task that only repeats `sleep(0)` must not keep the job running.
_TURNS_AFTER_RETURN_MAX = 10_000
# The share of the job's remaining time that requests get after the handler has returned.
_LEFT_REQUESTS_SHARE = 0.8
_LIBRARIES = (os.path.dirname(asyncio.__file__) + os.sep, os.path.dirname(__file__) + os.sep, "/site-packages/")


class Loop(asyncio.BaseEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self._selector = self
        self._errors: list[BaseException] = []
        self.unfinished: list[str] = []
        self.has_cancelled = False
        _unawaited.loops.append(self)

    def select(self, timeout: float | None) -> None:
        if timeout is None and not started and not queued:
            tasks = ", ".join(self.waiting_tasks()) or "the event loop"
            raise RuntimeError(f"an await can never end, because no request or timer is left to wake it: {tasks}")
        if _host.requests:
            advance(timeout)
        elif timeout:
            time.sleep(timeout)

    def free_a_connection(self) -> None:
        """For a blocking request, during which the open ones can't end."""
        while started and len(started) >= _host.requests.open_max():
            advance(None, may_start=False)

    def _process_events(self, *_: object) -> None:
        """`select` has resolved the futures, and no other thread has to wake the loop."""

    _write_to_self = _process_events

    def create_task(self, coro: Any, **options: Any) -> "asyncio.Task[Any]":
        task: asyncio.Task[Any] = super().create_task(coro, **options)
        task.add_done_callback(self._note_cancellation)
        return task

    def _note_cancellation(self, task: "asyncio.Task[Any]") -> None:
        self.has_cancelled |= task.cancelled()

    def run_in_executor(self, executor: object, func: Callable[..., Any], *args: Any) -> "asyncio.Future[Any]":
        future = self.create_future()
        name = f"run_in_executor({getattr(func, '__qualname__', '...')})"
        self.unfinished.append(name)

        def call() -> None:
            try:
                outcome = future.set_result, _outside_loop(lambda: func(*args))
            except BaseException as error:
                outcome = future.set_exception, error
            # Two turns later, so that a timeout that expired during the call comes first, as it does beside a thread.
            self.call_soon(self.call_soon, settle, *outcome)

        def settle(setter: Callable[[Any], None], value: object) -> None:
            self.unfinished.remove(name)
            if not future.cancelled():
                setter(value)

        self.call_soon(call)
        return future

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        # Python 3.14 reports the exception of a shielded task even if the handler awaits that task later.
        if isinstance(error, Exception) and not context.get("message", "").endswith("in shielded future"):
            self._errors.append(error)
        else:
            super().default_exception_handler(context)

    def unretrieved(self) -> list[BaseException]:
        """asyncio reports a future only when it is freed, and a job ends without freeing its objects."""
        for each in gc.get_referrers(self):
            if asyncio.isfuture(each) and each._log_traceback:  # pyright: ignore[reportPrivateUsage]
                self.call_exception_handler({"message": "never awaited", "exception": each.exception(), "future": each})
        errors, self._errors = self._errors, []
        return errors

    def waiting_tasks(self) -> list[str]:
        return sorted({_place(task.get_coro()) for task in asyncio.all_tasks(self)})


def run(coroutine: Awaitable[object], deadline_ms: int) -> object:
    def remaining_s() -> float:
        return deadline_ms / 1e3 - _host.now_ns() / 1e9

    async def handler_and_requests() -> object:
        result = await coroutine
        ready = vars(asyncio.get_running_loop())["_ready"]
        turns = 0
        cutoff = time.monotonic() + remaining_s() * _LEFT_REQUESTS_SHARE
        while started or queued or (ready and turns < _TURNS_AFTER_RETURN_MAX):
            if started:
                left = cutoff - time.monotonic()
                if left <= 0 and remaining_s() > 0:
                    break
                # A job that has waited for a core runs on after its deadline, until the runner stops it.
                timeout = left if left > 0 else None
                await asyncio.wait([transfer.future for transfer in started.values()], timeout=timeout)
            else:
                turns += 1
                await asyncio.sleep(0)
        return result

    return _outside_loop(lambda: asyncio.run(handler_and_requests()))


def _outside_loop(function: Callable[[], object]) -> object:
    running: Any = asyncio._get_running_loop()
    if task := running and asyncio.current_task():
        asyncio._leave_task(running, task)
    asyncio._set_running_loop(None)
    try:
        return function()
    finally:
        asyncio._set_running_loop(running)
        if task:
            asyncio._enter_task(running, task)


def _place(coroutine: Any) -> str:
    """The innermost `await` in the project's code, or else the outermost."""
    place = ""
    while frame := getattr(coroutine, "cr_frame", None):
        if not place or not any(library in frame.f_code.co_filename for library in _LIBRARIES):
            place = f"{coroutine.__qualname__} at {frame.f_code.co_filename}:{frame.f_lineno}"
        coroutine = coroutine.cr_await
    return place or repr(coroutine)
