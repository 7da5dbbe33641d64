"""The backend for django.tasks. tests/clients/tables.py tries the migration on each database."""

import asyncio
import os
import sys
import threading
from collections.abc import Iterator
from datetime import datetime, timezone
from io import StringIO
from pathlib import Path
from typing import Any

import django
import pytest
from asgiref.sync import sync_to_async
from django.apps import AppConfig
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import connection, transaction
from django.test import Client, override_settings
from django.urls import path
from django.utils import timezone as zones
from django.utils import translation
from signed import SECRET, signed

from hourhand import Decode, Permanent, Snooze
from hourhand.receiver import current_job
from hourhand.receiver._attempt import _shared_loop
from hourhand.testing import outbox_jobs

BACKEND = {"BACKEND": "hourhand.django.backend.Backend", "QUEUES": []}
settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "ATOMIC_REQUESTS": True}},
    INSTALLED_APPS=["hourhand.django", __name__],
    MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware"],
    ROOT_URLCONF=__name__,
    TASKS={"default": BACKEND, "other": BACKEND | {"OPTIONS": {"prefix": "other."}}},
    TIME_ZONE="UTC",
)
django.setup()

from hourhand.django.backend import Backend, signals, tasks  # noqa: E402
from hourhand.django.receiver import TaskReceiver, run_task  # noqa: E402

urlpatterns = [path("jobs", TaskReceiver(secret=SECRET).view())]
AT = datetime(2040, 1, 1, tzinfo=timezone.utc)


@pytest.fixture(autouse=True)
def database(tmp_path: Path) -> Iterator[None]:
    connection.settings_dict["NAME"] = tmp_path / "db"
    call_command("migrate", verbosity=0)
    yield
    connection.close()


@tasks.task
def divide(a: int, by: int = 1) -> float:
    if a < 0:
        raise Snooze(5)
    return a / by


@tasks.task(takes_context=True)
async def describe(context: Any) -> list[object]:
    task = context.task_result.task
    return [current_job().id, context.attempt, task.priority, task.queue_name, str(task.run_after), task.backend]


@tasks.task
def once() -> bool:
    with transaction.atomic(durable=True):
        return current_job().first_time(connection)


@tasks.task
def travel(as_set: bool = False) -> object:
    before = [translation.get_language(), zones.get_current_timezone_name()]
    translation.activate("de")
    zones.activate("Asia/Tokyo")
    return set(before) if as_set else before


@tasks.task
async def locate() -> list[int]:
    return [id(asyncio.get_running_loop()), await sync_to_async(threading.get_ident)()]


class SearchConfig(AppConfig):
    name = "search_engine"


class SiteSearchConfig(SearchConfig):
    name = __name__


def plain() -> None:
    raise AssertionError("not a task")


def test_enqueue_and_cancel_belong_to_the_transaction() -> None:
    kept, cancelled = divide.enqueue(6, by=2), divide.enqueue(1)
    tasks.default_task_backend.outbox.cancel(cancelled.id)
    with transaction.atomic():
        divide.enqueue(2)
        tasks.default_task_backend.outbox.cancel(kept.id)
        transaction.set_rollback(True)
    one, two = outbox_jobs(connection)
    assert (one.kind, one.id, one.state, two.state) == ("app.test_django.divide", kept.id, "waiting", "cancelled")
    assert run_task(one) == 3


def test_the_settings_of_a_task_reach_its_job_and_its_context() -> None:
    result = describe.using(priority=-7, queue_name="mail", run_after=AT, backend="other").enqueue()
    with override_settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo"):
        describe.using(priority=1, run_after=datetime(2040, 1, 1, 9)).enqueue()
    job, naive = outbox_jobs(connection)
    assert (job.kind, job.priority, job.queue, job.at) == ("other.test_django.describe", "low", "mail", AT)
    assert run_task(job, attempt=3) == [result.id, 3, -7, "mail", str(AT), "other"]
    assert (naive.priority, naive.at) == ("high", AT)


def test_signals_report_each_attempt() -> None:
    seen: list[object] = []

    def note(task_result: Any, **_: object) -> None:
        seen.extend([task_result.status, *(error.exception_class for error in task_result.errors)])

    for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
        signal.connect(note, Backend)
    for number in (1, 0, -1):
        divide.enqueue(number, number)
    good, bad, early = outbox_jobs(connection)
    run_task(good)
    for job, error in ((bad, ZeroDivisionError), (early, Snooze)):
        with pytest.raises(error):
            run_task(job)
    assert seen == ["READY"] * 3 + ["RUNNING", "SUCCESSFUL", "RUNNING", "FAILED", ZeroDivisionError, "RUNNING", "READY"]


def test_only_tasks_run() -> None:
    for kind in ("app.test_django.plain", "app.os.getpid", "app.this.s", "test_django.once", "app.x", "app."):
        with pytest.raises(LookupError, match="the path of a @task"):
            TaskReceiver().run(kind)
    assert "this" not in sys.modules
    for payload in ([1], {"a": 1}, {"args": "1"}):
        with pytest.raises(Decode, match="kwargs"):
            TaskReceiver().run("app.test_django.divide", payload)


def test_a_task_that_could_not_run_is_refused() -> None:
    with pytest.raises(Exception, match="write @task above"):
        tasks.task(plain).enqueue()
    with pytest.raises(Exception, match="1 to 128 characters.*Rename the task"):
        Backend("long", {"OPTIONS": {"prefix": "x" * 120}}).validate_task(divide)
    with pytest.raises(ImproperlyConfigured, match="prefx"):
        Backend("wrong", {"OPTIONS": {"prefx": ""}})


def test_a_task_may_be_in_an_imported_module_or_in_the_package_that_an_app_extends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with override_settings(INSTALLED_APPS=["hourhand.django"]):
        assert TaskReceiver().run("app.test_django.divide", {"args": [4]}) == 4

    (tmp_path / "search_engine.py").write_text(f"from {tasks.__name__} import task\n@task\ndef index(): return 7")
    monkeypatch.syspath_prepend(tmp_path)
    with override_settings(INSTALLED_APPS=[f"{__name__}.SiteSearchConfig"]):
        assert TaskReceiver().run("app.search_engine.index") == 7


def test_a_broken_backend_stops_no_task_of_another() -> None:
    with override_settings(TASKS={"broken": {"BACKEND": "no.such.Backend"}, "default": BACKEND}):
        assert TaskReceiver().run("app.test_django.divide", {"args": [4]}) == 4


def test_async_tasks_share_a_loop_and_query_in_the_thread_of_their_job() -> None:
    first = TaskReceiver().run("app.test_django.locate")
    assert (
        TaskReceiver().run("app.test_django.locate") == first == [id(_shared_loop(os.getpid())), threading.get_ident()]
    )


def test_under_asgi_an_async_task_runs_on_the_servers_loop() -> None:
    async def view() -> None:
        loop_id, _ = await sync_to_async(TaskReceiver().run)("app.test_django.locate")
        assert loop_id == id(asyncio.get_running_loop())

    asyncio.run(view())


def test_a_task_closes_old_connections_but_not_that_of_a_test() -> None:
    once.enqueue()
    [job] = outbox_jobs(connection)
    connection.connection.close()
    assert [run_task(job), run_task(job), connection.connection] == [True, False, None]
    with transaction.atomic():
        TaskReceiver().run("app.test_django.divide", {"args": [1]})
        assert outbox_jobs(connection) == [job]


def test_the_view_needs_a_signature_but_no_token_or_transaction() -> None:
    headers, body = signed("app.test_django.once")
    client = Client(enforce_csrf_checks=True)
    assert client.post("/jobs", body, "application/json").status_code == 401
    answer = client.post("/jobs", body, "application/json", headers=headers)
    assert (answer["Hourhand-Outcome"], answer.content) == ("completed", b"true")


def test_a_fixture_has_no_jobs() -> None:
    once.enqueue()
    call_command("dumpdata", stdout=(dump := StringIO()))
    assert dump.getvalue().strip() == "[]"


def test_sqlite_needs_immediate_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    assert [message.id for message in checks.run_checks()] == ["hourhand.W001"]
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "transaction_mode", "immediate")
    assert not checks.run_checks()


def test_a_task_leaves_no_language_or_zone_and_must_return_json() -> None:
    with pytest.raises(Permanent, match="django.tasks expects JSON"):
        TaskReceiver().run("app.test_django.travel", {"args": [True]})
    assert TaskReceiver().run("app.test_django.travel") == ["en-us", "UTC"]
