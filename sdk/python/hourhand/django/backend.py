# pyright: basic
"""A backend for `django.tasks` that enqueues through the outbox table, in the current transaction."""

import sys
import uuid
from importlib import import_module
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone

from .._rules import check_kind, check_name
from ..client import Outbox

_PACKAGE = "django_tasks" if django.VERSION[0] < 6 or "django_tasks" in settings.INSTALLED_APPS else "django.tasks"
tasks, base, signals = (import_module(_PACKAGE + name) for name in ("", ".base", ".signals"))


class Backend(import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend):
    supports_defer = supports_async_task = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := set(self.options) - {"prefix", "database"}:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: expected the OPTIONS prefix and database, got {unknown}")
        self.prefix: str = self.options.get("prefix", "app.")

    @property
    def outbox(self) -> Outbox:
        """Cancels and reschedules a task by the id of its result, in the current transaction."""
        return Outbox(connections[self.options.get("database", "default")])

    def validate_task(self, task: Any) -> None:
        super().validate_task(task)
        try:
            check_kind(self.prefix + task.module_path)
            check_name(task.queue_name)
        except ValueError as error:
            raise _invalid(f"{error}. Rename the task or its queue") from None

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        self.validate_task(task)
        if not task_at(path := task.module_path):
            raise _invalid(f"expected a task at {path}: write @task above a function at the top of a module")
        result = new_result(task, str(uuid.uuid4()), args, kwargs, timezone.now())
        at = task.run_after
        # The receiver restores these for the task's context and signals.
        using = {"backend": self.alias, "priority": str(int(task.priority)), "run_after": at and at.isoformat()}
        self.outbox.enqueue(
            self.prefix + task.module_path,
            {"args": result.args, "kwargs": result.kwargs},
            id=result.id,
            at=at and at.astimezone(),
            queue=task.queue_name,
            priority="high" if task.priority > 0 else "low" if task.priority < 0 else "normal",
            meta={f"django.{name}": value for name, value in using.items() if value},
        )
        signals.task_enqueued.send(type(self), task_result=result)
        return result


def task_at(path: str) -> Any:
    """An import runs code, so a job can cause one only within the installed apps."""
    module_name, _, name = path.rpartition(".")
    if "__main__" in module_name:
        return None

    module = import_module(module_name) if module_name in sys.modules or _is_of_app(path) else None
    task = module and vars(module).get(name)
    return task if isinstance(task, base.Task) else None


def _is_of_app(path: str) -> bool:
    """An app may extend the configuration of another package, and use its tasks. Wagtail's search does."""
    packages: set[str] = set()
    for app in apps.get_app_configs():
        packages.update(getattr(config, "name", app.name) for config in (app, *type(app).__mro__))
    return any(path.startswith(f"{package}.") for package in packages)


def new_result(task: Any, id: str, args: Any, kwargs: Any, enqueued_at: object) -> Any:
    fields: dict[str, Any] = dict.fromkeys(("started_at", "last_attempted_at", "finished_at"))
    fields.update(status=base.TaskResultStatus.READY, backend=task.backend, errors=[], worker_ids=[])
    return base.TaskResult(task=task, id=id, args=args, kwargs=kwargs, enqueued_at=enqueued_at, **fields)


def _invalid(message: str) -> Exception:
    errors = import_module(f"{_PACKAGE}.exceptions")
    return (getattr(errors, "InvalidTask", None) or errors.InvalidTaskError)(message)
