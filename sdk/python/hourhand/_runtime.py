"""Runs a job: from the host's record to the result's bytes, or to a failure.

A build calls `connect`, imports the user's modules, and calls `declarations`. After that, each job is one `run`.
"""

import logging
import sys
import traceback
from collections.abc import Callable
from datetime import timedelta
from types import CoroutineType
from typing import Any, cast

from . import _host, _unawaited
from ._failures import Decode, Failure, Permanent, Retry, Snooze
from ._handler import Handler, handlers
from ._job import Job
from ._log import attach_records, end_line, log, output
from ._values import message, to_bytes, to_json

_imports: Any = None
_by_kind: dict[str, Handler] = {}


def connect(imports: Any) -> None:
    """Takes `wit_world.imports`. Until `declarations`, only the log reaches the host, with `print` and `logging`."""
    global _imports
    _imports = imports
    vars(_host.host).update(log=imports.host.log, Level=imports.host.Level)
    sys.stdout = sys.stderr = output
    logging.root.setLevel(logging.INFO)


def declarations() -> str:
    """The section `hourhand.handlers`. It ends the build: from now on, all calls reach the host."""
    end_line()
    if not handlers:
        raise ValueError("expected at least one function with @handler, found none")
    for handler in handlers:
        first = _by_kind.setdefault(handler.kind, handler)
        if first is not handler:
            modules = " and ".join(dict.fromkeys(each.function.__module__ for each in (first, handler)))
            raise ValueError(f"the kind {handler.kind} has two handlers in {modules}. Rename one, or set its kind")
    for name in ("types", "host", "jobs", "state", "http", "requests", "sql", "steps"):
        setattr(_host, name, getattr(_imports, name))
    _host.Err = _imports.host.Err
    attach_records()
    return "".join(to_json(handler.declared).decode() + "\n" for handler in handlers)


def run(job: _host.Types.Job) -> bytes:
    """The export `handle`. Raises `Err` with the failure."""
    try:
        handler = _by_kind.get(job.kind)
        if handler is None:
            raise Retry(f"this module has no handler for the kind {job.kind}, only for {', '.join(_by_kind)}")
        return attempt(handler, job)
    except BaseException as error:
        raise _host.Err(failure_of(error)) from None


def attempt(handler: Handler, job: _host.Types.Job) -> bytes:
    given = handler.takes_job and Job(job)
    return result_bytes(finished(lambda: handler.function(*arguments(handler, job.payload, given)), job.deadline))


def finished(function: Callable[[], object], deadline_ms: int) -> object:
    """Runs a handler or a step, with the work that it leaves behind."""
    try:
        result: Any = function()
        if type(result) is CoroutineType:
            from . import _loop

            result = _loop.run(cast(Any, result), deadline_ms)
    except BaseException:
        end_attempt(has_returned=False)
        raise
    end_attempt(has_returned=True)
    return result


def end_attempt(has_returned: bool) -> None:
    """Raises the first exception that no code retrieved, unless the handler has raised its own. Logs the others."""
    end_line()
    if _unawaited.loops or _unawaited.coroutines:
        errors = _unawaited.errors(has_returned)
        first = errors.pop(0) if errors and has_returned else None
        for text in dict.fromkeys(map(user_traceback, errors)):
            log.error(f"no code retrieved this exception:\n{text}")
        if first is not None:
            log.error("the handler returned, but work that it didn't await has failed")
            raise first


def arguments(handler: Handler, payload: bytes, job: object) -> list[object]:
    try:
        parsed = [] if handler.parse is None else [handler.parse(payload)]
    except (Failure, MemoryError):
        raise
    except Exception as error:
        raise Decode(f"the payload is not what {handler.kind} takes: {summary(error)}") from None
    return [*parsed, job] if handler.takes_job else parsed


def result_bytes(result: object) -> bytes:
    try:
        return to_bytes(result)
    except (TypeError, ValueError, RecursionError) as error:
        # The work is done, and another attempt would return the same.
        raise Permanent(f"the result cannot be written as JSON: {error}") from None


def failure_of(error: BaseException) -> object:
    """The failure of wit/job.wit. Logs the traceback of an exception that the handler did not mean."""
    types = _host.types
    if not isinstance(error, Failure):
        log.error(user_traceback(error))
        # A TaskGroup wraps the exceptions of its tasks. The first one has cancelled the other tasks.
        while type(error).__name__ == "ExceptionGroup" and error.args[0] == "unhandled errors in a TaskGroup":
            error = cast(Any, error).exceptions[0]
    if not isinstance(error, Failure):
        return types.Failure_Retry(types.Retry(summary(error), None))
    if error.__cause__ is not None:
        log.error(user_traceback(error.__cause__))
    if isinstance(error, Permanent):
        return types.Failure_Permanent(message(error))
    if isinstance(error, Decode):
        return types.Failure_Decode(message(error))
    if isinstance(error, Snooze):
        return types.Failure_Snooze(_ms(error.delay))
    after = error.after if isinstance(error, Retry) else None
    return types.Failure_Retry(types.Retry(message(error), None if after is None else _ms(after)))


def user_traceback(error: BaseException) -> str:
    """The traceback with its causes, without the frames of this library."""
    library = user_traceback.__code__.co_filename.removesuffix("_runtime.py")
    whole = traceback.TracebackException.from_exception(error)
    parts = [whole]
    for part in parts:
        part.stack[:] = [frame for frame in part.stack if not frame.filename.startswith((library, "/python/asyncio/"))]
        parts += [cause for cause in (part.__cause__, part.__context__) if cause is not None]
        parts += getattr(part, "exceptions", None) or ()
    return "".join(whole.format()).removesuffix("\n")


def summary(error: BaseException) -> str:
    if isinstance(error, SystemExit):
        return message(f"the handler called sys.exit({error.code!r}). Return a result, or raise Permanent")
    text = message(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _ms(duration: timedelta) -> int:
    return duration // timedelta(milliseconds=1)
