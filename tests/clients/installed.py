"""Uses the installed package against a runner that has the handler `echo`, and drains the outbox table in OUTBOX_DB."""

import os
import sqlite3
from datetime import datetime, timedelta, timezone

from hourhand.client import Client, JobFailed, Outbox, RequestError, ResultTimeout
from hourhand.testing import FakeClient

jobs = Client()


def error_of(kind, call, *args, **kwargs):
    try:
        raise AssertionError(f"expected {kind.__name__}, got {call(*args, **kwargs)!r}")
    except kind as error:
        return error


for id in ("py-plain", "py-a/b?c#d %2F+ü", ".", ".."):
    payload, place = {"id": id, "long": 2**70}, {"id": id, "queue": "py"}
    assert jobs.enqueue("echo", payload, delay=timedelta(hours=1), **place).result == "created"
    assert jobs.enqueue("echo", 0, on_conflict="keep", **place).result == "kept"
    assert "is scheduled" in str(error_of(ResultTimeout, jobs.result, timeout=0, **place))
    assert jobs.reschedule(at=datetime.now(timezone.utc), **place) == "rescheduled"
    assert jobs.result(timeout="2m", **place) == payload
    assert jobs.cancel(**place) == jobs.reschedule(delay=0, **place) == "too_late"

many = jobs.enqueue_many({"kind": "echo", "delay": "1h"} for _ in range(251))
assert [job.result for job in many] == ["created"] * 251
assert jobs.cancel(many[0].id) == jobs.cancel(many[0].id) == "cancelled"
assert error_of(JobFailed, jobs.result, many[0].id).state == "cancelled"
assert jobs.cancel("py-none") == jobs.reschedule("py-none", delay=0) == "not_found"
jobs.enqueue("echo", id=many[1].id, queue="py", delay="1h")
assert error_of(RequestError, jobs.cancel, many[1].id).status == 409
assert error_of(RequestError, Client(f"{os.environ['HOURHAND_URL']}/wrong").cancel, "py-none").status == 404
large = jobs.enqueue("echo", "x" * 5000)
assert "was not kept" in str(error_of(RequestError, jobs.result, large.id, timeout="2m"))

db = sqlite3.connect(os.environ["OUTBOX_DB"], timeout=60)
outbox = Outbox(db)
outbox.enqueue("echo", id="py-rolled-back")
db.rollback()
with db:
    outbox.enqueue("echo", id="py-cancelled", delay="1h")
    outbox.cancel("py-cancelled")
    id = outbox.enqueue("echo", b"\xff\x00", delay="1h")
    outbox.reschedule(id, delay=0)
assert jobs.result(id, timeout="2m") == b"\xff\x00"
assert error_of(JobFailed, jobs.result, "py-cancelled", timeout="2m").state == "cancelled"
assert jobs.cancel("py-rolled-back") == "not_found"

assert FakeClient().enqueue("echo").result == "created"
