"""Answers a request by calling the job's function: directly, as WSGI, and as ASGI."""

import asyncio
import inspect
import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from typing import Any

from .._handler import Handler
from .._runtime import arguments, summary
from ..client._async import in_thread
from ._job import ReceivedJob, running
from ._protocol import Answer, Header, body_length, completion, failure, verified
from ._slots import Slots

Loop = asyncio.AbstractEventLoop | None
_loop_lock = threading.Lock()


class UnknownKind(LookupError):
    """The application has no function for a job."""


@dataclass(repr=False)
class Endpoint:
    keys: list[bytes]
    slots: Slots
    find: Callable[[str], Handler]
    pool: Executor | None
    """Lasting threads, which keep their database connections. Without it, a job runs in the request's thread."""

    def answer(self, method: str, header: Header, read: Callable[[int], bytes], loop: Loop = None) -> Answer:
        try:
            job, payload = verified(self.keys, header, read(body_length(method, header)))
        except Answer as refusal:
            return refusal

        def work() -> Answer:
            try:
                return completion(job, call(self.find(job.kind), job, payload, loop))
            except UnknownKind as error:
                return Answer("retry", 404, str(error))
            except BaseException as error:
                return failure(job, error)

        return self.slots.run(job, lambda: self.pool.submit(work).result() if self.pool else work())

    def wsgi(self, environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
        def header(name: str) -> str | None:
            return environ.get(("" if name == "content-length" else "HTTP_") + name.upper().replace("-", "_"))

        answer = self.answer(environ["REQUEST_METHOD"], header, environ["wsgi.input"].read)
        start_response(f"{answer.status} {HTTPStatus(answer.status).phrase}", list(answer.headers.items()))
        return [answer.body]

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """ASGI. The job goes on, and keeps its slot, if the server cancels this call."""
        if scope["type"] == "lifespan":
            while (await receive())["type"] == "lifespan.startup":
                await send({"type": "lifespan.startup.complete"})
            await in_thread(self.slots.close)
            return await send({"type": "lifespan.shutdown.complete"})
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})
        header = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in scope["headers"]}.get
        body, has_more, loop = bytearray(), True, asyncio.get_running_loop()
        try:
            while has_more and len(body) < body_length(scope["method"], header):
                event = await receive()
                body += event.get("body", b"")
                has_more = event.get("more_body")
            answer = await in_thread(lambda: self.answer(scope["method"], header, lambda _: bytes(body), loop))
        except Answer as refusal:
            answer = refusal
        headers = [(name.encode(), value.encode()) for name, value in answer.headers.items()]
        await send({"type": "http.response.start", "status": answer.status, "headers": headers})
        await send({"type": "http.response.body", "body": answer.body})


def call(handler: Handler, job: ReceivedJob, payload: bytes, loop: Loop = None) -> object:
    token = running.set(job)
    try:
        result = handler.function(*arguments(handler, payload, job))
        if not inspect.isawaitable(result):
            return result
        with _loop_lock:
            loop = loop or _shared_loop(os.getpid())
        return asyncio.run_coroutine_threadsafe(_contained(result), loop).result()
    finally:
        running.reset(token)


async def _contained(result: Awaitable[object]) -> object:
    try:
        return await result
    except (KeyboardInterrupt, SystemExit) as error:
        # These two would stop the event loop of all jobs.
        raise RuntimeError(summary(error)) from error


@cache
def _shared_loop(process: int) -> asyncio.AbstractEventLoop:
    """One event loop for all jobs of a process, because connection pools belong to a loop."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop
