"""What a handler does through its job, and what the fake host makes of it."""

import json
from datetime import datetime, timedelta, timezone
from decimal import Decimal

import pytest

from hourhand import Job, Json, Permanent, Refused, Rows, SqlError, handler
from hourhand.testing import Answer, TestHost

NOON = datetime(2030, 1, 2, 12, tzinfo=timezone.utc)


def run(function, **host):
    return TestHost(**host).run(handler(kind="k")(function))


def test_the_job_has_what_the_host_gave():
    meta = {"hourhand.scheduled_for": "2030-01-02T13:00:00+01:00"}
    host = TestHost(id="a", attempt=5, now=NOON, timeout="3s", meta=meta, facts={"traceparent": "00-1"})
    with host.enter() as job:
        assert (job.id, job.kind, job.queue, job.attempt, job.is_last_attempt) == ("a", "test", "test", 5, True)
        assert job.now() == job.due_at == job.enqueued_at == job.deadline - job.remaining() == NOON
        assert job.remaining() == timedelta(seconds=3)
        assert (job.meta, job.scheduled_for, job.traceparent) == (meta, "2030-01-02T13:00:00+01:00", "00-1")
    with pytest.raises(RuntimeError, match="no job is running"):
        job.state.get("a")


def test_a_delay_that_a_server_asks_for_is_bounded():
    seconds = {None: 30, 0: 30, 300: 300, "5m": 300, "120": 120, "soon": 30, "9999d": 7230, timedelta.max: 7230}
    seconds["Wed, 02 Jan 2030 12:01:00 GMT"] = 60
    with TestHost(backoff="30s", now=NOON).enter() as job:
        assert {asked: job.retry_delay(asked).total_seconds() for asked in seconds} == seconds


def test_progress_and_cancellation():
    def work(job: Job):
        job.enqueue("next")
        for percent in (-1, 33.3, 250, 0):
            if job.is_cancelled():
                return "stopped"
            job.progress(percent, "at it")

    done = run(work, cancelled_after=3)
    assert (done.outcome, done.enqueued, done.result_bytes) == ("cancelled", [], b"")
    assert done.progress == [(0, "at it"), (33, "at it"), (100, "at it")]


def test_only_the_secrets_of_the_test_are_granted():
    with TestHost(secrets={"a": "1"}).enter() as job:
        assert job.secret("a") == "1"
        with pytest.raises(Refused) as refused:
            job.secret("b")
    assert refused.value.reason == "denied"


def test_enqueue_passes_on_every_option():
    def work(job: Job):
        job.enqueue("a", {"n": 1}, delay="5m", id="x", id_until=60, queue="q", priority="low", ordering_key="o")
        job.enqueue("b", b"\xff", at=NOON, max_attempts=2, timeout=1.5, meta={"k": "v"}, limit_key="l", batch="n")
        return job.enqueue("c", after_batch="n", id_until="ended")

    done = run(work)
    a, b, c = done.enqueued
    assert (a.id, a.queue, a.priority, a.delay, a.payload) == ("x", "q", "low", timedelta(minutes=5), {"n": 1})
    assert a.meta == {"hourhand.ordering_key": "o", "hourhand.id_until": "60000"}
    assert (b.queue, b.at, b.max_attempts, b.timeout.total_seconds(), b.payload_bytes) == ("b", NOON, 2, 1.5, b"\xff")
    assert b.meta == {"k": "v", "hourhand.limit_key": "l", "hourhand.batch": "n"}
    assert (c.id, c.payload_bytes) == (done.result, b"")
    assert c.meta == {"hourhand.after_batch": "n", "hourhand.id_until": "ended"}


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"at": datetime(2030, 1, 1)}, ValueError, "time zone"),
        ({"at": NOON, "delay": 0}, ValueError, "both"),
        ({"delay": "5"}, ValueError, "delay: expected"),
        ({"delay": NOON}, TypeError, "delay: expected"),
        ({"priority": "urgent"}, ValueError, "urgent"),
        ({"id_until": "never"}, ValueError, "started"),
        ({"id": 7}, TypeError, "id: expected a str"),
        ({"id": "\ud800"}, UnicodeError, "surrogate"),
        ({"meta": {"a": 1}}, TypeError, "meta a"),
        ({"max_attempts": -1}, ValueError, "max_attempts"),
        ({"payload": float("nan")}, ValueError, "JSON"),
        ({"queue": ""}, Refused, "invalid name"),
        ({"id": " a"}, Refused, "invalid id"),
        ({"max_attempts": 0}, Refused, "1 to 1000"),
        ({"timeout": "25h"}, Refused, "24 h"),
        ({"delay": 1e30}, Refused, "100 years"),
        ({"payload": bytes((1 << 20) + 1)}, Refused, "1 MiB"),
        ({"meta": {"hourhand.odd": "1"}}, Refused, "reserved"),
        ({"ordering_key": ""}, Refused, "1 to 200"),
        ({"ordering_key": "a", "limit_key": "b"}, Refused, "one of them"),
        ({"after_batch": "a", "payload": 1}, Refused, "expected none"),
    ],
)
def test_a_wrong_job_is_not_enqueued(options, error, words):
    def work(job: Job):
        with pytest.raises(error, match=words):
            job.enqueue("a", **options)

    done = run(work)
    assert (done.result, done.enqueued) == (None, [])


def test_state_and_jobs_count_only_after_a_completion():
    def work(job: Job):
        job.state.set("list", [*job.state.get("list"), job.state.get("none", 2)])
        job.state.of("a/b%").of("c").increment("n")
        job.state.set_bytes("raw", b"\xff")
        job.state.delete("old")
        job.enqueue("next")
        if job.attempt == 1:
            raise Permanent("no")

    before = {"list": [1], "old": None}
    failed, done = run(work, state=before), run(work, state=before, attempt=2)
    assert (failed.state, failed.enqueued) == (before, [])
    assert (done.state, len(done.enqueued)) == ({"list": [1, 2], "a%2Fb%25/c/n": 1, "raw": b"\xff"}, 1)


def test_state_refuses_what_a_runner_refuses():
    with TestHost(state={"raw": b"\xff", "most": 2**63 - 1}).enter() as job:
        for call, reason in [
            (lambda: job.state.get("raw"), "invalid"),
            (lambda: job.state.get(""), "invalid"),
            (lambda: job.state.increment("raw"), "invalid"),
            (lambda: job.state.increment("most"), "invalid"),
            (lambda: job.state.set("a", "x" * (64 << 10)), "limit"),
            (lambda: [job.state.get(str(n)) for n in range(201)], "limit"),
        ]:
            with pytest.raises(Refused) as refused:
                call()
            assert refused.value.reason == reason
        for call in (lambda: job.state.get(7), lambda: job.state.set_bytes("a", 7), lambda: job.state.of(7)):
            with pytest.raises(TypeError):
                call()


def test_the_test_answers_statements():
    row = {"id": 7, "total": Decimal("1.10"), "doc": {"a": 1}, "ids": [1, None], "data": b"\0", "none": None}
    answers = {"one": [row], "two": [row, row], "none": [], "change": 3, "insert": Rows([], [], 1, 9)}

    def answer(statement):
        if statement.text not in answers:
            raise SqlError("taken", sqlstate="23505")
        return answers[statement.text]

    def work(job: Job):
        shop = job.sql("shop")
        assert shop.one("one", 2**63, Decimal("1E+2"), NOON, Json([1]), [True, None], None) == row
        assert (shop.query("two"), shop.optional("none")) == ([row, row], None)
        assert (shop.execute("change"), shop.run("insert").last_id) == (3, 9)
        for text, words in {"none": "got none", "two": "got 2", "other": "taken"}.items():
            with pytest.raises(SqlError, match=words):
                shop.one(text)
        with pytest.raises(TypeError, match="parameter 2"):
            shop.run("one", 1, object())

    done = run(work, sql=answer)
    assert done.result is None
    sent = [str(2**63), "100", "2030-01-02T12:00:00Z", "[1]", ["true", None], None]
    assert done.statements[0] == ("shop", "one", sent)
    assert run(lambda job: job.sql("shop").query("one")).error.refusal == "denied"


def test_two_columns_of_one_name_are_refused_where_one_would_be_lost():
    columns = [("name", "text"), ("id", "int8"), ("id", "int8")]
    answers = {"some": Rows(columns, [{"name": "tea", "id": 1}], 1, None), "none": Rows(columns, [], 0, None)}
    with TestHost(sql=lambda statement: answers[statement.text]).enter() as job:
        shop = job.sql("shop")
        assert (shop.execute("some"), shop.query("none")) == (1, [])
        with pytest.raises(SqlError, match='^column "id" is there twice: rename one with AS$'):
            shop.query("some")


def test_json_in_a_row_has_at_most_500_levels():
    def answer(statement):
        text = "[" * int(statement.parameters[0]) + "]" * int(statement.parameters[0])
        value = [text] if statement.text == "jsonb[]" else Json(json.loads(text))
        return Rows([("doc", statement.text)], [{"doc": value}], 1, None)

    with TestHost(sql=answer).enter() as job:
        for type_name, levels in {"jsonb": 500, "jsonb[]": 501}.items():
            assert str(job.sql("shop").one(type_name, 500)["doc"]) == "[" * levels + "]" * levels
            with pytest.raises(SqlError, match="at most 500 levels of nesting, got 501. Select it as text"):
                job.sql("shop").one(type_name, 501)


def test_the_test_answers_requests():
    done = run(lambda job: job.http.post("https://a.test/b", json=1).json(), http=lambda _: Answer(json=2))
    assert (done.result, done.requests[0].url, done.requests[0].json()) == (2, "https://a.test/b", 1)


def test_a_mistake_in_an_answer_fails_the_test():
    def careless(job: Job):
        try:
            job.sql("shop").query("select 1")
        except Exception:
            return "fine"

    with pytest.raises(KeyError):
        run(careless, sql=lambda statement: {}[statement.text])
    with pytest.raises(TypeError, match="got None"):
        run(careless, sql=lambda statement: None)
