"""Collects the work of an attempt that no code awaited. It doesn't import asyncio, which most modules lack."""

import threading
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from ._failures import Permanent
from ._log import log

if TYPE_CHECKING:
    from ._loop import Loop

loops: "list[Loop]" = []
coroutines: list[str] = []


def of_asyncio(asyncio: Any) -> list[tuple[Any, str, Any]]:
    """In a test, other threads keep the standard loop."""
    thread = threading.get_ident()
    standard = asyncio.new_event_loop
    cancel = asyncio.runners._cancel_all_tasks

    def new_event_loop() -> object:
        from ._loop import Loop

        return Loop() if threading.get_ident() == thread else standard()

    def cancel_all_tasks(loop: Any) -> None:
        if loop in loops:
            loop.unfinished += loop.waiting_tasks()
        cancel(loop)

    factories = [(module, "new_event_loop", new_event_loop) for module in (asyncio, asyncio.events)]
    return [*factories, (asyncio.runners, "_cancel_all_tasks", cancel_all_tasks)]


def of_warnings(warnings: Any) -> list[tuple[Any, str, Any]]:
    def record(coroutine: "CoroutineType[Any, Any, Any]") -> None:
        code = coroutine.cr_code
        name = f"{coroutine.__qualname__} ({code.co_filename}:{code.co_firstlineno})"
        coroutines.append(f"the coroutine {name} was never awaited, so it didn't run. Add await, or close() it")

    # CPython calls this function whatever the filters of warnings are.
    return [(warnings, "_warn_unawaited_coroutine", record)]


def end_build() -> list[str]:
    """Returns the warnings for top-level code. A loop that it has left open belongs to each job."""
    warnings = coroutines + [f"no code retrieved {error!r}" for loop in loops for error in loop.unretrieved()]
    coroutines.clear()
    loops[:] = [loop for loop in loops if not loop.is_closed()]
    return warnings


def errors(has_returned: bool) -> list[BaseException]:
    """Ends an attempt, and returns the exceptions that no code retrieved."""
    found = [error for loop in loops for error in loop.unretrieved()]
    if has_returned:
        for task in sorted({task for loop in loops for task in loop.unfinished + loop.waiting_tasks()}):
            found.append(Permanent(f"a task was stopped unfinished: {task}. Await it, or cancel it"))
        for text in dict.fromkeys(coroutines):
            # In correct code too, a cancelled task drops the coroutines that it was to await.
            if any(loop.has_cancelled for loop in loops):
                log.warning(text)
            else:
                found.append(Permanent(text))
    loops.clear()
    coroutines.clear()
    return found
