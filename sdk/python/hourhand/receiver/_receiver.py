"""The application's functions by kind."""

import hashlib
import uuid
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .._handler import F, Handler, inspected
from .._rules import check_kind, require
from .._values import text, to_bytes, whole
from ._endpoint import Endpoint, UnknownKind, call
from ._job import ReceivedJob
from ._protocol import completion, signing_keys
from ._server import LISTEN, serve
from ._slots import Slots

SLOTS = 8


class Receiver:
    def __init__(self, *, secret: str | None = None, slots: int = SLOTS) -> None:
        """`secret` defaults to HOURHAND_WEBHOOK_SECRET. `slots` limits the jobs that run at once in a process."""
        self._secret = secret
        self._slots = Slots(whole("slots", slots, 1, 10_000))
        self._handlers: dict[str, Handler] = {}

    def handler(self, kind: str, *, payload: object = None, steps: bool = False) -> Callable[[F], F]:
        """Registers a function, which may be async. Its parameters and `payload` are those of `hourhand.handler`."""
        check_kind(text('the kind, as in handler("app.close")', kind))
        require(not steps, "a receiver has no steps, which need the sandbox: use hourhand.handler, and job.call")

        def register(function: F) -> F:
            require(kind not in self._handlers, f"the kind {kind} has two functions: give one of them another kind")
            self._handlers[kind] = inspected(kind, function, payload, {})
            return function

        return register

    def wsgi(self) -> Callable[[Any, Any], list[bytes]]:
        """A WSGI application. Like `asgi` and `serve`, it raises `ValueError` without a valid secret."""
        return self._endpoint(has_pool=False).wsgi

    def asgi(self) -> Callable[[Any, Any, Any], Awaitable[None]]:
        """An ASGI application. Async functions run on the server's event loop, and others in threads."""
        return self._endpoint(has_pool=True)

    def serve(self, listen: str = LISTEN) -> None:
        """Serves until SIGTERM or SIGINT, and then finishes the running jobs. Call it in the main thread."""
        serve(self._endpoint(has_pool=True), listen)

    def run(self, kind: str, payload: object = None, **fields: Any) -> Any:
        """Runs a job in a test, and returns or raises what its function does. `fields` are those of `ReceivedJob`."""
        id = str(fields.pop("id", uuid.uuid4()))
        fields = {"queue": kind, "webhook_id": hashlib.sha256(f"{kind} {id}".encode()).hexdigest(), **fields}
        job = ReceivedJob(kind=kind, id=id, **fields)
        completion(job, result := call(self._find(kind), job, to_bytes(payload)))
        return result

    def _endpoint(self, has_pool: bool) -> Endpoint:
        pool = ThreadPoolExecutor(self._slots.count, "hourhand") if has_pool else None
        return Endpoint(signing_keys(self._secret), self._slots, self._find, pool)

    def _find(self, kind: str) -> Handler:
        if kind not in self._handlers:
            raise UnknownKind(f"the receiver has no function for the kind {kind}, only for {list(self._handlers)}")
        return self._handlers[kind]
