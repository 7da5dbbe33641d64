"""What is special to Python in the clients: connections, threads, forks, asyncio, drivers and the fake."""

import asyncio
import json
import os
import pickle
import socket
import sqlite3
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from types import SimpleNamespace

import pytest
from scripted import serving

from hourhand.client import AsyncClient, AsyncOutbox, Client, JobFailed, Outbox, RequestError, ResultTimeout
from hourhand.testing import FakeClient


def created(request):
    def item(job):
        return {"id": job["id"], "result": "created", "state": "ready", "due_at": "2030-01-01T00:00:00.000Z"}

    jobs = json.loads(request.body)
    return {"status": 200, "json": {"items": list(map(item, jobs))} if isinstance(jobs, list) else item(jobs)}


def connections(server):
    return len({request.by for request in server.seen})


def test_threads_share_connections_and_get_their_own_answers():
    with serving(created) as server, Client(server.url, "secret") as client, ThreadPoolExecutor(4) as pool:
        ids = [str(number) for number in range(100)]
        assert list(pool.map(lambda id: client.enqueue("a", id=id).id, ids)) == ids
    assert len(server.seen) == 100 and connections(server) <= 4


@pytest.mark.filterwarnings("ignore:.*fork")
def test_a_forked_process_leaves_the_connection_to_its_parent():
    with serving(created) as server, Client(server.url, "secret") as client:
        client.enqueue("a")
        if (child := os.fork()) == 0:
            try:
                client.enqueue("a")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        client.enqueue("a")
    before, forked, after = server.seen
    assert before.by is after.by is not forked.by
    assert len({request.body for request in server.seen}) == 3


def test_a_connection_that_the_server_closed_fails_no_unsafe_call():
    with serving(created) as server, Client(server.url, "secret") as client:
        client.enqueue("a")
        server.seen[0].by.connection.shutdown(socket.SHUT_RDWR)
        assert client.enqueue("a", id="x", on_conflict="replace").id == "x"
    assert connections(server) == 2


def test_an_answer_that_never_ends_is_cut_off_at_the_timeout():
    def drip(request):
        request.by.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n")
        while True:
            request.by.wfile.write(b" ")
            time.sleep(0.01)

    with serving(drip) as server, pytest.raises(RequestError, match="job x may or may not have been .* timed out"):
        Client(server.url, "secret", timeout=0.3).enqueue("a", id="x")


def test_https_needs_a_trusted_certificate_for_the_host(tmp_path):
    certificate, key = tmp_path / "ca.pem", tmp_path / "key.pem"
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext"
    names = ["subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key]
    subprocess.run(make.split() + names, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    with serving(created, tls=tls) as server, Client(server.url, "secret", ca=certificate) as client:
        other_name = server.url.replace("127.0.0.1", "127.1")
        for wrong in (Client(server.url, "secret"), Client(other_name, "secret", ca=certificate)):
            with pytest.raises(RequestError, match="was not enqueued.*CERTIFICATE_VERIFY_FAILED"):
                wrong.enqueue("a")
        assert [client.enqueue("a", id=id).id for id in "xy"] == ["x", "y"]
    assert (len(server.seen), connections(server)) == (2, 1)


def test_the_environment_can_name_a_unix_socket(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with serving(created, path="api #1.sock") as server:
        monkeypatch.setenv("HOURHAND_URL", server.url)
        monkeypatch.setenv("HOURHAND_TOKEN", "secret\n")
        assert Client().enqueue("a", id="x").id == "x"
    [request] = server.seen
    assert (request.target, request.headers["Authorization"]) == ("/v1/jobs", "Bearer secret")


@pytest.mark.parametrize(
    ("url", "token", "names"),
    [
        ("127.0.0.1:1", "secret", "url"),
        ("unix:", "secret", "url"),
        ("http://user:secret@127.0.0.1:1", "t", "url"),
        ("http://user:secret", "t", "url"),
        ("http://127.0.0.1:1/?token=secret", "t", "url"),
        ("http://127.0.0.1:1", "secret\r\nX: y", "token"),
        ("http://127.0.0.1:1", "", "HOURHAND_TOKEN"),
    ],
)
def test_wrong_settings_are_named_and_not_shown(url, token, names):
    with pytest.raises(ValueError, match=names) as raised:
        Client(url, token)
    assert "secret" not in str(raised.value)


def test_many_jobs_are_split_and_an_error_says_how_far_they_came():
    jobs = [{"kind": "a", "id": str(n), "payload": b"x" * (150_000 if n > 250 else 1)} for n in range(254)]
    refused = {"status": 403, "json": {"detail": "Bearer secret may not"}}
    with serving(created, created, created, refused) as server, pytest.raises(RequestError) as raised:
        Client(server.url, "secret").enqueue_many(iter(jobs))
    assert [len(json.loads(request.body)) for request in server.seen] == [250, 2, 1, 1]
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.status, error.maybe_done, error.ids) == (403, True, [job["id"] for job in jobs])
    assert str(error).startswith("the first 253 jobs are enqueued, then job 253 was not") and "secret" not in str(error)


def test_waits_of_tasks_block_neither_the_loop_nor_each_other():
    all_wait = threading.Barrier(40)

    def completed(_):
        all_wait.wait(60)
        return {"status": 200, "json": {"state": "completed", "result": "7"}}

    async def main(client):
        with pytest.raises(ValueError, match="neither"):
            await client.reschedule("x")
        return await asyncio.gather(*(client.result("x") for _ in range(40)))

    with serving(completed) as server, Client(server.url, "secret") as client:
        assert asyncio.run(main(AsyncClient(client))) == [7] * 40


def test_the_outbox_joins_the_transaction_of_a_connection_or_cursor():
    db = sqlite3.connect(":memory:")
    db.execute("create table hourhand_outbox (action, job)")
    for connection in (db, db.cursor()):
        ids = Outbox(connection).enqueue_many({"kind": "a"} for _ in range(600))
        assert [json.loads(job)["id"] for (job,) in db.execute("select job from hourhand_outbox")] == ids
        db.rollback()
    assert db.execute("select * from hourhand_outbox").fetchall() == []
    cursor = db.execute("values ('x'), ('y'), ('z')")
    assert [Outbox(cursor).enqueue("a", id=id) for (id,) in cursor] == ["x", "y", "z"]
    db.close()


@pytest.mark.parametrize(("module", "placeholder"), [("psycopg", "%s"), ("asyncpg.pool", "$1")])
@pytest.mark.parametrize("has_execute", [True, False])
@pytest.mark.filterwarnings("error")
def test_an_asynchronous_connection_needs_the_asynchronous_outbox(module, placeholder, has_execute):
    statements = []

    async def execute(statement, *_):
        statements.append(statement)

    cursor = SimpleNamespace(execute=execute, close=lambda: None)
    methods = {"execute": staticmethod(execute)} if has_execute else {"cursor": lambda _: cursor}
    connection = type("Connection", (), {"__module__": module, **methods})()
    with pytest.raises(TypeError, match="use AsyncOutbox"):
        Outbox(connection).cancel("x")
    asyncio.run(AsyncOutbox(connection).cancel("x"))
    assert statements == [f"insert into hourhand_outbox (action, job) values ('cancel', {placeholder})"]
    with pytest.raises(TypeError, match="of your transaction, got Pool"):
        AsyncOutbox(type("Pool", (), methods)())


def test_the_fake_follows_the_rules_for_ids():
    fake = FakeClient()

    def results(kind="a"):
        jobs = [{"kind": kind, "queue": "a", "id": "x", "on_conflict": each} for each in ("keep", "reject", "replace")]
        return [each.result for each in fake.enqueue_many(jobs)]

    assert fake.outbox.enqueue("a", {"n": 1}, id="x", delay="1h") == "x"
    assert fake.enqueue("a", id="x", delay=60, on_conflict="reschedule").state == "scheduled"
    assert [(job.payload, job.delay) for job in fake.jobs] == [({"n": 1}, timedelta(minutes=1))]
    assert (results("b"), results()) == (["conflict", "conflict", "conflict"], ["kept", "conflict", "replaced"])
    with pytest.raises(RequestError, match="taken"):
        fake.enqueue("a", id="x", on_conflict="reject")
    asyncio.run(fake.async_outbox.cancel("x"))
    assert (fake.cancel("x"), fake.reschedule("x", delay=1), fake.cancel("y")) == ("cancelled", "too_late", "not_found")
    assert results() == ["kept", "conflict", "created"]
    assert [(job.state, job.payload) for job in fake.jobs] == [("cancelled", None), ("waiting", None)]
    fake.enqueue("b", id="x")
    with pytest.raises(RequestError, match="several queues"):
        fake.cancel("x")
    with pytest.raises(ValueError, match="time zone"):
        fake.reschedule("x", at=datetime(2030, 1, 1), queue="b")


def test_the_fake_changes_the_jobs_of_the_outbox_only_by_rows():
    fake = FakeClient()
    fake.outbox.enqueue_many({"kind": kind, "id": "x"} for kind in "ab")
    for call in (fake.cancel, lambda id, queue: fake.reschedule(id, queue=queue, delay=1)):
        with pytest.raises(AssertionError, match="reschedule it with the outbox"):
            call("x", queue="a")
    fake.outbox.cancel("x")
    fake.complete("x", queue="b")
    fake.outbox.reschedule("x", delay=60)
    assert (fake.jobs[0].state, fake.jobs[0].delay) == ("waiting", timedelta(minutes=1))
    fake.outbox.cancel("x")
    assert [job.state for job in fake.jobs] == ["cancelled", "completed"]


def test_the_fake_gives_results():
    fake = FakeClient()
    good, bad = (fake.enqueue("a").id for _ in range(2))
    with pytest.raises(ResultTimeout, match="is waiting"):
        fake.result(good, timeout="1d")
    fake.complete(good, (1, 2))
    fake.fail(bad, "no such order")
    assert (asyncio.run(AsyncClient(fake).result(good)), fake.cancel(good)) == ([1, 2], "too_late")
    with pytest.raises(JobFailed, match="is dead: permanent: no such order"):
        fake.result(bad)
    with pytest.raises(ValueError, match="got a dead one"):
        fake.complete(bad)
    fake = FakeClient(answer=lambda job: 6 // job.payload)
    assert fake.result(fake.enqueue("a", 2).id) == 3
    with pytest.raises(JobFailed, match="by zero"):
        fake.result(fake.enqueue("a", 0).id)

    async def answer(job):
        await asyncio.sleep(0)
        return job.payload

    fake = FakeClient(answer=answer)
    assert asyncio.run(AsyncClient(fake).result(fake.enqueue("a", 7).id)) == 7


def test_a_reschedule_beyond_the_deadline_needs_a_new_one():
    fake = FakeClient()
    fake.enqueue("a", id="x", deadline="1h")
    with pytest.raises(RequestError):
        fake.enqueue("a", id="x", delay="2h", on_conflict="reschedule")
    with pytest.raises(RequestError, match="deadline"):
        fake.reschedule("x", delay="2h")
    fake.enqueue("a", id="x", delay="2h", on_conflict="reschedule", deadline="3h")
    assert fake.reschedule("x", delay="2h") == "rescheduled"
