"""The event loop of asyncio in a job. It waits for the runner's requests in place of sockets."""

import asyncio
import gc
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

from . import _host, _unawaited
from .http._transfers import advance, queued, started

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
        task.add_done_callback(lambda task: task.cancelled() and setattr(self, "has_cancelled", True))
        return task

    def run_in_executor(self, executor: object, func: Callable[..., Any], *args: Any) -> "asyncio.Future[Any]":
        async def call() -> object:
            try:
                return _outside_loop(lambda: func(*args))
            finally:
                # A timeout that expired during the call comes first, as it does beside a thread.
                await asyncio.sleep(1e-9)

        return self.create_task(call())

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
        return self._errors

    def waiting_tasks(self) -> list[str]:
        return sorted({_place(task.get_coro()) for task in asyncio.all_tasks(self)})


def run(coroutine: Awaitable[object]) -> object:
    async def handler_and_requests() -> object:
        result, turns, ready = await coroutine, 0, vars(asyncio.get_running_loop())["_ready"]
        # A task that only repeats `sleep(0)` must not keep the job running.
        while started or queued or (ready and (turns := turns + 1) < 10_000):
            await (asyncio.wait([future for future, _ in started.values()]) if started else asyncio.sleep(0))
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
