"""TestHost runs async handlers by the rules of a job."""

import asyncio
import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest
import tomllib

from hourhand import _host, _loop
from hourhand.testing import Answer, TestHost

SOURCE = Path(__file__).parents[3] / "tests/e2e/languages/awaits.py"
CASES = tomllib.loads(SOURCE.with_suffix(".toml").read_text())
HOST = TestHost(http=lambda request: Answer(body=request.body))
URL = "https://a.example/"


@pytest.mark.parametrize("kind", [kind for kind, case in CASES.items() if "real_host" not in case])
def test_the_outcome_is_that_of_a_job(kind: str) -> None:
    case, run = CASES[kind], HOST.run(runpy.run_path(str(SOURCE))[kind], URL)
    assert (run.outcome, run.result_bytes.decode()) == (case.get("outcome", "completed"), case.get("result", ""))
    assert case.get("error", "") in (run.message or "")
    assert case.get("log", "") in "\n".join(line.message for line in run.logs)


def test_an_async_test_runs_handlers_and_helpers() -> None:
    names = runpy.run_path(str(SOURCE))

    async def test() -> None:
        assert HOST.run(names["mixed"], URL).result == "abcdefgh!"
        with HOST.enter():
            assert await names["post"](URL, "a") == "a"

    asyncio.run(test())


def test_an_open_request_finishes_after_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    started: dict[int, SimpleNamespace] = {}
    monkeypatch.setattr(_loop, "started", started)
    monkeypatch.setattr(_host, "now_ns", lambda: 0)

    async def request() -> None:
        await asyncio.sleep(0.01)
        started.clear()

    async def handler() -> None:
        started[1] = SimpleNamespace(future=asyncio.create_task(request()))
        monkeypatch.setattr(_host, "now_ns", lambda: 900 * 10**9)

    _loop.run(handler(), deadline_ms=600_000)
    assert not started
