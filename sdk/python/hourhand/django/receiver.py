# pyright: basic
"""Runs the project's tasks: for `hourhand_serve`, in a view, and in tests."""

import inspect
import os
import socket
import traceback
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from typing import Any

from asgiref.sync import SyncToAsync, async_to_sync
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.http import HttpResponse
from django.utils import timezone, translation

from .._failures import Permanent, Snooze
from .._handler import Handler, inspected
from ..receiver import ReceivedJob, Receiver
from ..receiver._attempt import current_attempt
from ..receiver._endpoint import UnknownKind
from .backend import Backend, base, new_result, signals, task_at, tasks


class TaskReceiver(Receiver):
    """Also finds a task by its path, in all of the project's backends for Hourhand."""

    def view(self) -> Callable[[Any], HttpResponse]:
        """A view that checks the signature instead of a CSRF token or a login. ATOMIC_REQUESTS doesn't apply."""
        endpoint = self._endpoint(uses_request_thread=True)

        def view(request: Any) -> HttpResponse:
            answer = endpoint.answer(request.method, request.headers.get, request.read)
            response = HttpResponse(answer.body, status=answer.status, headers=answer.headers)
            # Django would mail each 5xx to the admins, even a snooze.
            vars(response).update(_has_been_logged=answer.status == 503)
            return response

        vars(view).update(csrf_exempt=True, login_required=False)
        for alias in connections:
            transaction.non_atomic_requests(alias)(view)
        return view

    def _find(self, kind: str) -> Handler:
        if kind in self._handlers:
            return self._handlers[kind]

        prefixes = _prefixes()
        found = (task_at(kind.removeprefix(prefix)) for prefix in prefixes if kind.startswith(prefix))
        if (task := next(filter(None, found), None)) is None:
            raise UnknownKind(
                f"expected a prefix of {prefixes} and the path of a @task in an installed app, got {kind}"
            )

        def run(given: Any, job: ReceivedJob) -> object:
            with translation.override(settings.LANGUAGE_CODE), timezone.override(None):
                return _run(task, given, job)

        return inspected(kind, run, _arguments, {})


def run_task(job: Any, **fields: Any) -> Any:
    """Runs a job of `hourhand.testing.outbox_jobs` in a test, like `Receiver.run`."""
    return TaskReceiver().run(job.kind, job.payload_bytes, id=job.id, queue=job.queue, meta=job.meta, **fields)


def _prefixes() -> list[str]:
    prefixes: list[str] = []
    for alias in tasks.task_backends:
        # A broken backend must not stop the tasks of the others.
        with suppress(ImproperlyConfigured):
            if isinstance(backend := tasks.task_backends[alias], Backend):
                prefixes.append(backend.prefix)
    return prefixes


def _arguments(payload: Any) -> tuple[list[Any], dict[str, Any]]:
    match {"args": [], "kwargs": {}} | payload if isinstance(payload, dict) else payload:
        case None:
            return [], {}
        case {"args": list(args), "kwargs": dict(kwargs), **rest} if not rest:
            return args, kwargs
    raise ValueError(f'expected {{"args": [...], "kwargs": {{...}}}}, got {payload!r:.100}')


def _run(task: Any, given: tuple[list[Any], dict[str, Any]], job: ReceivedJob) -> object:
    if backend := job.meta.get("django.backend"):
        at = datetime.fromisoformat(job.meta["django.run_after"]) if "django.run_after" in job.meta else None
        task = task.using(
            backend=backend, queue_name=job.queue, priority=int(job.meta["django.priority"]), run_after=at
        )
    enqueued_at = job.enqueued_at if settings.USE_TZ else timezone.make_naive(job.enqueued_at)
    result, now = new_result(task, job.id, *given, enqueued_at), timezone.now()
    # Django counts the attempts by this list. The workers of earlier attempts are unknown.
    result.worker_ids.extend([""] * (job.attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"])

    def report(send: Any, status: str, **changes: object) -> None:
        for name, value in {"status": base.TaskResultStatus(status), **changes}.items():
            object.__setattr__(result, name, value)
        send(type(task.get_backend()), task_result=result)

    # The transaction of a `TestCase` must outlive the task.
    spared = [db for db in connections.all(initialized_only=True) if db.in_atomic_block]
    _close_connections(spared)
    try:
        report(signals.task_started.send, "RUNNING", started_at=now, last_attempted_at=now)
        context = [base.TaskContext(task_result=result)] if task.takes_context else []
        value = _call(task, [*context, *result.args], result.kwargs)
        try:
            value = base.normalize_json(value)
        except (TypeError, ValueError, RecursionError) as error:
            raise Permanent(f"django.tasks expects JSON or None as a task's return value: {error}") from None
        # The work is done, so an error in a signal's receiver must not repeat it.
        report(signals.task_finished.send_robust, "SUCCESSFUL", finished_at=timezone.now(), _return_value=value)
        return value
    except Snooze:
        report(signals.task_finished.send_robust, "READY")
        raise
    except BaseException as error:
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(base.TaskError(exception_class_path=path, traceback=traceback.format_exc()))
        report(signals.task_finished.send_robust, "FAILED", finished_at=timezone.now())
        raise
    finally:
        _close_connections(spared)


def _call(task: Any, args: list[Any], kwargs: dict[str, Any]) -> object:
    if not inspect.iscoroutinefunction(task.func):
        return task.call(*args, **kwargs)

    # `task.call` would make an event loop and close it, although a shared client needs it again for the next task.
    # asgiref takes an ASGI server's loop or this one instead, and still runs the task's queries in this thread.
    attempt = current_attempt.get()
    state = vars(SyncToAsync.threadlocal)
    earlier = dict(state)
    server_loop = state.get("main_event_loop")
    if not (server_loop and server_loop.is_running()):
        state.update(main_event_loop=attempt.loop(), main_event_loop_pid=os.getpid())
    try:
        return async_to_sync(attempt.follow)(task.acall(*args, **kwargs))
    finally:
        state.clear()
        state.update(earlier)


def _close_connections(spared: list[Any]) -> None:
    """Even with CONN_MAX_AGE: a kept connection may be stale, or have the open transaction of an earlier task."""
    for db in connections.all(initialized_only=True):
        if db not in spared:
            db.close()
