"""Runs our code and well-known libraries against a fake host, before the snapshot.

CPython specializes bytecode and fills caches during the first calls. Each job would do that again.
"""
# pyright: reportUnknownLambdaType=false, reportUnknownArgumentType=false

import contextvars
import gc
import logging
import sys
import uuid
import warnings
from collections.abc import Callable, Generator
from contextlib import contextmanager
from datetime import datetime, timezone
from types import CodeType
from typing import Any

from . import patches
from .boot import PACKAGES, Store

ROUNDS = 4
URL = "https://api.warm-up.invalid/v1/orders"
BODY = (
    b'{"id": "a b", "object": "a", "amount": 1250, "paid": true, "note": null, "meta": {"rate": 2.5}, "items": ["a"]}'
)
HEADERS = f"server:a\ncontent-type:application/json\ncontent-length:{len(BODY)}\n"
KNOWN = "_hourhand/ hourhand/ httpx/ httpx2/ idna/ requests/ stripe/ typing_extensions.py urllib3/"
TRUSTED = ("/python/", "<frozen", "<hourhand>", "/world/", *(f"{PACKAGES}/{name}" for name in KNOWN.split()))


def _hourhand(_: object, payload: Any, job: Any) -> object:
    job.http.post(URL, headers={"idempotency-key": job.idempotency_key}, json=payload).raise_for_status().json()
    job.sql("a").one("a", 1, "a")
    job.sql("a").execute("a")
    return payload


def _logging(logging: Any, payload: Any, job: Any) -> object:
    logging.info("%s", uuid.UUID(int=1))
    print(job.now())
    return datetime.now(timezone.utc)


def _requests(sessions: Any, payload: Any, job: Any) -> None:
    with sessions.Session() as session:
        response = session.post(URL, json=payload, headers={"accept": "a"}, timeout=5)
        response.raise_for_status()
        response.json()
        session.prepare_request(sessions.Request("POST", URL, params={"a": 1}, data="a"))


def _urllib3(managers: Any, payload: Any, job: Any) -> None:
    managers.PoolManager().request("POST", URL, body=BODY)


def _urllib(request: Any, payload: Any, job: Any) -> None:
    with request.build_opener().open(URL, BODY) as response:
        response.read()


def _httpx(clients: Any, payload: Any, job: Any) -> None:
    with clients.Client() as client:
        client.post(URL, json=payload, headers={"accept": "a"}).raise_for_status().json()


def _asyncio(loops: Any, payload: Any, job: Any) -> None:
    asyncio, httpx = loops.asyncio, sys.modules.get("httpx._client") or sys.modules.get("httpx2._client")

    async def main() -> None:
        await asyncio.wait([asyncio.gather(asyncio.sleep(0))], timeout=1)
        if httpx:
            async with httpx.AsyncClient() as client:
                await client.get(URL)

    with asyncio.Runner(loop_factory=loops.Loop) as runner:
        # A task without a name would take a number from the jobs' tasks.
        runner.get_loop().set_task_factory(lambda loop, work, **_: asyncio.Task(work, loop=loop, name="a"))
        runner.run(main())


def _stripe(requestors: Any, payload: Any, job: Any) -> None:
    options = requestors.RequestorOptions(api_key="a", base_addresses={"api": URL}, max_network_retries=0)
    requestor = requestors._APIRequestor(options, sys.modules["stripe._http_client"].RequestsClient())
    # Each job looks for this id in its own files.
    telemetry: dict[str, object] = getattr(sys.modules.get("stripe._telemetry_id"), "__dict__", {})
    before = dict(telemetry)
    try:
        options = {"idempotency_key": job.idempotency_key}
        str(requestor.request("post", "/v1/a", payload, options, base_address="api").id)
    finally:
        telemetry.update(before)


# Each gets the module of its key, and uses only objects of its own.
EXERCISES: dict[str, Callable[[Any, Any, Any], object]] = {
    "hourhand": _hourhand,
    "logging": _logging,
    "hourhand._loop": _asyncio,
    "urllib.request": _urllib,
    "urllib3.poolmanager": _urllib3,
    "httpx._client": _httpx,
    "httpx2._client": _httpx,
    "requests.sessions": _requests,
    "stripe._api_requestor": _stripe,
}


class Foreign(BaseException):
    """Stops an exercise before it runs other code, such as a patch of the project, a mock or an import."""


def is_watched(store: Store) -> bool:
    """Whether the project has a hook that a warm-up would call, and that `try_out` can't stop."""
    tools = map(vars(sys)["monitoring"].get_tool, range(6))
    return any([store.is_audited, sys.gettrace(), sys.getprofile(), gc.callbacks, *tools])


class WarmUp:
    def __init__(self, runtime: Any, imports: Any) -> None:
        self.runtime, self.imports = runtime, imports
        self.names = [name for name in EXERCISES if name in sys.modules]

    def try_out(self) -> list[CodeType]:
        """Drops the exercises that fail or reach other code. Returns the code that ran, that of each call first."""
        monitoring = vars(sys)["monitoring"]
        tool, event = monitoring.OPTIMIZER_ID, monitoring.events.PY_START
        hot: list[CodeType] = []

        def started(code: CodeType, _: int) -> object:
            path, name = code.co_filename, code.co_name
            is_generated = path == "<string>" and name in ("__init__", "__eq__", "<lambda>")
            if name == "<module>" or "/unittest/" in path or not (path.startswith(TRUSTED) or is_generated):
                self.has_failed = True  # A finalizer or an event loop swallows the exception.
                raise Foreign
            hot.append(code)
            return monitoring.DISABLE

        monitoring.use_tool_id(tool, "hourhand")
        monitoring.register_callback(tool, event, started)
        for _ in range(2):
            monitoring.restart_events()
            with self.isolated():
                monitoring.set_events(tool, event)
                self.names = [*filter(self.succeeds, self.names)]
                monitoring.set_events(tool, 0)
        monitoring.free_tool_id(tool)
        return hot[::-1]

    def repeat(self) -> None:
        with self.isolated():
            for name in self.names * ROUNDS:
                self.succeeds(name)

    def succeeds(self, name: str) -> bool:
        def exercise(payload: object, job: object) -> object:
            return EXERCISES[name](sys.modules[name], payload, job)

        handler = self.runtime.Handler("a", exercise, {}, sys.modules["hourhand._handler"]._json, True)
        job = self.imports.types.Job("1", "a", "a", 1, 1, 0, 0, 0, [], [], BODY)
        self.has_failed = False
        try:
            contextvars.Context().run(self.runtime.attempt, handler, job)
        except (Exception, Foreign):
            self.has_failed = True
        # Its garbage must end here: finalizers call patches, log, and report coroutines that were never awaited.
        self.runtime._unawaited.loops.clear()
        gc.collect()
        self.runtime.end_attempt(has_returned=False)
        return not self.has_failed

    @contextmanager
    def isolated(self) -> Generator[None]:
        """It changes no class: that would undo the specialization."""
        http, sql, runtime = self.imports.http, self.imports.sql, self.runtime
        rows = sql.Rows([("a", "int8"), ("b", "text")], [sql.Value_Integer(1), sql.Value_Text("a")], 1, None)
        patches.replace(http, "send", lambda _: http.Response(200, HEADERS, BODY, False))
        patches.replace(sql, "run", lambda *_: rows)
        patches.replace(self.imports.host, "log", lambda *_: None)
        patches.replace(runtime._host, "requests", None)
        patches.replace(sys, "stdout", runtime.output)
        patches.replace(sys, "stderr", runtime.output)
        # These attempts must not answer for the loops and coroutines of top-level code.
        patches.replace(runtime._unawaited, "loops", [])
        patches.replace(runtime._unawaited, "coroutines", [])
        for logger in (logging.root, *logging.root.manager.loggerDict.values()):
            if isinstance(logger, logging.Logger):
                for name in ("handlers", "filters", "_cache"):
                    patches.replace(logger, name, type(getattr(logger, name))())
        runtime.attach_records()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            yield
        patches.restore()
