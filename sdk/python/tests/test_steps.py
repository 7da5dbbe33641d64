"""Handlers with steps in a TestHost, and events from the clients."""

import asyncio
import hashlib
import json
import sqlite3
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import datetime, timezone
from decimal import Decimal
from http import HTTPStatus
from typing import Any

import pytest
from scripted import serving

from hourhand import Decode, Event, Job, Json, Permanent, Retry, Snooze, StepFailed, handler
from hourhand.client import AsyncClient, Client, Outbox
from hourhand.receiver import Receiver
from hourhand.testing import EnqueuedJob, FakeClient, Run, TestHost, outbox_jobs


def life(function: Callable[[Job], object], **host: Any) -> Run:
    return TestHost(**host).run(handler(kind="run", steps=True, max_attempts=3)(function))


def throw(error: BaseException) -> None:
    raise error


def test_the_handler_restarts_after_each_step_and_each_step_has_its_attempts() -> None:
    keys: list[str] = []

    def work(job: Job, number: int) -> int:
        keys.append(job.step_key)
        job.enqueue("mail", [number, job.attempt])
        assert job.attempt == 3
        return number

    def run(job: Job) -> object:
        lost: list[int] = []
        job.step("assign", lambda: lost.append(1))
        return lost + [job.step("work", lambda n=n: work(job, n)) for n in (5, 6)]

    ended = life(run)
    assert ended.result == [5, 6] and list(Counter(keys).values()) == [3, 3]
    assert [job.payload for job in ended.enqueued] == [[5, 3], [6, 3]]


def test_events_children_and_the_clock() -> None:
    def label(child: EnqueuedJob) -> object:
        assert (child.queue, child.max_attempts, child.meta) == ("q", 2, {"hourhand.limit_key": "k"})
        return child.payload or throw(Permanent("empty"))

    def run(job: Job) -> object:
        job.sleep("a", "1d")
        events = [job.wait_for(name, timeout="1h") for name in "abcc"]
        labels = job.call("a", "label", [7, 0], timeout="1h", queue="q", max_attempts=2, limit_key="k")
        return [events, labels, job.call("a", "label", [], timeout=1), job.now()]

    ended = life(run, events={"a": 0, "b": None}, children=label, now=datetime(2030, 1, 1, tzinfo=timezone.utc))
    labels = [{"result": 7}, {"error": "dead: empty"}]
    assert ended.result == [[0, True, None, None], labels, [], "2030-01-02T02:00:00+00:00"]
    with pytest.raises(AssertionError, match="children="):
        life(run)


@pytest.mark.parametrize("error", [Retry("no"), Permanent("no")])
def test_only_catch_lets_a_run_go_on(error: Exception) -> None:
    def run(job: Job, catch: bool) -> object:
        job.step("first", lambda: job.send("run", "other", "begun"))
        try:
            job.step("charge", lambda: (job.enqueue("lost"), throw(error)), catch=catch)
        except BaseException as failed:
            job.step("undo", lambda: job.enqueue("undo"))
            return [type(failed) is StepFailed, str(failed)]

    caught, failed = life(lambda job: run(job, True)), life(lambda job: run(job, False))
    assert caught.result == [True, "no"] and [job.kind for job in caught.enqueued] == ["run", "undo"]
    assert (failed.error, failed.message, len(failed.steps)) == (error, "no", 1)
    assert [job.meta for job in failed.enqueued] == [{"hourhand.to": "other", "hourhand.event": "begun"}]
    assert life(lambda job: job.step("a", lambda: throw(error), catch=True)).outcome == "permanent"
    assert life(lambda job: job.step("a", lambda: throw(Snooze(5)), catch=True)).outcome == "snooze"


def test_an_event_can_follow_timeouts() -> None:
    events = {"paid": lambda timeouts: None if timeouts < 2 else 0}
    assert life(lambda job: [job.wait_for("paid", timeout=1) for _ in "123"], events=events).result == [None, None, 0]


def test_each_event_is_read_once_in_order() -> None:
    def run(job: Job) -> object:
        return [job.wait_for("status", timeout=1) for _ in range(3)]

    assert life(run, events=[("status", "failed"), Event("status", "paid")]).result == ["failed", "paid", None]
    assert life(run, events={"status": [1, 2]}).result == [[1, 2], None, None]
    assert life(run, events={"status": lambda timeouts: 7}).result == [7, None, None]


def test_a_wait_for_several_names_takes_the_oldest_event() -> None:
    def run(job: Job) -> object:
        events = [job.wait_for(["paid", "cancelled"], timeout=1) for _ in range(4)]
        return [event and {event.name: event.payload} for event in events]

    ended = life(run, events=[("other", 1), ("cancelled", None), ("paid", True), ("cancelled", 0)])
    assert ended.result == [{"cancelled": True}, {"paid": True}, {"cancelled": 0}, None]
    assert [step.name for step in ended.steps] == ["paid"] * 4

    late = life(run, events={"cancelled": lambda timeouts: timeouts or None})
    assert late.result == [None, {"cancelled": 1}, None, None]


def test_a_marker_is_true_and_no_step() -> None:
    ended = life(lambda job: job.changed("monthly fee"))
    assert ended.result is True
    assert ended.steps == []


def test_only_a_permanent_failure_of_the_only_attempt_is_a_refusal() -> None:
    def charge(job: Job, *errors: Exception) -> object:
        try:
            job.step("charge", lambda: throw(errors[job.attempt - 1]), catch=True)
        except StepFailed as failed:
            return [failed.step, failed.reason, failed.refused]

    def run(job: Job) -> object:
        return [
            charge(job, Permanent("no")),
            charge(job, Retry("no"), Permanent("no")),
            charge(job, Retry("no"), Retry("no"), ValueError("no")),
            charge(job, Decode("no")),
        ]

    assert life(run).result == [
        ["charge", "permanent", True],
        ["charge", "permanent", False],
        ["charge", "error", False],
        ["charge", "decode", False],
    ]
    assert not StepFailed("made by a test").refused


def test_a_hand_over_is_committed_once_with_the_completion() -> None:
    def run(job: Job) -> None:
        try:
            job.sleep("month", "30d")
        finally:
            job.enqueue(job.kind, job.attempt, id=job.id, queue=job.queue)
        assert job.attempt == 2

    ended = life(run, id="ada", queue="billing")
    assert ended.outcome == "completed"
    assert [(job.id, job.payload) for job in ended.enqueued] == [("ada", 2)]


def test_except_and_finally_change_nothing() -> None:
    def run(job: Job) -> object:
        try:
            return job.step("a", lambda: print("no newline", end="") or 1)
        except BaseException:
            with suppress(BaseException):
                job.sql("shop").execute("delete from orders")
            return 2
        finally:
            print("once")

    ended = life(run)
    assert (ended.result, ended.statements, [line.message for line in ended.logs]) == (1, [], ["no newline", "once"])
    with pytest.raises(KeyboardInterrupt):
        life(lambda job: job.step("a", lambda: throw(KeyboardInterrupt()), catch=True))


async def gathered(job: Job) -> None:
    await asyncio.gather(*(asyncio.to_thread(job.step, name, int) for name in "ab"))


@pytest.mark.parametrize(
    ("code", "rule"),
    [
        (lambda job: job.http.get("https://api.example.com/"), "outside a step"),
        (lambda job: job.sql("shop").execute("select 1"), "outside a step"),
        (lambda job: job.send("run", "other", "paid"), "outside a step"),
        (lambda job: job.step("a", lambda: job.state.set("k", 1)), "has no state"),
        (lambda job: job.step("a", lambda: job.sleep("b", 1), catch=True), "inside another step"),
        (lambda job: asyncio.run(gathered(job)), "one at a time"),
        (lambda job: job.wait_for([], timeout=1), "expected 1 to 20"),
        (lambda job: job.wait_for([str(n) for n in range(21)], timeout=1), "expected 1 to 20"),
        (lambda job: job.wait_for(["paid", "a@b"], timeout=1), "invalid name"),
        (lambda job: job.changed(""), "invalid name"),
        (lambda job: job.step("a", lambda: job.changed("fee"), catch=True), "inside another step"),
        (lambda job: (job.enqueue("run", id=job.id), job.sleep("a", 1)), "has handed over"),
        (lambda job: [job.enqueue("run", id=job.id) for _ in range(2)], "outside a step"),
        (lambda job: job.enqueue("run", id=job.id, queue="other"), "outside a step"),
        (lambda job: job.step("a", tuple, catch=True), "got tuple"),
        (lambda job: job.wait_for("a@b", timeout=1), "invalid name"),
        (lambda job: job.step("a", lambda: "x" * (256 << 10), catch=True), "262146 bytes"),
        (lambda job: [job.step("a", lambda: "x" * 250_000) for _ in range(5)], "at most 1048576"),
        (lambda job: job.call("a", "b", range(101), timeout=1), "101 children"),
        (lambda job: job.call("a", "no kind", [1], timeout=1), "invalid name"),
    ],
)
def test_no_code_catches_a_broken_rule(code: Callable[[Job], object], rule: str) -> None:
    def run(job: Job) -> None:
        with suppress(BaseException):
            code(job)

    ended = life(run, events={"paid": 1})
    assert ended.outcome == "permanent" and rule in str(ended.message)
    assert ended.enqueued == []


def test_mistakes_are_named() -> None:
    assert "lambda" in str(life(lambda job: job.step("a", 1)).message)
    assert "expected a list" in str(life(lambda job: job.call("a", "b", {"id": 1}, timeout=1)).message)
    assert "outside a step" in str(life(lambda job: (job.step("a", int), job.step_key)).message)
    assert "got set" in str(life(lambda job: job.wait_for({"a", "b"}, timeout=1)).message)
    assert "the int key 1" in str(life(lambda job: job.step("a", lambda: {"a": 0, 1: 2})).message)
    assert "has no steps" in str(TestHost().run(handler(kind="k")(lambda job: job.changed("a"))).message)
    assert "own id" in str(life(lambda job: job.step("a", lambda: job.enqueue("run", id=job.id))).message)
    assert "has no steps" in str(TestHost().run(handler(kind="k")(lambda job: job.sleep("a", 1))).message)
    with pytest.raises(ValueError, match="write the handler with def"):
        handler(steps=True)(gathered)
    with pytest.raises(ValueError, match="a receiver has no steps"):
        Receiver().handler("app.order", steps=True)


def test_a_step_ends_like_a_handler() -> None:
    async def forgets() -> None:
        asyncio.create_task(asyncio.to_thread(throw, Permanent("unseen")))

    assert life(lambda job: job.step("a", lambda: asyncio.sleep(0, 7))).result == 7
    assert life(lambda job: job.step("a", forgets)).message == "unseen"
    assert "never awaited" in str(life(lambda job: job.step("a", lambda: bool(forgets()))).message)


def test_rows_come_back_the_same() -> None:
    rows = [{"total": Decimal("9.90"), "rate": 1.0, "more": {"big": [2**70, None, True, "é"]}}]
    ended = life(lambda job: repr(job.step("a", lambda: job.sql("shop").query("select"))), sql=lambda _: rows)
    assert ended.result == repr(rows)


@pytest.mark.parametrize(
    "value", [(1,), {1: 2}, {"$decimal": "1"}, datetime.min, Json(1), HTTPStatus.OK, Counter(), b"", float("nan")]
)
def test_a_value_that_would_change_is_refused(value: object) -> None:
    ended = life(lambda job: job.step("a", lambda: {"in": [value]}))
    assert ended.outcome == "permanent" and f"got {type(value).__name__}" in str(ended.message)


def test_an_event_is_the_same_everywhere() -> None:
    event, fake = ("order", 7, "paid", {"cents": 990}), FakeClient()
    written = {"kind": "order", "to": "7", "event": "paid", "payload": {"cents": 990}}
    created = {"id": "7@paid", "result": "created", "state": "ready", "due_at": "2030-01-01T00:00:00Z"}
    answers = {500: {}, 201: created, 200: {"state": "completed", "result": '"repeat"'}}
    with serving(*({"status": status, "json": body} for status, body in answers.items())) as server:
        with Client(server.url, "secret") as client:
            assert asyncio.run(AsyncClient(client).send(*event, wait="5m")) == "repeat"
    assert json.loads(server.seen[1].body) == written and "7%40paid/result?queue=order" in server.seen[2].target
    asyncio.run(fake.async_outbox.send(*event))
    assert fake.send(*event).result == "kept"
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table hourhand_outbox (seq, action, job)")
        Outbox(db).send(*event)
        assert json.loads(db.execute("select job from hourhand_outbox").fetchone()[0]) == written
        assert outbox_jobs(db) == fake.jobs
    for wrong in [(None, "paid"), (7, "a@b"), (7, ""), (7, "paid", "x" * (60 << 10))]:
        with pytest.raises((TypeError, ValueError), match="expected"):
            fake.send("order", *wrong)


def test_every_sender_takes_an_event_id() -> None:
    fake = FakeClient()
    asyncio.run(fake.async_outbox.send("order", 7, "paid", event_id=0))
    assert fake.send("order", 7, "paid", event_id="0").result == "kept"

    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table hourhand_outbox (seq, action, job)")
        Outbox(db).send("order", 7, "paid", event_id=0)
        (row,) = db.execute("select job from hourhand_outbox").fetchone()
        assert json.loads(row) == {"kind": "order", "to": "7", "event": "paid", "event_id": "0"}
        assert outbox_jobs(db) == fake.jobs

    ended = life(lambda job: job.step("a", lambda: job.send("order", "7", "paid", event_id=0)))
    assert ended.enqueued[0].meta == {"hourhand.to": "7", "hourhand.event": "paid", "hourhand.event_id": "0"}


def test_a_long_id_of_an_events_job_is_hashed() -> None:
    def hashed(text: str) -> str:
        return f"{hashlib.sha256(text.encode()).hexdigest()}@paid"

    fake = FakeClient()
    to = "é" * 96
    assert fake.send("order", to, "paid", event_id="ab").id == f"{to}@paid@ab"
    assert fake.send("order", to, "paid", event_id="abc").id == hashed(f"{to}@paid@abc")
    assert fake.send("order", "x" * 200, "paid").id == hashed("x" * 200)


def test_an_invalid_event_id_is_refused() -> None:
    for event_id in ["", " a", "a\nb", "x" * 101, True, 1.5]:
        with pytest.raises((TypeError, ValueError), match="event_id"):
            FakeClient().send("order", 7, "paid", event_id=event_id)

    with pytest.raises(ValueError, match="beside it"):
        FakeClient().enqueue("order", meta={"hourhand.event_id": "a"})


def test_the_repeat_of_a_late_event_is_a_repeat() -> None:
    fake = FakeClient(answer=lambda job: "late")
    assert fake.send("order", 7, "paid", wait=1) == "late"

    fake.send("order", 8, "paid")
    assert fake.send("order", 8, "paid", wait=1) == "repeat"
