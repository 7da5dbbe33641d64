"""What a receiver does about functions that run too long, and about what they leave behind."""

import asyncio
import logging
import shutil
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from decimal import Decimal
from io import BytesIO
from pathlib import Path
from queue import Queue
from typing import Any

import httpx
import peewee
import pytest
from playhouse.pool import PooledSqliteDatabase
from pydantic import BaseModel, ConfigDict, SecretStr
from signed import SECRET, Request, signed
from sqlalchemy import create_engine, select, text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker
from test_receiver import ENV, Post, outcome, post, to_asgi  # noqa: F401

from hourhand import Permanent
from hourhand.receiver import ReceivedJob, Receiver
from hourhand.testing import FakeClient

# ruff: noqa: F811


@pytest.fixture
def jobs() -> Receiver:
    return Receiver(secret=SECRET, slots=1)


@pytest.fixture
def database(tmp_path: Path) -> Path:
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.executescript("create table hourhand_received (id primary key, received_ms); create table credits (job)")
    return tmp_path / "db"


def credits(database: Path) -> list[str]:
    with closing(sqlite3.connect(database)) as db:
        return [job for (job,) in db.execute("select job from credits")]


def wsgi_body(jobs: Receiver, request: Request) -> Any:
    headers, body = request
    environ = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in headers.items()}
    environ |= {"REQUEST_METHOD": "POST", "CONTENT_LENGTH": str(len(body)), "wsgi.input": BytesIO(body)}
    return jobs.wsgi()(environ, lambda *_: None)


def health(jobs: Receiver) -> str:
    return outcome(httpx.Client(transport=httpx.WSGITransport(jobs.wsgi())).get("http://app/"))


@pytest.fixture
def stacks() -> Iterator[Any]:
    """Waits for the next message of the receiver's log."""
    messages: Queue[str] = Queue()
    handler = logging.Handler()
    handler.emit = lambda record: messages.put(record.getMessage())
    logging.getLogger("hourhand.receiver").addHandler(handler)
    yield lambda: messages.get(timeout=600)
    logging.getLogger("hourhand.receiver").removeHandler(handler)


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_an_overdue_function_is_logged_and_named(jobs: Receiver, post: Post, stacks: Any, kind: str) -> None:
    release = threading.Event()

    @jobs.handler("plain")
    def waits_in_a_thread() -> None:
        release.wait()

    @jobs.handler("async")
    async def waits_on_the_loop() -> None:
        await asyncio.to_thread(release.wait)

    def post_until_taken() -> httpx.Response:
        left_s = 0.2
        while (answer := post(signed(kind, left_s=left_s))).status_code == 408:
            left_s *= 2
        return answer

    assert health(jobs) == "200 unavailable ok"
    with ThreadPoolExecutor() as threads:
        running = threads.submit(post_until_taken)
        stack = stacks()
        refusal = outcome(post(signed("plain")))
        unhealthy = health(jobs)
        release.set()

    assert f"of kind {kind} has passed its deadline" in stack and "in waits_" in stack
    assert refusal.startswith("503 unavailable restart the receiver") and refusal.endswith(f"slots: {kind}")
    assert unhealthy.startswith("503 unavailable functions hang")
    assert outcome(running.result()) == "200 completed "
    assert health(jobs) == "200 unavailable ok"


def test_the_hard_limit_cancels_an_async_function() -> None:
    jobs = Receiver(secret=SECRET, slots=1, hard_limit="1s")
    jobs.handler("a")(lambda: asyncio.Event().wait())

    answer = asyncio.run(to_asgi(jobs.asgi(), signed("a")))
    assert outcome(answer) == "500 retry the function has passed the hard limit, and was cancelled"
    assert health(jobs) == "200 unavailable ok"

    with pytest.raises(ValueError, match="hard_limit: expected 1ms to 24d"):
        Receiver(secret=SECRET, hard_limit=0).wsgi()


@pytest.mark.parametrize("body", ["time.sleep(600)", "re.match('(a+)+$', 'a' * 99 + 'b')"])
def test_the_command_exits_at_the_hard_limit(tmp_path: Path, body: str) -> None:
    source = f"""import re, time, hourhand.receiver
jobs = hourhand.receiver.Receiver()
@jobs.handler("a")
def hangs():
    {body}"""
    (tmp_path / "shop.py").write_text(source)
    command = [sys.executable, "-m", "hourhand.receiver", "shop:jobs", "--listen", "127.0.0.1:0"]
    env = ENV | {"HOURHAND_HARD_LIMIT": "1s"}
    server = subprocess.Popen(command, cwd=tmp_path, env=env, text=True, stderr=subprocess.PIPE)
    try:
        url = server.stderr.readline().split()[-1]
        headers, content = signed("a")
        with suppress(*[httpx.TransportError] * ("re." in body)):
            answer = httpx.post(url, headers=headers, content=content, timeout=600, trust_env=False)
            assert outcome(answer) == "500 retry the function has passed the hard limit of 1 s"
        assert "in hangs" in server.communicate(timeout=600)[1]
        assert server.returncode == 1
    finally:
        server.kill()


@pytest.mark.parametrize("library", ["session", "thread-local", "global"])
def test_a_failed_attempt_leaves_no_transaction(jobs: Receiver, post: Post, database: Path, library: str) -> None:
    sessions = scoped_session(sessionmaker(create_engine(f"sqlite:///{database}")))
    shared = sqlite3.connect(database, check_same_thread=False)
    local = threading.local()

    def connection() -> Any:
        if library == "thread-local" and not hasattr(local, "db"):
            local.db = sqlite3.connect(database)
        return {"session": sessions, "thread-local": getattr(local, "db", None), "global": shared}[library]

    @jobs.handler("a")
    def credit(job: ReceivedJob) -> None:
        db = connection()
        if job.first_time(db):
            if job.attempt == 1:
                raise TimeoutError("the bank is slow")
            insert = f"insert into credits values ('{job.id}')"
            db.execute(text(insert) if library == "session" else insert)
        db.commit()

    assert outcome(post(signed("a", id="x", attempt=1))).startswith("500 retry TimeoutError")
    assert post(signed("a", id="y")).status_code == 200
    assert post(signed("a", id="x")).status_code == 200
    assert credits(database) == ["y", "x"]


def test_first_time_fails_the_job_if_it_finds_the_row_of_its_own_attempt(
    jobs: Receiver, post: Post, database: Path
) -> None:
    other_database = shutil.copy(database, database.with_name("other"))

    @jobs.handler("a")
    def _(endings: list[str], job: ReceivedJob) -> list[bool]:
        firsts: list[bool] = []
        for ending in endings:
            with closing(sqlite3.connect(other_database if ending == "commit elsewhere" else database)) as db:
                firsts.append(job.first_time(db))
                if ending != "rollback":
                    db.commit()
        return firsts

    answer = post(signed("a", '"payload":["commit", "commit"]'))
    assert outcome(answer).startswith("422 permanent first_time: expected one call in a job")
    with pytest.raises(Permanent, match="one job for each transaction"):
        jobs.run("a", ["commit", "commit"])

    assert jobs.run("a", ["rollback", "commit"], id="repeated") == [True, True]
    assert jobs.run("a", ["rollback", "commit"], id="repeated") == [False, False]
    assert jobs.run("a", ["commit", "commit elsewhere"]) == [True, True]


def test_no_job_commits_what_another_left_in_its_session(jobs: Receiver, post: Post, database: Path) -> None:
    db = scoped_session(sessionmaker(create_engine(f"sqlite:///{database}")))

    @jobs.handler("a")
    def credit(job: ReceivedJob) -> None:
        db.execute(text("insert into credits values (:id)"), {"id": job.id})
        if job.id == "fails":
            raise TimeoutError
        if job.id != "forgets":
            db.commit()

    assert post(signed("a", id="fails")).status_code == 500
    assert post(signed("a", id="forgets")).status_code == 200
    assert post(signed("a", id="sound")).status_code == 200
    assert credits(database) == ["sound"]


class Base(DeclarativeBase):
    pass


class Credit(Base):
    __tablename__ = "credits"
    job: Mapped[str] = mapped_column(primary_key=True)


@pytest.mark.parametrize(
    ("calls", "expected", "rows"),
    [
        ([], "422 permanent expected a commit", []),
        (["flush"], "422 permanent expected a commit", []),
        (["flush", "rollback"], "200 completed", []),
        (["flush", "commit", "begin"], "200 completed", ["x"]),
    ],
)
def test_a_job_with_uncommitted_objects_does_not_complete(
    jobs: Receiver, database: Path, calls: list[str], expected: str, rows: list[str]
) -> None:
    db = scoped_session(sessionmaker(create_engine(f"sqlite:///{database}")))

    @jobs.handler("a")
    def _() -> None:
        db.add(Credit(job="x"))
        for call in calls:
            getattr(db, call)()

    assert outcome(asyncio.run(to_asgi(jobs.asgi(), signed("a")))).startswith(expected)
    assert credits(database) == rows


def test_only_a_wsgi_framework_can_commit_after_the_function(jobs: Receiver, database: Path) -> None:
    db = scoped_session(sessionmaker(create_engine(f"sqlite:///{database}")))

    @jobs.handler("a")
    def credit(job: ReceivedJob) -> None:
        if job.first_time(db):
            db.execute(text("insert into credits values (:id)"), {"id": job.id})

    answer = asyncio.run(to_asgi(jobs.asgi(), signed("a", id="asgi")))
    assert outcome(answer).startswith("500 retry expected a commit after first_time")

    wsgi_body(jobs, signed("a", id="wsgi")).close()
    assert credits(database) == [] and not db().in_transaction()

    body = wsgi_body(jobs, signed("a", id="wsgi"))
    db.commit()
    body.close()
    assert credits(database) == ["wsgi"]


@pytest.mark.parametrize(("work", "runs"), [("reads", 1), ("commits and reads", 1), ("writes", 2), ("driver", 2)])
def test_under_wsgi_a_repeat_runs_again_only_if_a_commit_was_left(
    jobs: Receiver, database: Path, work: str, runs: int
) -> None:
    db = scoped_session(sessionmaker(create_engine(f"sqlite:///{database}")))
    driver = sqlite3.connect(database)
    were_clean: list[bool] = []

    @jobs.handler("a")
    def _(job: ReceivedJob) -> None:
        were_clean.append(not db().in_transaction())
        if work == "driver":
            job.first_time(driver)
        if work in ("writes", "commits and reads"):
            db.execute(text("insert into credits values (1)"))
        if work == "commits and reads":
            db.commit()
        db.execute(select(1))

    # As after an error in Flask's `after_request`, nothing closes the first body.
    wsgi_body(jobs, signed("a", id="x"))
    wsgi_body(jobs, signed("a", id="x")).close()
    assert were_clean == [True] * runs


def test_a_session_that_async_functions_share_is_left_alone(jobs: Receiver, post: Post, database: Path) -> None:
    db = sessionmaker(create_engine(f"sqlite:///{database}"))()

    @jobs.handler("a")
    async def _() -> None:
        db.execute(text("insert into credits values ('of another job')"))

    assert post(signed("a")).status_code == 200
    db.commit()
    assert credits(database) == ["of another job"]


def test_the_pool_of_peewee_gets_its_connections_back(jobs: Receiver, database: Path) -> None:
    pool = PooledSqliteDatabase(database, max_connections=1, check_same_thread=False)
    model = type("Credits", (peewee.Model,), {"Meta": type("Meta", (), {"database": pool})})
    jobs.handler("a")(lambda: model.select().count())

    app = jobs.asgi()
    assert [outcome(asyncio.run(to_asgi(app, signed("a")))) for _ in range(2)] == ["200 completed 0"] * 2


def test_a_connection_that_other_code_has_taken_is_not_rolled_back(jobs: Receiver, post: Post, database: Path) -> None:
    pooled = sqlite3.connect(database, check_same_thread=False)

    @jobs.handler("a")
    def fails(job: ReceivedJob) -> None:
        job.first_time(pooled)
        pooled.rollback()
        pooled.execute("insert into credits values ('of other code')")
        raise TimeoutError

    assert post(signed("a")).status_code == 500
    pooled.commit()
    assert credits(database) == ["of other code"]


def test_run_async_uses_the_callers_loop(jobs: Receiver) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()

        @jobs.handler("a")
        async def _(number: int) -> object:
            return [number, asyncio.get_running_loop() is loop]

        assert await jobs.run_async("a", 7) == [7, True]

    asyncio.run(main())


def test_a_model_arrives_whole_or_is_refused(jobs: Receiver) -> None:
    class Price(BaseModel):
        model_config = ConfigDict(strict=True)
        cents: Decimal

    class Login(BaseModel):
        password: SecretStr

    jobs.handler("a", payload=Price)(lambda price: price)
    assert jobs.run("a", Price(cents=Decimal("1.10"))) == Price(cents=Decimal("1.10"))

    with pytest.raises(TypeError, match="a secret of pydantic"):
        FakeClient().enqueue("a", {"logins": [Login(password=SecretStr("hush"))]})
    FakeClient().enqueue("a", {"ruler": "**********"})
