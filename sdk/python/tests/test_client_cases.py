"""The cases that the clients of all languages share."""

import base64
import json
import re
import sqlite3
from dataclasses import asdict, is_dataclass
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from scripted import serving

from hourhand.client import Client, ClientError, JobFailed, Outbox, RequestError, ResultTimeout
from hourhand.testing import FakeClient

NATIVE = {
    "$bytes": base64.b64decode,
    "$time": lambda text: datetime.fromisoformat(text.replace("Z", "+00:00")),
    "$ms": lambda ms: timedelta(milliseconds=ms),
    "$repeat": lambda pair: pair[0] * pair[1],
}
ERRORS = {"request": RequestError, "failed": JobFailed, "timeout": ResultTimeout}
CREATED = {"status": 201, "json": {"id": "x", "result": "created", "state": "ready", "due_at": "2030-01-01T00:00:00Z"}}


def native(value):
    return next((NATIVE[key](value[key]) for key in value if key in NATIVE), value)


CASES = json.loads((Path(__file__).parents[3] / "tests/clients/cases.json").read_bytes(), object_hook=native)


def each(group):
    return pytest.mark.parametrize("case", CASES[group], ids=lambda case: case["name"])


def with_id(expected, sent):
    """Puts the id that the client made in the place of "$id"."""
    return expected | {"id": sent["id"]} if isinstance(expected, dict) and expected.get("id") == "$id" else expected


def has(value, expected):
    if isinstance(expected, list):
        return len(value) == len(expected) and all(map(has, value, expected))
    return expected.items() <= asdict(value).items() if is_dataclass(value) else value == expected


def rows(db):
    return [[action, json.loads(job)] for action, job in db.execute("select action, job from hourhand_outbox")]


@pytest.fixture
def db():
    db = sqlite3.connect(":memory:")
    db.execute("create table hourhand_outbox (action, job)")
    yield db
    db.close()


@each("jobs")
def test_a_job_is_the_same_in_a_request_and_in_a_row(case, db):
    with serving(CREATED) as server, Client(server.url, "secret") as client:
        client.enqueue(**case["job"])
    sent, expected = json.loads(server.seen[0].body), case.get("sends", case["job"])
    assert sent == with_id(expected, sent)
    id = Outbox(db).enqueue(**case["job"])
    assert rows(db) == [["enqueue", with_id(expected, {"id": id})]]
    assert FakeClient().enqueue(**case["job"]).result == "created"


@each("refused")
def test_a_wrong_job_goes_nowhere(case, db):
    fake = FakeClient()
    with serving(CREATED) as server:
        for jobs in (Client(server.url, "secret"), Outbox(db), fake, fake.outbox):
            with pytest.raises((TypeError, ValueError), match=re.escape(case["names"])):
                jobs.enqueue(**case["job"])
            with pytest.raises((TypeError, ValueError), match=f"job 2: .*{re.escape(case['names'])}"):
                jobs.enqueue_many([{"kind": "a"}] + [case["job"]])
    assert server.seen == rows(db) == fake.jobs == []


@each("rows")
def test_a_call_of_the_outbox_is_one_statement(case, db):
    statements = []
    db.execute("begin")
    db.set_trace_callback(statements.append)
    assert getattr(Outbox(db), case["call"])(**case["args"]) == case.get("returns")
    assert len(statements) == bool(case["rows"])
    assert rows(db) == case["rows"]


@each("calls")
def test_a_call_ends_as_its_answers_demand(case):
    timeout = case.get("timeout_ms", 30_000) / 1000
    with serving(*case["answers"]) as server, Client(f"{server.url}/prefix/", "secret", timeout=timeout) as client:
        call = getattr(client, case["call"])
        if "error" in case:
            expected = dict(case["error"])
            with pytest.raises(ClientError) as raised:
                call(**case["args"])
            error = raised.value
            assert type(error) is ERRORS[expected.pop("type")]
            assert expected.pop("message", "") in str(error) and "secret" not in repr(error)
            assert has(error, expected), repr(error)
            assert (error.ids[0] if isinstance(error, RequestError) else error.id) in str(error)
        else:
            assert has(returned := call(**case["args"]), case["returns"]), returned
    assert len(server.seen) == case.get("tries", len(server.seen))
    if last := case.get("last_target"):
        assert server.seen[-1].target.partition("&wait=")[0] == last
    for index, seen in enumerate(server.seen):
        if case["call"].startswith("enqueue"):
            assert ("Hourhand-Age" in seen.headers) == (index > 0)
        assert seen.headers["Authorization"] == "Bearer secret" and seen.body == server.seen[0].body
        if request := case.get("request"):
            assert (seen.method, re.sub(r"[?&]wait=\w+", "", seen.target)) == (request["method"], request["target"])
            sent = json.loads(seen.body or "null")
            assert sent == with_id(request.get("json"), sent)
