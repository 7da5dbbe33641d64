"""The receiver, as WSGI, as ASGI and on its own port."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path
from threading import Event, Semaphore
from typing import Any

import httpx
import pytest
from signed import SECRET, Request, signed

from hourhand import Decode, Permanent, Retry, Snooze
from hourhand.client import Outbox
from hourhand.receiver import ReceivedJob, Receiver, current_job
from hourhand.testing import outbox_jobs

Post = Callable[[Request], httpx.Response]
ENV = os.environ | {"HOURHAND_WEBHOOK_SECRET": SECRET, "PYTHONPATH": str(Path(__file__).parents[1])}


@pytest.fixture
def jobs() -> Receiver:
    return Receiver(secret=f"whsec_{'A' * 43} {SECRET}\n", slots=1)


async def to_asgi(app: Any, request: Request) -> httpx.Response:
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
        return await client.post("http://app/any", headers=request[0], content=request[1])


@pytest.fixture(params=["wsgi", "asgi"])
def post(request: pytest.FixtureRequest, jobs: Receiver) -> Post:
    if request.param == "asgi":
        return lambda sent: asyncio.run(to_asgi(jobs.asgi(), sent))
    client = httpx.Client(transport=httpx.WSGITransport(jobs.wsgi()))
    return lambda sent: client.post("http://app/any", headers=sent[0], content=sent[1])


def outcome(answer: httpx.Response) -> str:
    return f"{answer.status_code} {answer.headers['hourhand-outcome']} {answer.text}"


@pytest.mark.parametrize(
    ("end", "expected", "after"),
    [
        ({"é": 1}, '200 completed {"é":1}', None),
        ({1}, "200 completed", None),
        ((n for n in [1]), "422 permanent expected a result, got a generator", None),
        (Retry("later", after="1500ms"), "500 retry later", "2"),
        (Permanent("never \ud800"), "422 permanent never", None),
        (Snooze("1m"), "503 snooze", "60"),
        (KeyError("x"), "500 retry KeyError: 'x'", None),
        (SystemExit(1), "500 retry", None),
    ],
)
def test_the_end_of_a_function_decides(jobs: Receiver, post: Post, end: object, expected: str, after: str) -> None:
    @jobs.handler("plain")
    def plain(job: ReceivedJob) -> object:
        assert job is current_job() and job.attempt == 2 and job.deadline > datetime.now(timezone.utc)
        if isinstance(end, BaseException):
            raise end
        return end

    @jobs.handler("async")
    async def _(job: ReceivedJob) -> object:
        return plain(job)

    for kind in ("plain", "async", "async"):
        answer = post(signed(kind))
        assert outcome(answer).startswith(expected) and answer.headers.get("retry-after") == after
    assert ("gunicorn" in post(signed("plain")).text) == isinstance(end, SystemExit)


def test_a_payload_arrives_unchanged(jobs: Receiver, post: Post) -> None:
    jobs.handler("raw", payload=bytes)(lambda data: data)
    jobs.handler("json")(lambda value: value)
    odd = '{"a": 1.10,"payload":2} '
    for meta in ({}, {"a": ',"payload":', "payload": "x"}):
        assert post(signed("raw", f'"payload":{odd}', meta=meta)).text == odd
        assert post(signed("raw", f'"payload_base64":"{"////" * 349_525}"', meta=meta)).content == b"\xff" * 1_048_575
    assert post(signed("raw")).content == b""
    for last in ('"payload_base64":"/w=="', '"payload":' + "[" * 5000 + "]" * 5000):
        assert outcome(post(signed("json", last))).startswith("422 permanent the payload is not what json takes")


def test_a_wrong_request_runs_nothing(jobs: Receiver, post: Post) -> None:
    runs: list[object] = []
    jobs.handler("a")(runs.append)
    headers, body = signed("a")
    for request, expected in [
        (signed("a", key=b"another"), "401 unavailable invalid signature"),
        (({}, body), "401 unavailable"),
        ((headers, body.replace(b"null", b"true")), "401 unavailable"),
        (signed("a", age_s=3600), "401 unavailable the request's timestamp"),
        (signed("a", age_s=-3600), "401 unavailable the request's timestamp"),
        (signed("a", left_s=-1), "408 unavailable"),
        ((headers | {"content-length": "-1"}, body), "411 unavailable"),
        ((headers | {"content-length": "3000000"}, body), "413 retry"),
        (signed("a", "broken"), "400 retry"),
        (signed("b"), "404 retry the receiver has no function for the kind b, only for ['a']"),
    ]:
        assert outcome(post(request)).startswith(expected)
    assert not runs
    del headers["hourhand-deadline"]
    assert post((headers, body)).status_code == 200


def test_a_repeat_shares_the_first_run(jobs: Receiver, post: Post, monkeypatch: pytest.MonkeyPatch) -> None:
    entered, release, runs = Semaphore(0), Event(), []
    monkeypatch.setattr("hourhand.receiver._slots.wait", lambda *args: entered.release() or wait(*args))

    @jobs.handler("a")
    def _() -> None:
        runs.append(entered.release())
        assert release.wait(600)
        raise Retry(f"run {len(runs)}")

    with ThreadPoolExecutor(2) as threads:
        answers = [threads.submit(post, signed("a", id="x")) for _ in range(2)]
        assert entered.acquire(timeout=600) and entered.acquire(timeout=600)
        other = post(signed("a"))
        while (impatient := post(signed("a", id="x", left_s=0.05))).status_code == 408:
            pass
        release.set()
    assert outcome(other).startswith("503 busy") and outcome(impatient).startswith("500 retry an earlier attempt")
    assert [answer.result().text for answer in answers] == ["run 1", "run 1"]
    assert post(signed("a", id="x")).text == "run 2"


def test_the_memory_of_completed_jobs_is_bounded(jobs: Receiver, post: Post) -> None:
    runs: list[str] = []
    jobs.handler("a")(lambda job: runs.append(job.id) or bytes(3 << 20))
    assert {len(post(signed("a", id=id)).content) for id in "aabacba"} == {3 << 20}
    assert runs == list("abca")


def test_a_job_outlives_its_request_on_the_servers_loop(jobs: Receiver) -> None:
    async def main() -> None:
        app, started, release = jobs.asgi(), asyncio.Queue(), asyncio.Event()

        @jobs.handler("a")
        async def _() -> bool:
            started.put_nowait(asyncio.get_running_loop())
            return await release.wait()

        first = asyncio.create_task(to_asgi(app, signed("a", id="x")))
        assert await started.get() is asyncio.get_running_loop()
        first.cancel()
        assert outcome(await to_asgi(app, signed("a"))).startswith("503 busy")
        release.set()
        assert (await to_asgi(app, signed("a", id="x"))).text == "true" and started.empty()

    asyncio.run(main())


@pytest.mark.parametrize("secret", ["", "hunter2", "whsec_aHVudGVyMg==", f"{SECRET} whsec_hunter2!"])
def test_serving_needs_a_valid_secret(secret: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOURHAND_WEBHOOK_SECRET", secret)
    for start in (Receiver().wsgi, Receiver().asgi, lambda: Receiver().serve("127.0.0.1:0")):
        with pytest.raises(ValueError, match="HOURHAND_WEBHOOK_SECRET: expected whsec_(?!.*hunter2)"):
            start()


@pytest.mark.parametrize(("number", "printed"), [(signal.SIGTERM, ""), (signal.SIGINT, "own handler\n")])
def test_a_signal_ends_a_child_at_once_and_the_command_after_its_jobs(
    tmp_path: Path, number: int, printed: str
) -> None:
    source = """import multiprocessing, signal, time, hourhand.receiver
signal.signal(signal.SIGINT, lambda *_: print("own handler"))
jobs = hourhand.receiver.Receiver()
@jobs.handler("a")
def a():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[60])
    child.start(), child.terminate(), child.join()
    good = type(child)(target=int)
    good.start(), good.join()
    return input(f"child {child.exitcode} {good.exitcode}\\n")"""
    (tmp_path / "shop.py").write_text(source)
    command = [sys.executable, "-m", "hourhand.receiver", "shop:jobs", "--listen", "127.0.0.1:0"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    server = subprocess.Popen(command, cwd=tmp_path, env=ENV, text=True, **pipes)
    try:
        client = httpx.Client(base_url=server.stderr.readline().split()[-1], timeout=600, trust_env=False)

        def post(kind: str) -> str:
            headers, body = signed(kind)
            return outcome(client.post("/", headers=headers, content=body))

        assert outcome(client.get("/")) == "200 unavailable ok"
        assert outcome(client.get("/", headers={"webhook-id": "msg_1"})).startswith("405 unavailable")
        running = ThreadPoolExecutor().submit(post, "a")
        assert server.stdout.readline() == "child -15 0\n"
        server.send_signal(number)
        assert server.stderr.readline() == "the receiver stops after its running jobs\n"
        with pytest.raises(httpx.ConnectError):
            post("b")
        assert server.communicate("done\n", 600) == (printed, "") and server.returncode == 0
        assert running.result() == '200 completed "done"'
    finally:
        server.kill()


def test_a_function_gets_the_jobs_of_its_alias(jobs: Receiver) -> None:
    jobs.handler("new", alias="old")(lambda: 7)
    assert [jobs.run("new"), jobs.run("old")] == [7, 7]
    with pytest.raises(ValueError, match="old has two functions"):
        jobs.handler("other", alias="old")(lambda: None)


def test_a_test_runs_the_jobs_of_the_outbox_table(jobs: Receiver) -> None:
    jobs.handler("a", payload=lambda value: value["n"])(lambda n, job: (n, job.id))
    with pytest.raises(ValueError, match="two functions"):
        jobs.handler("a")(lambda: None)
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table hourhand_outbox (seq integer primary key, action, job)")
        outbox, at = Outbox(db), datetime(2040, 1, 1, tzinfo=timezone.utc)
        outbox.enqueue_many([{"kind": "a", "id": 1, "payload": {"n": 7}}, {"kind": "a", "id": 2, "payload": b"\xff"}])
        outbox.reschedule(1, at=at, kind="a")
        outbox.cancel(1, kind="b")
        outbox.cancel(2, kind="a")
        one, two = outbox_jobs(db)
    assert (one.state, one.at, two.state, two.payload_bytes) == ("waiting", at, "cancelled", b"\xff")
    assert jobs.run(one.kind, one.payload, id=1) == (7, "1")
    with pytest.raises(Decode):
        jobs.run("a", {})
